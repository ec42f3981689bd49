"""Three hosts with sshd, of which only the first has SciFS and the programs.

SCIFS_BINARY and SCIFS_JVM_JAR name the build to test.
"""

import contextlib
import os
import pty
import re
import select
import shutil
import subprocess
import time
from pathlib import Path

import pytest

HERE = Path(__file__).parent
SOURCES = HERE.parents[1]
USERS = (4242, 4343)
TIMEOUT = 180
# The index in /proc/PID/stat, after the name.
START_TIME_FIELD = 19
PATH = "PATH=/home/alice/scifs:/usr/bin:/bin"
# Nodes report their own bugs in this file.
VIOLATIONS = "/tmp/violations"
LOG = f"SCIFS_VIOLATION_LOG={VIOLATIONS}"


def wait_until(condition, what):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, what()
        time.sleep(0.02)


class Hosts:
    def __init__(self, on):
        self.on = on
        self.inits = [int((Path(on).parents[1] / f"pid{host}").read_text()) for host in range(3)]

    def path(self, host, path):
        """Return the path by which this process reaches a file of a host. It may start at alice's home."""
        return Path(f"/proc/{self.inits[host]}/root{Path('/home/alice') / path}")

    def as_root(self, host, script):
        subprocess.run([self.on, "--root", str(host), "sh", "-ec", script], check=True)

    def start(self, script):
        """Start a script as alice on h0."""
        pipes = {name: subprocess.PIPE for name in ("stdin", "stdout", "stderr")}
        command = [self.on, "0", PATH, LOG, "bash", "-o", "pipefail", "-c", script]
        return subprocess.Popen(command, text=True, start_new_session=True, **pipes)

    def finish(self, process, status, stdin=None):
        """Check how a script ends, and that it leaves nothing. Return its output and its errors."""
        output, errors = process.communicate(stdin, timeout=TIMEOUT)
        assert process.returncode == status, errors
        self.wait_until_tidy()
        # On a busy machine, nodes may warn that they are slow.
        return output, re.sub(r"(?m)^scifs: node h\S+ \S+ +WARN (?!.*peer down).*\n", "", errors)

    def run(self, script, status=0, stdin=None):
        return self.finish(self.start(script), status, stdin)

    def processes(self, host):
        """Map the users' processes on a host to their command lines."""
        network = os.readlink(f"/proc/{self.inits[host]}/ns/net")
        found = {}
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if entry.stat().st_uid in USERS and os.readlink(entry / "ns/net") == network:
                    found[int(entry.name)] = (entry / "cmdline").read_text().replace("\0", " ")
        return found

    def pids(self, host, start):
        """List the processes whose command lines start with a text, the oldest first."""
        ages = []
        for pid, line in self.processes(host).items():
            with contextlib.suppress(OSError):
                if line.startswith(start):
                    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
                    ages.append((int(fields[START_TIME_FIELD]), pid))
        return [pid for _, pid in sorted(ages)]

    def pid(self, host, start):
        return self.pids(host, start)[0]

    def remains(self):
        found = []
        for host, init in enumerate(self.inits):
            # When sshd gives up a silent connection is a matter of its own configuration.
            found += [line for line in self.processes(host).values() if not line.startswith("sshd")]
            found += [
                line for line in Path(f"/proc/{init}/mounts").read_text().splitlines() if "fuse.scifs" in line
            ]
            found += [name for name in os.listdir(self.path(host, "/tmp")) if name.startswith("scifs-job")]
        return found

    def wait_until_tidy(self):
        wait_until(lambda: not self.remains(), self.remains)

    @contextlib.contextmanager
    def terminal(self):
        """Give alice an interactive shell on h0."""
        own_end, shells_end = pty.openpty()
        command = [
            "setsid",
            "--ctty",
            self.on,
            "0",
            PATH,
            LOG,
            "PS1=prompt>",
            "bash",
            "--norc",
            "--noediting",
        ]
        with subprocess.Popen(command, stdin=shells_end, stdout=shells_end, stderr=shells_end):
            os.close(shells_end)
            try:
                terminal = Terminal(own_end)
                terminal.expect("prompt>")
                yield terminal
            finally:
                os.close(own_end)
        self.wait_until_tidy()


class Terminal:
    def __init__(self, descriptor):
        self.descriptor = descriptor
        self.unread = ""

    def type(self, keys):
        os.write(self.descriptor, keys.encode())

    def expect(self, text):
        """Return what appears before the text."""
        while text not in self.unread:
            assert select.select([self.descriptor], [], [], TIMEOUT)[0], self.unread
            self.unread += os.read(self.descriptor, 4096).decode(errors="replace")
        before, _, self.unread = self.unread.partition(text)
        return before

    def expect_status(self, status):
        printed = self.expect("prompt>")
        self.type("echo status $?.\n")
        assert f"status {status}." in self.expect("prompt>"), printed
        return printed


@pytest.fixture(scope="session")
def home(tmp_path_factory):
    """Return the files that alice has on h0."""
    home = tmp_path_factory.mktemp("home")
    built = Path(os.environ["SCIFS_BINARY"]).parent
    (home / "scifs").mkdir()
    spread = ["scifs-spread-rank", "libscifs_spread_preload.so"]
    for name in ["scifs", "libscifs.so", "libscifs_jvm.so", *spread]:
        shutil.copy(built / name, home / "scifs")
    shutil.copy(os.environ["SCIFS_JVM_JAR"], home / "scifs/scifs-jvm.jar")
    subprocess.run(["gcc", "-O1", "-fopenmp", "-o", home / "team", HERE / "team.c"], check=True)
    subprocess.run(["gcc", "-O1", "-shared", "-fPIC", "-o", home / "where.so", HERE / "where.c"], check=True)
    subprocess.run(["gcc", "-O1", "-pthread", "-o", home / "steady", HERE / "steady.c"], check=True)
    shutil.copy(HERE / "workers.py", home)
    heat = [SOURCES / "examples/restart/heat.c", f"-I{SOURCES}/bindings/c/include", f"-L{built}", "-lscifs"]
    subprocess.run(["gcc", "-O1", "-o", home / "heat", *heat], check=True)
    return home


@contextlib.contextmanager
def make_hosts(home, *options):
    command = [HERE / "hosts.sh", "--hosts", "3", "--ssh", "--serve", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as script:
        hosts = Hosts(script.stdout.readline().strip())
        shutil.copytree(home, hosts.path(0, "."), dirs_exist_ok=True)
        hosts.as_root(0, "chown -R alice: /home/alice")
        for host in range(3):
            hosts.as_root(host, f"install -m 666 /dev/null {VIOLATIONS}")
            for user in ["alice", "bob"]:
                hosts.path(host, f"/home/{user}/.bashrc").write_text(f"export {LOG}\n")
        yield hosts
        assert [hosts.path(host, VIOLATIONS).read_text() for host in range(3)] == [""] * 3


@pytest.fixture(scope="module")
def hosts(home):
    """Return hosts that the test must leave as they are."""
    with make_hosts(home) as hosts:
        hosts.run("scifs with-cluster --hosts h1,bob@h2 -- true")
        yield hosts


@pytest.fixture
def new_hosts(home):
    with make_hosts(home) as hosts:
        yield hosts
