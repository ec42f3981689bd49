"""The keeper: a process that runs one daemon until standard input ends or has data, and then cleans up.

It is a script that imports only the standard library. `_node.py` starts it, and describes its files.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
# The seconds that a killed daemon may take to exit before its mount is detached anyway.
EXIT_TIMEOUT = 10


def is_mounted(mountpoint: Path) -> bool:
    """Consult the mount table, because a mount whose daemon has died fails or blocks when it is accessed."""
    path = re.sub(rb"[ \t\n\\]", lambda match: b"\\%03o" % match[0][0], os.fsencode(mountpoint))
    mounts = (line.split(b" ") for line in Path("/proc/self/mounts").read_bytes().splitlines())
    return any(fields[1:3] == [path, b"fuse.scifs"] for fields in mounts)


def make_runtime_dir() -> str:
    """Create a directory for the control socket, below the one in which the command looks for nodes."""
    user, session = os.getuid(), os.environ.get("XDG_RUNTIME_DIR", "")
    if given := os.environ.get("SCIFS_RUNTIME_DIR"):
        parent = Path(given)
    elif user == 0:
        parent = Path("/run/scifs")
    elif os.path.isdir(session) and os.stat(session).st_uid == user:
        parent = Path(session, "scifs")
    else:
        parent = Path(os.environ.get("TMPDIR", "/tmp"), f"scifs-{user}")
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    if parent.lstat().st_uid != user:
        raise PermissionError(f"{parent} belongs to another user; set SCIFS_RUNTIME_DIR to another directory")
    return tempfile.mkdtemp(prefix="job-", dir=parent)


@contextlib.contextmanager
def locked(job: Path) -> Iterator[None]:
    """Exclude the others that start, hold or remove a node of the job, if its directory still exists."""
    lock = os.open(job, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not os.path.samestat(os.fstat(lock), job.stat()):
            raise FileNotFoundError(f"{job} has been replaced")
        yield
    finally:
        # A child that was forked meanwhile shares the descriptor.
        fcntl.flock(lock, fcntl.LOCK_UN)
        os.close(lock)


def remove_files(directory: Path) -> None:
    """Remove a host's directory, and the job's after the last. The caller has locked the job."""
    shutil.rmtree(directory)
    # Containers can share /tmp, and removing a mountpoint would detach the mounts of the others.
    job = directory.parent
    with contextlib.suppress(OSError):
        if not any(job.glob("host-*")):
            with contextlib.suppress(FileNotFoundError):
                (job / "mnt").rmdir()
            job.rmdir()


def reap_children() -> None:
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()


def run(mountpoint: Path, binary: str, options: str, cleanup: contextlib.ExitStack) -> None:
    done = threading.Event()
    for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
        signal.signal(number, lambda *_: done.set())
    prctl = ctypes.CDLL(None).prctl
    # Adopt the daemon's mount guard, so that the keeper is the last process to exit.
    prctl(PR_SET_CHILD_SUBREAPER, 1)
    runtime = os.environ["SCIFS_RUNTIME_DIR"] = make_runtime_dir()
    cleanup.callback(shutil.rmtree, runtime, ignore_errors=True)
    os.environ.pop("NOTIFY_SOCKET", None)
    # The daemon refuses a mountpoint that is in use, and that mount has to stay.
    is_foreign = is_mounted(mountpoint)
    daemon = subprocess.Popen(
        [binary, mountpoint, "-f", "-o", f"{options},auto_unmount"],
        stdin=subprocess.DEVNULL,
        preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGKILL),
    )

    def wait_for_input() -> None:
        os.read(sys.stdin.fileno(), 1)
        done.set()

    def wait_for_daemon() -> None:
        daemon.wait()
        done.set()

    for wait in wait_for_input, wait_for_daemon:
        threading.Thread(target=wait, daemon=True).start()
    done.wait()
    if daemon.returncode is None:
        print("scifs: the daemon was told to stop", file=sys.stderr)
    elif daemon.returncode < 0:
        print(f"scifs: the daemon was killed by signal {-daemon.returncode}", file=sys.stderr)
    # The cluster ends with its job, so there is no point in handing over pages.
    daemon.kill()
    with contextlib.suppress(subprocess.TimeoutExpired):
        daemon.wait(EXIT_TIMEOUT)
    if not is_foreign and is_mounted(mountpoint):
        # This fails if the guard is faster. The holders report a mount that remains.
        subprocess.run([binary, "umount", "--lazy", mountpoint], capture_output=True, check=False)
    reap_children()


def main() -> None:
    directory, mountpoint, binary, options = sys.argv[1:]
    # Ray kills the children of a worker that exits.
    if os.fork() != 0:
        return
    try:
        with contextlib.ExitStack() as cleanup:
            run(Path(mountpoint), binary, options, cleanup)
    finally:
        with locked(Path(directory).parent):
            remove_files(Path(directory))


if __name__ == "__main__":
    main()
