#!/usr/bin/python3
"""Draws the README's chart from the JSON output of the `apps` benchmark. Needs python3-matplotlib.

cargo xtask bench apps -- --nodes 2 --consistency lazy --json | bench/chart.py > docs/images/apps.svg
"""

import json
import sys

from matplotlib import pyplot, ticker

# The benchmark's name of each series, its label and its colour.
SERIES = [("lazy", "SciFS, lazy consistency", "#1f6fb4"), ("MPI", "Rewritten for MPI", "#a0a7b0")]
TITLES = {
    "matmul": "Matrix product",
    "sor": "Red-black SOR",
    "radix": "Radix sort",
    "lu": "LU with cyclic rows",
    "nbody": "N-body",
    "tsp": "Branch and bound",
}
BAR_HEIGHT = 0.36


def read_ratios() -> dict[str, dict[str, float]]:
    """Returns the ratios of each program that ran on two nodes and has tmpfs as its baseline."""
    ratios = {
        comparison["program"]: {line["name"]: line["ratio"] for line in comparison["lines"]}
        for comparison in json.load(sys.stdin)["comparisons"]
        if comparison["nodes"] == 2 and comparison["program"] in TITLES
    }
    if not ratios or not all(lines.get("lazy") for lines in ratios.values()):
        sys.exit(f"the input has no timings of lazy files on two nodes\n\n{__doc__}")
    return dict(sorted(ratios.items(), key=lambda item: item[1]["lazy"]))


def main() -> None:
    ratios = read_ratios()
    # Text stays text, and the same input gives the same file.
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "scifs"})
    figure, axes = pyplot.subplots(figsize=(8, 3.4), layout="constrained")
    for index, (name, label, colour) in enumerate(SERIES):
        rows = {
            row + (index - (len(lines.keys() & {"lazy", "MPI"}) - 1) / 2) * BAR_HEIGHT: lines[name]
            for row, lines in enumerate(ratios.values())
            if name in lines
        }
        bars = axes.barh(list(rows), list(rows.values()), BAR_HEIGHT, label=label, color=colour)
        axes.bar_label(bars, fmt="%.3gx", padding=3)
    axes.axvline(1, color="black", linewidth=0.8, zorder=0)
    axes.set_xscale("log")
    axes.set_xlim(0.5, 2 * max(lines["lazy"] for lines in ratios.values()))
    axes.xaxis.set_major_formatter(ticker.FormatStrFormatter("%gx"))
    axes.set_xlabel("Time on two nodes, relative to two processes in local shared memory (lower is better)")
    axes.set_yticks(range(len(ratios)), [TITLES[program] for program in ratios])
    axes.invert_yaxis()
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(frameon=False, loc="upper right")
    figure.savefig(sys.stdout, format="svg", metadata={"Date": None})


if __name__ == "__main__":
    main()
