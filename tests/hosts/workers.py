"""Computes in worker processes, and repeats that until one of them has done so on another rank.

Usage: workers.py multiprocessing|joblib    (beside where.so, and with NATIVE=1 if without SciFS)
"""

import ctypes
import multiprocessing
import os
import sys
from collections.abc import Callable, Sequence

WORKERS = 3
TASKS = range(2 * WORKERS)
ROUNDS = 50
# joblib passes an array as a shared mapping if it has more than 1 MB.
ARRAY_BYTES = 2 << 20

# A task returns its value, and whether it has ended on another rank.
Results = list[tuple[int, bool]]


def compute(state: int) -> tuple[int, bool]:
    for _ in range(1_000_000):
        state = (state * 48271 + 1) % 2147483647
    return state, bool(ctypes.CDLL("./where.so").is_away())


def repeat_until_away(run_tasks: Callable[[], Results]) -> None:
    seen = set()
    for _ in range(ROUNDS):
        values, were_away = zip(*run_tasks(), strict=True)
        seen.add(values)
        if any(were_away) or "NATIVE" in os.environ:
            print(*seen)
            return
    sys.exit("no task has run on another rank")


def use_multiprocessing() -> None:
    with multiprocessing.Pool(WORKERS) as pool:
        repeat_until_away(lambda: pool.map(compute, TASKS, chunksize=1))


def use_joblib() -> None:
    import joblib
    import numpy as np

    def compute_from_part(array: Sequence[int], task: int) -> tuple[int, bool]:
        assert isinstance(array, np.memmap)
        return compute(int(np.array_split(array, len(TASKS))[task].sum()))

    array = np.arange(ARRAY_BYTES // 8, dtype="int64") ** 2
    tasks = [joblib.delayed(compute_from_part)(array, task) for task in TASKS]
    with joblib.Parallel(n_jobs=WORKERS) as parallel:
        repeat_until_away(lambda: parallel(tasks))


if __name__ == "__main__":
    {"multiprocessing": use_multiprocessing, "joblib": use_joblib}[sys.argv[1]]()
