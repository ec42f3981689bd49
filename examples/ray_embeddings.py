"""Serves an embedding table to Ray tasks while a trainer updates it. No host has room for the whole table.

    pip install ./bindings/python ray
    ray start --head                  # and on at least one more machine: ray start --address=HEAD:6379
    python3 examples/ray_embeddings.py

The table is never copied into Ray's object store. A task gets a reference of a few hundred bytes, and fetches
only the pages of the rows that it looks up.
"""

import argparse
import sys
from typing import Any

import numpy as np
import ray
from numpy.typing import NDArray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import scifs

DIMENSIONS = 256
ROW_BYTES = 4 * DIMENSIONS
BATCH = 256


def initial(rows: NDArray[Any]) -> NDArray[np.float32]:
    """Return the first values of rows. They are small integers, so that sums are exact."""
    return np.asarray((rows[:, None] * 7 + np.arange(DIMENSIONS)) % 10007, np.float32)


def trained_rows(step: int, count: int) -> NDArray[Any]:
    return np.random.default_rng(step).choice(count, BATCH, replace=False)


def updates(rows: NDArray[Any], steps: int, count: int) -> NDArray[Any]:
    """Return how often the first steps of the trainer change each of the rows."""
    times = np.zeros(len(rows), int)
    for step in range(steps):
        times += np.isin(rows, trained_rows(step, count))
    return times[:, None]


def load(shard: scifs.SharedArray, first: int) -> None:
    for start in range(0, len(shard), BATCH):
        part = shard[start : start + BATCH]
        part[:] = initial(first + start + np.arange(len(part)))


def train(table: scifs.SharedArray, progress: scifs.SharedArray, step: int) -> None:
    rows = trained_rows(step, len(table))
    table[rows] = table.gather(rows) + 1
    progress[0] = step + 1


def look_up(table: scifs.SharedArray, progress: scifs.SharedArray, rows: NDArray[Any]) -> None:
    before = int(progress[0])
    vectors = table.gather(rows)
    after = int(progress[0])
    # Every step that had finished is visible, and at most one more than have finished by now.
    changes = vectors - initial(rows)
    if (
        (changes < updates(rows, before, len(table))) | (changes > updates(rows, after + 1, len(table)))
    ).any():
        raise RuntimeError(f"a lookup between steps {before} and {after} has returned wrong values")


def submit(node: str, function: Any, *arguments: Any) -> Any:
    strategy = NodeAffinitySchedulingStrategy(node, soft=False)
    return ray.remote(function).options(scheduling_strategy=strategy).remote(*arguments)


def serve(cluster: scifs.Cluster, memory_mib: int, steps: int) -> None:
    if len(cluster.nodes) < 2:
        sys.exit("this example needs Ray nodes on at least two machines")
    hosts = list({n["NodeManagerAddress"]: n["NodeID"] for n in ray.nodes() if n["Alive"]}.values())
    count = (memory_mib << 20) * 5 // 4 // ROW_BYTES
    path = cluster.mountpoint / "table.npy"
    table = scifs.array(path, (count, DIMENSIONS), np.float32)
    progress = scifs.array(cluster.mountpoint / "progress.npy", 1, np.int64)
    print(f"a table of {table.nbytes >> 20} MiB on {len(cluster.nodes)} hosts with {memory_mib} MiB each")

    size = -(-count // len(hosts))
    ray.get([submit(host, load, table[n * size : (n + 1) * size], n * size) for n, host in enumerate(hosts)])

    # Without the fast path, readers of a writable mapping would take pages from each other.
    served = scifs.array(path, readonly=True)
    random = np.random.default_rng()
    for step in range(steps):
        # Half of each lookup is rows that the trainer has just changed, or is changing now.
        recent = np.concatenate([trained_rows(max(step - 1, 0), count), trained_rows(step, count)])
        tasks = [submit(hosts[step % len(hosts)], train, table, progress, step)]
        for host in hosts:
            rows = np.concatenate([random.choice(recent, BATCH // 2), random.choice(count, BATCH // 2)])
            tasks.append(submit(host, look_up, served, progress, rows))
        ray.get(tasks)
    print(f"all lookups were correct: {steps * len(hosts)} batches during {steps} updates")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--memory", type=int, default=256, help="MiB on each host (default: %(default)s)")
    parser.add_argument("--steps", type=int, default=50, help="number of updates (default: %(default)s)")
    options = parser.parse_args()
    ray.init("auto")
    with scifs.on_ray(memory=f"{options.memory}M") as cluster:
        serve(cluster, options.memory, options.steps)


if __name__ == "__main__":
    main()
