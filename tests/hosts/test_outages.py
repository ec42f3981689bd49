"""Jobs whose hosts fall silent, are lost or leave.

An outage lasts until the jobs have noticed it. OUTAGE_SECONDS makes it longer, and OUTAGE_OPTIONS adds
options to the jobs.
"""

import contextlib
import os
import select
import signal
import subprocess
import time

import pytest
from conftest import HERE, LOG, TIMEOUT

FAILED = 32
# Each job gives a silent host up after 11 s.
IMPATIENT = "-o failure_timeout_ms=3000"
PROCESSES = "--distribute remote -- ./steady processes"
THREADS = "--threads 1 --distribute always -- ./steady threads"
SLEEPERS = "--threads 1 --distribute always -- ./steady sleepers"
MEMORY = "-- ./steady memory 64"


class Job:
    """A job that has started, and whose output can be awaited."""

    def __init__(self, hosts, command):
        self.hosts = hosts
        self.process = hosts.start(f"exec {command} 2>&1")
        self.printed = ""

    def expect(self, text, times=1):
        while self.printed.count(text) < times:
            assert select.select([self.process.stdout], [], [], TIMEOUT)[0], self.printed
            news = os.read(self.process.stdout.fileno(), 4096).decode()
            assert news, self.printed
            self.printed += news
        return self

    def finish(self, status=0):
        """End the program's input, and return the sorted lines that have been printed since "ready"."""
        self.printed += self.process.communicate("", timeout=TIMEOUT)[0]
        assert self.process.returncode == status, self.printed
        return sorted(self.printed.rpartition("ready\n")[2].splitlines())


@pytest.fixture
def start(hosts):
    """Return a function that starts jobs, and waits until they are ready."""
    jobs = []

    def start_jobs(*commands):
        started = [Job(hosts, command) for command in commands]
        jobs.extend(started)
        return [job.expect("ready\n") for job in started]

    yield start_jobs
    for job in jobs:
        job.process.kill()
        job.process.communicate()
    hosts.wait_until_tidy()


@pytest.fixture(scope="module")
def java(hosts):
    subprocess.run(["javac", "--release", "17", "-d", hosts.path(0, "."), HERE / "Steady.java"], check=True)
    return "--timeout 170 -cp . Steady"


@contextlib.contextmanager
def cut(hosts, host):
    rules = "iptables -w {0} INPUT -i eth0 -j DROP; iptables -w {0} OUTPUT -o eth0 -j DROP"
    hosts.as_root(host, rules.format("-A"))
    try:
        yield
    finally:
        hosts.as_root(host, rules.format("-D"))


def signal_all(hosts, host, number):
    for pid in hosts.processes(host):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


@contextlib.contextmanager
def freeze(hosts, host):
    signal_all(hosts, host, signal.SIGSTOP)
    try:
        yield
    finally:
        signal_all(hosts, host, signal.SIGCONT)


@contextlib.contextmanager
def crash(hosts, host):
    signal_all(hosts, host, signal.SIGKILL)
    try:
        yield
    finally:
        # The next job removes the mounts that a host's killed processes have left.
        hosts.start(f"scifs with-cluster --hosts h{host} -- true").communicate(timeout=TIMEOUT)


def small_first_host(hosts, others):
    hosts.path(0, "small").write_text("h0 memory=32M\n" + "".join(f"{host}\n" for host in others))
    return "--hostfile small"


def leave(hosts, host):
    (scifs,) = hosts.path(host, ".cache/scifs/bin").glob("*/scifs")
    command = [hosts.on, str(host), LOG, f".cache/scifs/bin/{scifs.parent.name}/scifs", "leave"]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)


@pytest.mark.parametrize("others", [["h1"], ["h1", "h2"]], ids=["two", "three"])
def test_a_cut_and_a_freeze_are_pauses(hosts, start, java, others):
    options = os.environ.get("OUTAGE_OPTIONS", "")
    site = f"--hosts {','.join(others)} {options}"
    jobs = start(
        f"scifs spread {site} {PROCESSES} {' '.join(others)}",
        f"scifs spread {site} {THREADS} {len(others)}",
        f"scifs spread {small_first_host(hosts, others)} {options} {MEMORY}",
        f"scifs java {site} {java}",
        f"scifs run {site} --state job -- sh -c '[ $SCIFS_RANK != 0 ] || (echo ready; cat; echo right)'",
    )
    for count, (outage, host) in enumerate([(cut, "h1"), (freeze, others[-1])], start=1):
        with outage(hosts, int(host[1])):
            time.sleep(float(os.environ.get("OUTAGE_SECONDS", "0")))
            for job in jobs:
                job.expect(" is silent; the job waits ", count)
        for job in jobs:
            job.expect(" is back after ", count)
    printed = [job.finish() for job in jobs]
    assert all("right" in lines for lines in printed), printed
    assert sum(line.endswith("ends there") for line in printed[0]) == 2 * len(others), printed[0]
    assert not any("restart" in line for line in printed[-1]), printed[-1]


def test_a_job_needs_no_ssh_once_it_runs(hosts, start):
    script = "trap 'echo signalled; exit 0' USR1; echo ready; sleep 1000 >/dev/null & wait"
    (job,) = start(f'scifs with-cluster --hosts h1,h2 --grace 0 -- sh -c "{script}"')
    job.expect("ready\n", 3)
    os.kill(hosts.pid(1, "sshd"), signal.SIGKILL)
    for pid, line in hosts.processes(0).items():
        if line.startswith("ssh "):
            # The client of h1 may have ended by itself since it was listed.
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    job.process.send_signal(signal.SIGUSR1)
    assert job.finish().count("signalled") == 3


@pytest.mark.parametrize("loss", [cut, freeze, crash])
def test_a_lost_host_costs_only_what_was_there(hosts, start, loss):
    spread = f"scifs spread --hosts h1,h2 {IMPATIENT if loss != crash else ''}"
    processes, elsewhere, there = start(
        f"{spread} {PROCESSES} h1 h2", f"{spread} {THREADS} 1", f"{spread} {SLEEPERS} 2"
    )
    with loss(hosts, 2):
        processes.expect(" on h2: status 9\n", 2)
        elsewhere.expect("the job goes on without h2")
        there.expect("the job failed")
    assert any(" h2" in line for line in there.finish(FAILED))
    assert "right" in elsewhere.finish()
    lines = processes.finish()
    assert sum("goes on without h2, and what ran there is killed" in line for line in lines) == 1, lines
    assert [line for line in lines if not line.startswith("scifs")] == [
        "computing on h1: ends there",
        "computing on h2: status 9",
        "right",
        "sleeping on h1: ends there",
        "sleeping on h2: status 9",
    ]


def test_a_killed_worker_ends_only_its_process(hosts, start):
    (job,) = start(f"scifs spread --hosts h1 {PROCESSES} h1")
    _listener, *workers, _of_sleeper = hosts.pids(1, "./steady")
    for pid in workers:
        os.kill(pid, signal.SIGKILL)
    job.expect("computing on h1: status 9")
    assert {"right", "sleeping on h1: ends there"} < set(job.finish())


def test_hosts_that_shut_down_give_back_processes_threads_and_memory(hosts, start):
    jobs = start(
        f"scifs spread --hosts h1,h2 {PROCESSES} h1 h2",
        f"scifs spread --hosts h1,h2 {THREADS} 2",
        f"scifs spread {small_first_host(hosts, ['h1', 'h2 memory=128M'])} {MEMORY}",
    )
    signal_all(hosts, 1, signal.SIGTERM)
    signal_all(hosts, 1, signal.SIGHUP)
    for job in jobs:
        job.expect("h1 has left the job")
    printed = [job.finish() for job in jobs]
    assert all("right" in lines for lines in printed), printed
    assert [line for line in printed[0] if "ends" in line] == [
        "computing on h1: ends elsewhere",
        "computing on h2: ends there",
        "sleeping on h1: ends elsewhere",
        "sleeping on h2: ends there",
    ]


def test_leave_returns_once_the_host_is_free_and_is_refused_where_it_cannot_be(hosts, start, java):
    (job,) = start(f"scifs spread --hosts h1 {THREADS} 1")
    assert "started on this host" in hosts.start("scifs leave").communicate(timeout=TIMEOUT)[1]
    left = leave(hosts, 1)
    assert (left.returncode, left.stderr) == (0, "")
    assert not any(line.startswith("./steady") or "secret=" in line for line in hosts.processes(1).values())
    assert "right" in job.finish()
    hosts.wait_until_tidy()

    (job,) = start(f"scifs java --hosts h1 {java}")
    refused = leave(hosts, 1)
    assert refused.returncode == FAILED and "a JVM" in refused.stderr
    assert "right" in job.finish()


def test_a_program_that_ends_does_not_wait_for_a_silent_host(hosts, start):
    (job,) = start("scifs spread --hosts h1 --distribute never -- sh -c 'echo ready; read _; exit 7'")
    with cut(hosts, 1):
        job.expect("h1 is silent")
        assert not any("killing" in line for line in job.finish(7))


def test_a_restartable_job_survives_a_shutdown(hosts, start):
    script = "[ $SCIFS_RESTARTS != 0 ] || { echo ready; exec sleep 1000; }; echo again"
    (job,) = start(f"scifs run --hosts h1,h2 --state job -- sh -c '{script}'")
    job.expect("ready\n", 3)
    signal_all(hosts, 2, signal.SIGTERM)
    assert "again" in job.finish()
