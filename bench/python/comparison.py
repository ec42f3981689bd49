"""The options and the report of a benchmark that compares SciFS with peers."""

import argparse
import json
import statistics


def parse_options(description, mib):
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--mib", type=int, default=mib, help="size of the array (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print the report as JSON")
    options = parser.parse_args()
    if min(options.mib, options.rounds) < 1:
        parser.error("--mib and --rounds must be at least 1")
    return options


def report(title, workloads, times, options):
    """Print the speed-up over the fastest peer. `times` has the seconds by system, round and workload."""
    lines = []
    for index, workload in enumerate(workloads):
        line = {
            name: 1000 * statistics.median(row[index] for row in rounds) for name, rounds in times.items()
        }
        speedup = min(median for name, median in line.items() if name != "scifs") / line["scifs"]
        lines.append({"workload": workload, **line, "speedup": speedup})
    if options.json:
        print(json.dumps({"title": title, "rounds": options.rounds, "unit": "ms", "lines": lines}, indent=2))
    else:
        print(f"{title}; medians of {options.rounds} rounds in ms, and the speed-up over the fastest peer")
        row = "{:<55}" + "{:>10}" * (len(times) + 1)
        print(row.format("Workload", *times, "Speed-up"))
        for line in lines:
            medians = (f"{line[name]:.0f}" for name in times)
            print(row.format(line["workload"], *medians, f"{line['speedup']:.3g}x"))
