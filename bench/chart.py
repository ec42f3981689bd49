#!/usr/bin/python3
"""Draws the README's charts from the JSON output of the `apps` or `scale` benchmark.

Needs python3-matplotlib.

cargo xtask bench apps -- --nodes 2 --consistency lazy --json | bench/chart.py > docs/images/apps.svg
cargo xtask bench scale -- --only jacobi,kmeans,matmul --json | bench/chart.py > docs/images/scale.svg
"""

import json
import sys
from typing import Any

from matplotlib import pyplot, ticker
from matplotlib.figure import Figure

# The benchmark's name of each series, its label and its colour.
SERIES = [("lazy", "SciFS, lazy consistency", "#1f6fb4"), ("MPI", "Rewritten for MPI", "#a0a7b0")]
TITLES = {
    "matmul": "Matrix product",
    "sor": "Red-black SOR",
    "radix": "Radix sort",
    "lu": "LU with cyclic rows",
    "nbody": "N-body",
    "tsp": "Branch and bound",
    "jacobi": "Jacobi",
    "kmeans": "k-means",
}
BAR_HEIGHT = 0.36

# The same for the lines of the speed-up chart.
PLATFORMS = [
    ("tmpfs", "Local shared memory", "#a0a7b0"),
    ("lazy", "SciFS, lazy consistency", "#1f6fb4"),
    ("strict", "SciFS, strict consistency", "#e08a1e"),
]
MEASURES = {
    "cpu": "Emulated on one machine: CPU time of one process over that of the busiest node",
    "quota": "Emulated on one machine: wall time with a tenth of a CPU per node",
    "machines": "Wall time of one process over that of the cluster",
}
PANELS_PER_ROW = 3


def read_ratios(report: dict[str, Any]) -> dict[str, dict[str, float]]:
    """Returns the ratios of each program that ran on two nodes and has tmpfs as its baseline."""
    ratios = {
        comparison["program"]: {line["name"]: line["ratio"] for line in comparison["lines"]}
        for comparison in report["comparisons"]
        if comparison["nodes"] == 2 and comparison["program"] in TITLES
    }
    if not ratios or not all(lines.get("lazy") for lines in ratios.values()):
        sys.exit(f"the input has no timings of lazy files on two nodes\n\n{__doc__}")
    return dict(sorted(ratios.items(), key=lambda item: item[1]["lazy"]))


def draw_apps(report: dict[str, Any]) -> Figure:
    """Draws a bar for each program's time on two nodes."""
    ratios = read_ratios(report)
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
    return figure


def draw_scale(report: dict[str, Any]) -> Figure:
    """Draws a panel for each program, with its speed-up against the number of nodes."""
    curves = [curve for curve in report["programs"] if curve["program"] in TITLES]
    if not curves:
        sys.exit(f"the input has no program with a speed-up\n\n{__doc__}")
    columns = min(len(curves), PANELS_PER_ROW)
    rows = -(-len(curves) // columns)
    figure, grid = pyplot.subplots(
        rows, columns, figsize=(8, 0.9 + 2.5 * rows), sharey=True, squeeze=False, layout="constrained"
    )
    for axes, curve in zip(grid.flat, curves, strict=False):
        for name, label, colour in PLATFORMS:
            line = {point["nodes"]: point["speedup"] for point in curve["points"] if point["platform"] == name}
            if line:
                axes.plot(*zip(*sorted(line.items()), strict=True), "o-", ms=4, label=label, color=colour)
        axes.set_title(TITLES[curve["program"]], fontsize="medium")
        axes.set_xticks(sorted({point["nodes"] for point in curve["points"]}))
        axes.set_xlabel("Nodes")
        axes.grid(axis="y", linewidth=0.4)
        axes.spines[["top", "right"]].set_visible(False)
    for axes in grid.flat[len(curves) :]:
        axes.remove()
    for axes in grid[:, 0]:
        axes.set_ylabel("Speed-up (higher is better)")
    grid[0, 0].set_ylim(bottom=0)
    grid[0, 0].legend(frameon=False, loc="upper left", fontsize="small")
    figure.suptitle(MEASURES[report["measure"]], fontsize="medium")
    return figure


def main() -> None:
    report = json.load(sys.stdin)
    # Text stays text, and the same input gives the same file.
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "scifs"})
    figure = draw_scale(report) if "measure" in report else draw_apps(report)
    figure.savefig(sys.stdout, format="svg", metadata={"Date": None})


if __name__ == "__main__":
    main()
