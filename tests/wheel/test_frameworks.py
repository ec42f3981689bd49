"""on_ray and on_dask, on real clusters of two hosts. The second host has two Ray nodes or Dask workers.

The tests of a framework share its cluster. Those that change it come last.
"""

import contextlib
import multiprocessing.connection
import os
import signal
import socket
import warnings
from pathlib import Path

import distributed
import numpy
import psutil
import pytest
import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy
from support import until

import scifs

# No test waits for a node to be declared dead, and a loaded machine must not cause that.
OPTIONS = {"memory": "64M", "failure_timeout_ms": 60000}


class Ray:
    NODE = ("--num-cpus=1", "--object-store-memory=80000000")

    def __init__(self, first, second):
        self.hosts, self.address = [first, second], f"{first.ip}:6379"
        first.run("ray", "start", "--head", "--include-dashboard=false", *self.NODE)
        self.add_worker(second)
        self.add_worker(second)

    def add_worker(self, host):
        host.run("ray", "start", f"--address={self.address}", *self.NODE)

    def connect(self):
        ray.init(self.address, log_to_driver=False)

    def start_scifs(self, **options):
        return scifs.on_ray(**OPTIONS, **options)

    def workers(self):
        return {node["NodeID"]: node["NodeManagerAddress"] for node in ray.nodes() if node["Alive"]}

    def run(self, worker, function, *arguments):
        strategy = NodeAffinitySchedulingStrategy(worker, soft=False)
        return ray.get(ray.remote(function).options(scheduling_strategy=strategy).remote(*arguments))

    def submit(self, options, function, *arguments):
        return ray.get(ray.remote(function).options(**options).remote(*arguments))

    def holders(self, host):
        return [p for p in host.processes() if p.words and p.words[0].startswith("ray::SciFSHolder")]


class Dask:
    """The driver shares the first host with the scheduler only."""

    def __init__(self, first, second):
        self.hosts, self.address = [first, second], f"tcp://{first.ip}:8786"
        first.start("dask", "scheduler", f"--host={first.ip}", "--no-dashboard")
        self.add_worker(second)
        self.add_worker(second)

    def add_worker(self, host):
        host.start("dask", "worker", self.address, "--nthreads=1", "--no-nanny", "--no-dashboard")

    def connect(self):
        self.client = distributed.Client(self.address, timeout=60)
        self.client.wait_for_workers(2)

    def start_scifs(self, **options):
        return scifs.on_dask(self.client, **OPTIONS, **options)

    def workers(self):
        return {address: distributed.comm.get_address_host(address) for address in self.client.nthreads()}

    def run(self, worker, function, *arguments):
        return self.client.submit(function, *arguments, workers=[worker], pure=False).result()

    def submit(self, options, function, *arguments):
        return self.client.submit(function, *arguments, pure=False, **options).result()

    def holders(self, host):
        return [p for p in host.processes() if "worker" in p.words]


@pytest.fixture(scope="module", params=[Ray, Dask])
def framework(request, new_host):
    framework = request.param(new_host(), new_host())
    yield framework
    for host in framework.hosts:
        host.switch_off()


class Driver:
    """Runs a generator on the first host. At each `yield`, it waits until the test calls `advance` again."""

    def __init__(self, start, framework, generator):
        self.pipe, theirs = multiprocessing.Pipe()

        def main():
            framework.connect()
            for value in generator():
                theirs.send(value)
                theirs.recv()

        self.child, self.is_waiting = start(framework.hosts[0], main), False

    def advance(self):
        """Return the next value, or None after the end. Raise the driver's exception."""
        if self.is_waiting:
            self.pipe.send(None)
        self.is_waiting = self.pipe in multiprocessing.connection.wait([self.pipe, self.child.pipe])
        return self.pipe.recv() if self.is_waiting else self.child.result()


@pytest.fixture
def drive(start, framework):
    return lambda generator: Driver(start, framework, generator)


def traces(framework):
    return [trace for host in framework.hosts for trace in host.traces()]


def worker_on(framework, host):
    until(lambda: host.ip in framework.workers().values())
    return next(worker for worker, ip in framework.workers().items() if ip == host.ip)


def increment_on(framework, worker, array):
    """Return the name of the worker's host."""

    def increment(array):
        array += 1
        return socket.gethostname()

    return framework.run(worker, increment, array)


def test_each_host_gets_one_node_for_the_length_of_the_block(framework, drive):
    def driver():
        with framework.start_scifs() as cluster:
            array = scifs.array(cluster.mountpoint / "a.npy", 5000, int)
            hosts = [increment_on(framework, worker, array) for worker in framework.workers()]
            assert hosts.count(framework.hosts[1].name) == 2
            assert (array == len(hosts)).all()
            assert sorted(name.split("-")[0] for name in cluster.nodes) == [h.name for h in framework.hosts]
            # The command finds the node.
            assert os.spawnl(os.P_WAIT, scifs._command.find(), "scifs", "ping", cluster.mountpoint) == 0
            (secret,) = cluster.mountpoint.parent.glob("host-*/secret")
            assert secret.stat().st_mode & 0o077 == 0
            yield secret.read_bytes()
        yield

    driver = drive(driver)
    secret = driver.advance()
    assert [len(host.daemons()) for host in framework.hosts] == [1, 1]
    for path in [*Path("/proc").glob("[0-9]*/cmdline"), *Path("/proc").glob("[0-9]*/environ")]:
        with contextlib.suppress(OSError):
            assert secret not in path.read_bytes() and secret.hex().encode() not in path.read_bytes()
    driver.advance()
    assert not traces(framework)


def test_nothing_is_left_if_the_driver_is_killed(framework, drive):
    def driver():
        cluster = framework.start_scifs(mountpoint="/tmp/my dsm")
        (cluster.mountpoint / "file").touch()
        yield

    driver = drive(driver)
    driver.advance()
    assert all(any("/tmp/my\\040dsm" in str(trace) for trace in host.traces()) for host in framework.hosts)
    driver.child.kill()
    until(lambda: not traces(framework))


def test_a_host_without_fuse_is_named_and_nothing_is_left(framework, drive):
    def driver():
        with pytest.raises(OSError, match=rf"(?s)SciFS on .*{framework.hosts[1].ip}.*/dev/fuse is missing"):
            framework.start_scifs()
        yield

    with framework.hosts[1].without_fuse():
        drive(driver).advance()
    assert not traces(framework)


def test_the_death_of_a_daemon_is_reported(framework, drive):
    def driver():
        # The monitor thread can notice the death before `check` does.
        with pytest.warns(RuntimeWarning, match="has failed"):
            cluster = framework.start_scifs()
            yield
            with pytest.raises(OSError, match=r"(?s)has failed.*killed by signal 9"):
                cluster.check()
        with pytest.raises(OSError, match=framework.hosts[1].name):
            cluster.stop()
        cluster.stop()

    driver = drive(driver)
    driver.advance()
    framework.hosts[1].daemons()[0].send_signal(signal.SIGKILL)
    until(lambda: not framework.hosts[1].traces())
    driver.advance()
    assert not traces(framework)


@pytest.mark.parametrize("framework", [Ray], indirect=True)
def test_the_example_checks_its_results(framework):
    output = framework.hosts[0].run("python", "ray_embeddings.py", "--memory=48", "--steps=5")
    assert "all lookups were correct" in output
    assert not traces(framework)


def test_a_host_that_joins_without_fuse_causes_a_warning_and_still_runs_tasks(framework, drive, new_host):
    late = new_host()

    def driver():
        with warnings.catch_warnings(record=True, action="always") as caught, framework.start_scifs():
            yield
            until(lambda: any("/dev/fuse is missing" in str(warning.message) for warning in caught))
            assert framework.run(worker_on(framework, late), lambda: socket.gethostname()) == late.name

    driver = drive(driver)
    driver.advance()
    framework.hosts.append(late)
    with late.without_fuse():
        framework.add_worker(late)
        driver.advance()
    assert not traces(framework)


def test_tasks_run_where_their_rows_are(framework, drive, new_host):
    third = new_host()
    framework.hosts.append(third)
    framework.add_worker(third)
    hosts = [framework.hosts[1], third]

    def driver():
        workers = [worker_on(framework, host) for host in hosts]
        with framework.start_scifs() as cluster:
            halves = numpy.split(scifs.array(cluster.mountpoint / "a.npy", (64, 8192), int), 2)
            assert cluster.near(halves[1]) == {}
            for order in 1, -1:
                owners = [
                    increment_on(framework, *pair) for pair in zip(workers[::order], halves, strict=True)
                ]
                for owner, half in [*zip(owners, halves, strict=True)] * 3:
                    assert framework.submit(cluster.near(half), lambda _: socket.gethostname(), half) == owner
        yield

    driver = drive(driver)
    driver.advance()
    driver.advance()


def test_a_host_that_joins_later_mounts_and_a_node_ends_with_its_last_worker(framework, drive, new_host):
    crowded, late = framework.hosts[1], new_host()

    def driver():
        with warnings.catch_warnings(record=True, action="always") as caught:
            cluster = framework.start_scifs()
            array = scifs.array(cluster.mountpoint / "a.npy", 5000, int)
            yield
            assert increment_on(framework, worker_on(framework, late), array) == late.name
            assert (array == 1).all()
            yield
            cluster.check()
            assert len(cluster.nodes) == len(framework.hosts) + 1
            yield
            until(lambda: any(crowded.name in str(warning.message) for warning in caught))
            with pytest.raises(OSError, match=f"{crowded.name}.* has failed.* has died"):
                cluster.stop()

    driver = drive(driver)
    driver.advance()
    framework.hosts.append(late)
    framework.add_worker(late)
    driver.advance()
    first, second = framework.holders(crowded)
    first.kill()
    until(lambda: not first.is_running() or first.status() == psutil.STATUS_ZOMBIE)
    driver.advance()
    second.kill()
    until(lambda: not crowded.traces())
    driver.advance()
    assert not traces(framework)
