"""Shares a NumPy array between two processes with SciFS, with Dask's scatter and with Redis.

The producer fills the array, and the consumer sums it. The producer then changes 1 % of the rows, and the
consumer sums it again. docs/reference/performance.md describes the method.
"""

import contextlib
import multiprocessing
import shutil
import socket
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor

import comparison
import numpy as np
import redis
from distributed import Client, LocalCluster

import scifs

# A row has 64 KiB.
COLUMNS = 8192
# Redis limits the size of a value, and is fastest with about this many rows in each.
CHUNK_ROWS = 16
WORKLOADS = [
    "allocate and fill",
    "first read",
    "update 1 % and read again",
    "the same, if the peers send only the changed rows",
]
# What the consumer process keeps between reads.
kept = {}


def total(array):
    return int(array.sum())


def patch_and_total(array, rows, values):
    array[rows] = values
    return total(array)


class System:
    """Runs in the producer. The methods that read return the consumer's sum."""

    def allocate(self, shape):
        return np.empty(shape, np.int64)

    def read_again(self, array):
        return self.read(array)


def scifs_read(path):
    if path:
        kept["array"] = scifs.array(path)
    return total(kept["array"])


class SciFS(System):
    def __init__(self, stack, consumer, options):
        self.consumer = consumer
        self.mounts = stack.enter_context(scifs.local_cluster(2, memory=f"{options.mib * 3 // 2 + 256}M"))

    def allocate(self, shape):
        return scifs.array(self.mounts[0] / "a.npy", shape, np.int64)

    def read(self, array):
        return self.consumer.submit(scifs_read, self.mounts[1] / "a.npy").result()

    def read_again(self, array):
        return self.consumer.submit(scifs_read, None).result()

    def read_rows(self, array, rows):
        return self.read_again(array)


class Dask(System):
    """Sends the array directly to one worker, without hashing it and without the scheduler in between."""

    def __init__(self, stack, consumer, options):
        cluster = LocalCluster(n_workers=1, host="127.0.0.1", dashboard_address=None, memory_limit=0)
        self.client = stack.enter_context(Client(stack.enter_context(cluster)))
        self.client.submit(total, np.zeros(1)).result()

    def read(self, array):
        self.remote = self.client.scatter(array, direct=True, hash=False)
        return self.client.submit(total, self.remote).result()

    def read_rows(self, array, rows):
        values = self.client.scatter(array[rows], direct=True, hash=False)
        return self.client.submit(patch_and_total, self.remote, rows, values).result()


def redis_read(port, shape):
    with redis.Redis("127.0.0.1", port) as server:
        if "array" not in kept:
            kept["array"] = np.empty(shape, np.int64)
        array = kept["array"]
        for row in range(0, shape[0], CHUNK_ROWS):
            array[row : row + CHUNK_ROWS] = np.frombuffer(server.get(row), np.int64).reshape(-1, COLUMNS)
    return total(array)


def redis_read_rows(port, rows):
    with redis.Redis("127.0.0.1", port) as server:
        return patch_and_total(
            kept["array"], rows, np.frombuffer(server.get("rows"), np.int64).reshape(-1, COLUMNS)
        )


class Redis(System):
    """Uses hiredis and a server without persistence."""

    def __init__(self, stack, consumer, options):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.consumer, self.port = consumer, probe.getsockname()[1]
        # In Debian, redis-server is only a link to this program of redis-tools.
        program = shutil.which("redis-server") or shutil.which("redis-check-rdb")
        if not program:
            sys.exit("cannot find Redis; run cargo xtask setup redis")
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(self.port), "--save", ""]
        process = stack.enter_context(subprocess.Popen(command, executable=program, stdout=subprocess.PIPE))
        stack.callback(process.kill)
        if not any(b"Ready to accept connections" in line for line in process.stdout):
            sys.exit("the Redis server has failed to start")
        self.server = stack.enter_context(redis.Redis("127.0.0.1", self.port))

    def read(self, array):
        for row in range(0, len(array), CHUNK_ROWS):
            self.server.set(row, array[row : row + CHUNK_ROWS].data.cast("B"))
        return self.consumer.submit(redis_read, self.port, array.shape).result()

    def read_rows(self, array, rows):
        self.server.set("rows", array[rows].data.cast("B"))
        return self.consumer.submit(redis_read_rows, self.port, rows).result()


def measure(system, shape, random):
    """Return the seconds of each workload, and check every sum."""
    times = []

    @contextlib.contextmanager
    def timed():
        start = time.perf_counter()
        yield
        times.append(time.perf_counter() - start)

    with timed():
        array = system.allocate(shape)
        array.fill(1)
    with timed():
        sums = [system.read(array)]
    changed = max(1, round(shape[0] / 100))
    for read in lambda _: system.read_again(array), lambda rows: system.read_rows(array, rows):
        rows = np.sort(random.choice(shape[0], changed, replace=False))
        with timed():
            array[rows] += 1
            sums.append(read(rows))
    if sums != [array.size + step * changed * COLUMNS for step in range(3)]:
        sys.exit(f"{type(system).__name__} returned wrong sums: {sums}")
    return times


def compare(options):
    shape, systems = (options.mib * 16, COLUMNS), {"scifs": SciFS, "dask": Dask, "redis": Redis}
    times = {name: [] for name in systems}
    for number in range(options.rounds):
        # The systems alternate, so that noise affects all. Only one of them runs at a time.
        for name, system in systems.items():
            with contextlib.ExitStack() as stack:
                consumer = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
                consumer.submit(total, np.zeros(1)).result()
                times[name].append(
                    measure(system(stack, consumer, options), shape, np.random.default_rng(number))
                )
    return times


def main():
    options = comparison.parse_options(__doc__, mib=1024)
    title = f"sharing a NumPy array of {options.mib} MiB between two nodes"
    comparison.report(title, WORKLOADS, compare(options), options)


if __name__ == "__main__":
    main()
