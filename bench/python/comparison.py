"""The options and the report of a benchmark that compares SciFS with peers."""

import argparse
import json
import statistics
import sys


def parse_options(description, mib):
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--mib", type=int, default=mib, help="size of the array (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print the report as JSON")
    parser.add_argument("--check", action="store_true", help="fail if a result misses its requirement")
    options = parser.parse_args()
    if min(options.mib, options.rounds) < 1:
        parser.error("--mib and --rounds must be at least 1")
    return options


def report(title, workloads, times, options):
    """Print the speed-up over the fastest peer. `times` has the seconds by system, round and workload."""
    lines = []
    for index, (workload, required, goal) in enumerate(workloads):
        line = {
            name: 1000 * statistics.median(row[index] for row in rounds) for name, rounds in times.items()
        }
        speedup = min(median for name, median in line.items() if name != "scifs") / line["scifs"]
        lines.append({"workload": workload, **line, "speedup": speedup, "required": required, "goal": goal})
    if options.json:
        print(json.dumps({"title": title, "rounds": options.rounds, "unit": "ms", "lines": lines}, indent=2))
    else:
        print(f"{title}; medians of {options.rounds} rounds in ms, and the speed-up over the fastest peer")
        row = "{:<55}" + "{:>10}" * (len(times) + 3)
        print(row.format("Workload", *times, "Speed-up", "Required", "Goal"))
        for line in lines:
            medians = (f"{line[name]:.0f}" for name in times)
            factors = (f"{line[name]:.3g}x" if line[name] else "" for name in ("speedup", "required", "goal"))
            print(row.format(line["workload"], *medians, *factors).rstrip())
    if options.check and any(line["speedup"] < (line["required"] or 0) for line in lines):
        sys.exit("a result missed its requirement")
