"""Reads a remote NumPy array through SciFS and through Ray's object store, both unencrypted.

Each system has two nodes on this machine, with a producer on one and a consumer on the other. SCIFS_BINARY
selects the daemon. docs/reference/performance.md describes the method.
"""

import contextlib
import multiprocessing
import os
import secrets
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor

import comparison
import numpy as np

import scifs

# A row has 1 KiB, as in an embedding table.
COLUMNS = 128
LOOKUP_ROWS = 1000
UPDATED_ROWS = 100
WORKLOADS = [
    "first full read",
    "the same, of a second array after the first was freed",
    f"{LOOKUP_ROWS} random rows of a new array, by indexing",
    f"{LOOKUP_ROWS} random rows of a new array, by gather",
    f"update {UPDATED_ROWS} of those rows, and gather again",
]
# What the consumer process keeps between reads.
kept = {}


def total(array, rows):
    return int((array if rows is None else array[rows]).sum())


def scifs_read(path, rows, gather):
    if path not in kept:
        kept[path] = scifs.array(path, readonly=True)
    return total(kept[path].gather(rows), None) if gather else total(kept[path], rows)


def scifs_forget():
    kept.clear()


class SciFS:
    def __init__(self, stack, mib):
        self.mounts = stack.enter_context(scifs.local_cluster(2, memory=f"{mib * 2 + 256}M", encrypt="off"))
        self.consumer = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
        self.consumer.submit(scifs_forget).result()

    def publish(self, values):
        self.name = f"{secrets.token_hex(4)}.npy"
        self.array = scifs.array(self.mounts[0] / self.name, values.shape, values.dtype)
        if self.array.fallback:
            print(f"warning: SciFS is measured on the slow path: {self.array.fallback}", file=sys.stderr)
        self.array[:] = values

    def update(self, values, rows):
        self.array[rows] = values[rows]

    def read(self, rows=None, gather=False):
        return self.consumer.submit(scifs_read, self.mounts[1] / self.name, rows, gather).result()

    def free(self):
        self.consumer.submit(scifs_forget).result()
        self.array.path.unlink()
        del self.array


class Ray:
    """The driver puts the array into the head's store. The consumer maps it from the other node's store."""

    def __init__(self, stack, mib):
        # Ray reads these when it is imported. The first makes it listen on the loopback interface only.
        os.environ.update(RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0", RAY_USAGE_STATS_ENABLED="0")
        os.environ.setdefault("RAY_AUTH_TOKEN", secrets.token_hex(32))
        import ray
        from ray.cluster_utils import Cluster

        # An update needs room for two versions, or Ray would spill one to disk.
        node = {"num_cpus": 1, "object_store_memory": (mib * 2 + 256) << 20}
        os.environ["RAY_TMPDIR"] = stack.enter_context(tempfile.TemporaryDirectory())
        cluster = Cluster()
        stack.callback(cluster.shutdown)
        cluster.add_node(include_dashboard=False, **node)
        cluster.add_node(resources={"consumer": 1}, **node)
        stack.enter_context(ray.init(cluster.address, logging_level="error"))

        @ray.remote(resources={"consumer": 1})
        class Consumer:
            def read(self, array, rows):
                return total(array, rows)

        self.ray, self.consumer = ray, Consumer.remote()
        self.publish(np.zeros(1 << 17))
        self.read()
        self.free()

    def publish(self, values):
        self.reference = self.ray.put(values)

    def update(self, values, rows):
        # Objects are immutable.
        self.publish(values)

    def read(self, rows=None, gather=False):
        # Ray transfers whole objects, so it has only one way to get rows.
        return self.ray.get(self.consumer.read.remote(self.reference, rows))

    def free(self):
        del self.reference


def measure(system, values, random):
    """Return the seconds of each workload, and check every sum."""
    times = []
    rows = random.choice(len(values), LOOKUP_ROWS, replace=False)

    def time_read(rows=None, gather=False, changed=None):
        start = time.perf_counter()
        if changed is not None:
            values[changed] += 1
            system.update(values, changed)
        result = system.read(rows, gather)
        times.append(time.perf_counter() - start)
        if result != total(values, rows):
            sys.exit(f"{type(system).__name__} returned a wrong sum for: {WORKLOADS[len(times) - 1]}")

    for selection in None, None, rows:
        system.publish(values)
        time_read(selection)
        system.free()
        # Both systems free memory in the background, which must not count against the next read.
        time.sleep(1)
    system.publish(values)
    time_read(rows, gather=True)
    time_read(rows, gather=True, changed=rows[:UPDATED_ROWS])
    system.free()
    return times


def compare(options):
    values = np.arange(options.mib * 1024 * COLUMNS, dtype=np.int64).reshape(-1, COLUMNS)
    systems = {"scifs": SciFS, "ray": Ray}
    times = {name: [] for name in systems}
    for number in range(options.rounds):
        # The systems alternate, so that noise affects both. Only one of them runs at a time.
        for name, system in systems.items():
            with contextlib.ExitStack() as stack:
                times[name].append(measure(system(stack, options.mib), values, np.random.default_rng(number)))
    return times


def main():
    options = comparison.parse_options(__doc__, mib=512)
    title = f"reading a remote NumPy array of {options.mib} MiB, unencrypted"
    comparison.report(title, WORKLOADS, compare(options), options)


if __name__ == "__main__":
    main()
