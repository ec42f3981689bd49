"""Jobs on hosts with little memory, for which control groups stand in."""

import contextlib
import json
import os
import re
import shutil
import signal
import tempfile
from pathlib import Path

import pytest
from conftest import HERE, SOURCES, wait_until

MIB = 1 << 20
CGROUPS = Path("/sys/fs/cgroup")
# No limit of SciFS covers this buffer.
GLUTTON = "dd if=/dev/zero of=/dev/null bs=1G count=1"


class MemoryGroup:
    """A control group of version 1 or 2 without swap, like that of tests/harness."""

    def __init__(self, mib):
        if (CGROUPS / "cgroup.controllers").exists():
            (CGROUPS / "cgroup.subtree_control").write_text("+memory")
            parent = CGROUPS
            limit, swap, self.events = "memory.max", "memory.swap.max", "memory.events"
        else:
            own = CGROUPS / "memory" / re.search(r":memory:/(.*)", Path("/proc/self/cgroup").read_text())[1]
            parent = own if own.exists() else CGROUPS / "memory"
            limit, swap, self.events = (
                "memory.limit_in_bytes",
                "memory.swappiness",
                "memory.oom_control",
            )
        self.directory = Path(tempfile.mkdtemp(prefix="scifs-memory-", dir=parent))
        self.directory.chmod(0o755)
        (self.directory / limit).write_text(str(mib * MIB))
        with contextlib.suppress(OSError):
            (self.directory / swap).write_text("0")

    def add(self, pid):
        (self.directory / "cgroup.procs").write_text(str(pid))

    def oom_kills(self):
        return int(re.search(r"oom_kill (\d+)", (self.directory / self.events).read_text())[1])

    def try_remove(self):
        with contextlib.suppress(OSError):
            for pid in (self.directory / "cgroup.procs").read_text().split():
                os.kill(int(pid), signal.SIGKILL)
            self.directory.rmdir()
        return not self.directory.exists()


class SmallHosts:
    def __init__(self, hosts):
        self.hosts = hosts
        self.groups = {}

    def limit(self, host, mib):
        self.groups[host] = MemoryGroup(mib)
        # The logins on a host inherit the group of its sshd.
        network = os.readlink(f"/proc/{self.hosts.inits[host]}/ns/net")
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (entry / "comm").read_text() == "sshd\n" and os.readlink(entry / "ns/net") == network:
                    self.groups[host].add(entry.name)

    def run(self, script, status=0):
        job = self.hosts.start(f"read && {script}")
        if 0 in self.groups:
            self.groups[0].add(job.pid)
        return self.hosts.finish(job, status, "\n")

    def oom_kills(self):
        return sum(group.oom_kills() for group in self.groups.values())


@pytest.fixture
def small(new_hosts):
    # The homes are on a tmpfs, so the copy of SciFS must not be made inside a group.
    new_hosts.run("scifs with-cluster --hosts h1,h2 -- true")
    small = SmallHosts(new_hosts)
    yield small
    for group in small.groups.values():
        wait_until(group.try_remove, lambda group=group: group.directory)


def test_each_host_has_its_own_memory_and_a_size_that_it_lacks_is_refused(small):
    def sizes(options):
        report = "sh -c '[ $SCIFS_RANK != 0 ] || scifs status --json $SCIFS_MOUNT'"
        members = json.loads(small.run(f"scifs with-cluster {options} -- {report}")[0])["members"]
        return {member["name"][:2]: member["memory_bytes"] // MIB for member in members}

    small.limit(0, 256)
    small.limit(1, 512)
    assert sizes("--hosts localhost:memory=32M,h1:memory=25%,h2 -o memory=1G") == {
        "h0": 32,
        "h1": 128,
        "h2": 1024,
    }
    small.hosts.path(0, "list").write_text("h0 memory=48M\nh1 slots=2\n10.77.0.2 memory=64M\nh2 memory=1G\n")
    assert sizes("--hosts h2:memory=96M --hostfile list") == {
        "h0": 48,
        "h1": 64,
        "h2": 96,
    }

    _, errors = small.run("scifs with-cluster --hosts h1:memory=1G,h2 -o memory=300M -- true", status=2)
    refused = re.findall(
        r"(?m)^scifs: (h\d): .*?(\w+) is out of range: .*control group.*smaller size",
        errors,
    )
    assert refused == [("h0", "300M"), ("h1", "1G")], errors


@pytest.mark.parametrize("victim", [0, 1])
def test_a_kill_is_blamed_on_the_host_and_the_limit(small, victim):
    small.limit(0, 256)
    small.limit(1, 256)
    script = f"sh -c '[ $SCIFS_RANK != {victim} ] || {GLUTTON} || exit 7'"
    _, errors = small.run(f"scifs with-cluster --hosts h1,h2 -- {script}", status=7)
    causes = re.findall(
        r"(h\d) has run out of memory.*control group there is limited to (\S+ \w+)",
        errors,
    )
    assert causes == [(f"h{victim}", "256.0 MiB")], errors


def test_java_shares_more_data_than_its_host_has_or_says_what_to_change(small):
    shutil.copy(HERE / "Hoard.java", small.hosts.path(0, "."))
    # The first run writes the instrumented classes into the homes.
    small.run("javac Hoard.java && scifs java --hosts h1 Hoard 1 static")
    small.limit(0, 448)
    assert small.run("scifs java --hosts h1 Hoard 450 static")[0] == "0 wrong\n"

    output, errors = small.run("scifs java --hosts h1 -Xmx2g Hoard 450 static")
    assert output == "0 wrong\n"
    assert re.findall(r"on (h\d): the JVM's heap is limited to .* instead of 2.0 GiB", errors) == ["h0"]

    _, errors = small.run("scifs java --hosts h1 Hoard 450 local", status=1)
    assert "OutOfMemoryError" in errors
    assert "static field" in errors

    small.limit(1, 128)
    _, errors = small.run("scifs java --hosts h1 Hoard 1 static", status=2)
    assert re.search(r"h1: the control group allows only 128.0 MiB .*; provide", errors), errors
    assert small.oom_kills() == 0


def test_a_program_has_three_times_the_memory_of_its_host(small):
    shutil.copy(SOURCES / "spread/tests/scenario.h", small.hosts.path(0, "."))
    shutil.copy(SOURCES / "spread/tests/paging.c", small.hosts.path(0, "."))
    small.run(f"{shutil.which('cc')} -O1 -std=gnu23 paging.c -o paging")
    small.limit(0, 192)
    for options in ["", "-o memory=80% --distribute never"]:
        script = "sh -c 'MIB=576 ./paging fill_and_check; echo $?'"
        output, errors = small.run(f"scifs spread --hosts h1,h2 {options} -- {script}")
        assert output == "ok fill_and_check\n0\n"
        far = re.search(r"had up to (\d+) MiB on other nodes, and waited [\d.]+ s for that\n$", errors)
        assert far and 576 - 192 < int(far[1]) <= 576, errors
    assert small.oom_kills() == 0


def test_a_process_leaves_a_host_before_that_runs_out_of_memory(small):
    small.limit(1, 1024)
    small.limit(2, 128)
    grow = "perl -e 'push @all, 1 x 1e6 for 1..1200; print scalar @all'"
    assert small.run(f"scifs spread --hosts h1 --distribute remote -- {grow}")[0] == "1200"
    output, errors = small.run("scifs spread --hosts h2 --distribute remote -- echo done")
    assert output == "done\n"
    assert "stays on rank 0: rank 1 has too little free memory" in errors
    assert small.oom_kills() == 0
