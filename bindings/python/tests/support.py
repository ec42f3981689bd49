"""Helpers of the tests."""

import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

import scifs

# Only detects hangs.
TIMEOUT = 60


def _main(pipe, function, arguments):
    # A test run in the background of a shell script ignores SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        pipe.send((True, function(*arguments)))
    except BaseException as error:
        pipe.send((False, error))


class Child:
    def __init__(self, context, function, arguments):
        self.pipe, theirs = context.Pipe(duplex=False)
        self.process = context.Process(target=_main, args=(theirs, function, arguments))
        self.process.start()
        theirs.close()

    def result(self):
        """Return the function's result, or raise its exception, once the process has exited."""
        assert self.pipe.poll(TIMEOUT), "the child hangs"
        succeeded, result = self.pipe.recv()
        self.process.join(TIMEOUT)
        if not succeeded:
            raise result
        return result

    def wait_until_in(self, *system_calls):
        """Return once the process sleeps in one of the system calls. Short ones do not count."""
        numbers = {str(_SYSTEM_CALLS[os.uname().machine][name]) for name in system_calls}
        seen = []

        def is_asleep():
            seen.append(Path(f"/proc/{self.process.pid}/syscall").read_text())
            return len(seen) >= 10 and len(set(seen[-10:])) == 1 and seen[-1].split()[0] in numbers

        until(is_asleep)

    def interrupt(self):
        os.kill(self.process.pid, signal.SIGINT)

    def kill(self):
        self.process.kill()
        self.process.join()


_SYSTEM_CALLS = {
    "x86_64": {"ioctl": 16, "fcntl": 72, "recvfrom": 45},
    "aarch64": {"ioctl": 29, "fcntl": 25, "recvfrom": 207},
}


def until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the condition never became true"
        time.sleep(0.005)


def kill_node(mount):
    state = json.loads((mount.parent / ".scifs-dev.json").read_text())
    (pid,) = (node["process"]["pid"] for node in state["nodes"] if node["name"] == mount.name)
    os.kill(pid, signal.SIGKILL)


def expel_node(mount):
    """Make the failure timeout pass for a node that has been killed. This needs the fixture `failpoints`."""
    subprocess.run([scifs._command.find(), "expel", mount.name], check=True)


def hold(lock):
    with lock:
        signal.pause()


def is_gone(directory):
    # The mount table comes first, because accessing a mount fails while its node stops.
    return not (
        str(directory) in Path("/proc/mounts").read_text() or directory.exists() or processes_with(directory)
    )


def processes_with(text):
    """Return the IDs of the processes that have the text in their command line."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            if str(text).encode() in path.read_bytes():
                found.append(int(path.parent.name))
    return found
