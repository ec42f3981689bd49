"""The part of `on_ray` and `on_dask` that runs on each host.

A host has one node, however many workers it has. Each worker *holds* the node by keeping a FIFO open for
writing. The first one starts the keeper, which reads the FIFO and runs the daemon. The node thus ends with
its last holder, however that dies, and the holders see the FIFO break once the keeper has cleaned up.
The keeper is `scifs hosted-node`, from `jobs/src/hosted.rs`.

    /tmp/scifs-job-ID/mnt              the default mountpoint
    /tmp/scifs-job-ID/host-ID/fifo
    /tmp/scifs-job-ID/host-ID/secret
    /tmp/scifs-job-ID/host-ID/status   the keeper's reports, as one JSON object per line
    /tmp/scifs-job-ID/host-ID/log      the daemon's log, which is only shown to the user
"""

import contextlib
import errno
import fcntl
import json
import os
import re
import secrets
import select
import shutil
import socket
import stat
import subprocess
import threading
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from . import _command

POLL_SECONDS = 0.02
# How much of the end of the daemon's log an error shows.
_LOG_BYTES = 4096
_LOG_LINES = 3


@dataclass(frozen=True)
class Plan:
    """What every host needs to know to run a node of the cluster."""

    job: str
    # Dask logs the arguments of a call that fails.
    secret: bytes = field(repr=False)
    custom_mountpoint: Path | None
    options: str
    port: int
    timeout: float
    # The addresses of some members, or none for the node that creates the cluster.
    join: tuple[str, ...] = ()

    @property
    def directory(self) -> Path:
        # TMPDIR can differ between hosts.
        return Path(f"/tmp/scifs-job-{self.job}")

    @property
    def mountpoint(self) -> Path:
        return self.custom_mountpoint or self.directory / "mnt"


@dataclass(frozen=True)
class Node:
    name: str
    address: str
    id: int

    def __str__(self) -> str:
        return f"{self.name} ({self.address})"


def _host_id() -> str:
    """Identify the processes that see the same mounts. Host names and addresses do not."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_bytes()
    return f"{zlib.crc32(boot):x}-{os.stat('/proc/self/ns/mnt').st_ino:x}"


def _make_directory(path: Path, mode: int) -> None:
    # exist_ok=True would raise FileExistsError if a keeper removed the directory at the same moment.
    with contextlib.suppress(FileExistsError):
        path.mkdir(mode=mode, parents=True)
    is_exposed = path.parent.stat().st_mode & stat.S_IWOTH
    if is_exposed and path.lstat().st_uid != os.getuid():
        raise PermissionError(f"{path} belongs to another user; run the driver and the workers as one user")


@contextlib.contextmanager
def _locked(job: Path) -> Iterator[None]:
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


def _remove_files(directory: Path) -> None:
    """Clean up in place of a keeper that has not started. The caller has locked the job."""
    shutil.rmtree(directory)
    # Containers can share /tmp, and removing a mountpoint would detach the mounts of the others.
    job = directory.parent
    with contextlib.suppress(OSError):
        if not any(job.glob("host-*")):
            with contextlib.suppress(FileNotFoundError):
                (job / "mnt").rmdir()
            job.rmdir()


def _route_to(address: str) -> str:
    """Return the local IP address that reaches a member. Connecting a UDP socket sends nothing."""
    host, _, port = address.rpartition(":")
    family, kind, _, _, peer = socket.getaddrinfo(host.strip("[]"), port, type=socket.SOCK_DGRAM)[0]
    with socket.socket(family, kind) as probe:
        probe.connect(peer)
        return str(probe.getsockname()[0])


def _start_keeper(plan: Plan, directory: Path, ip: str) -> int:
    """Start the node, and return the FIFO's write end."""
    with contextlib.ExitStack() as files, contextlib.ExitStack() as undo:
        directory.mkdir(mode=0o700)
        undo.callback(_remove_files, directory)
        binary = _command.find()
        _make_directory(plan.mountpoint, 0o700)
        if plan.join:
            ip = _route_to(plan.join[0])
        (directory / "secret").touch(mode=0o600)
        (directory / "secret").write_bytes(plan.secret)
        name = f"{socket.gethostname().split('.')[0][:32]}-{secrets.token_hex(2)}"
        options = [
            plan.options,
            f"listen=[{ip}]:{plan.port}" if ":" in ip else f"listen={ip}:{plan.port}",
            *(f"join={address}" for address in plan.join),
        ]
        os.mkfifo(directory / "fifo")
        reader = os.open(directory / "fifo", os.O_RDONLY | os.O_NONBLOCK)
        files.callback(os.close, reader)
        writer = os.open(directory / "fifo", os.O_WRONLY)
        undo.callback(os.close, writer)
        os.set_blocking(reader, True)
        mountpoint = os.path.realpath(plan.mountpoint)
        # In its own session, the keeper is not interrupted by Ctrl-C.
        result = subprocess.run(
            [binary, "hosted-node", directory, mountpoint, f"--name={name}", "-o", ",".join(options)],
            stdin=reader,
            stdout=files.enter_context((directory / "status").open("ab")),
            stderr=files.enter_context((directory / "log").open("ab")),
            cwd="/",
            start_new_session=True,
            check=False,
        )
        if result.returncode != 0:
            error = (directory / "log").read_text(errors="replace").strip()
            raise OSError(f"{binary} cannot run a node; check that it has this package's version: {error}")
        undo.pop_all()
        return writer


class _Hold:
    """Keeps this host's node running, after starting it if necessary."""

    def __init__(self, plan: Plan, ip: str) -> None:
        directory = plan.directory / f"host-{_host_id()}"
        with contextlib.ExitStack() as stack:
            while True:
                # The keeper of a daemon that has just failed can remove the directory until it is locked.
                with contextlib.suppress(FileNotFoundError):
                    _make_directory(plan.directory, 0o711)
                    stack.enter_context(_locked(plan.directory))
                    break
            try:
                fifo = os.open(directory / "fifo", os.O_WRONLY | os.O_NONBLOCK)
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.ENXIO):
                    raise
                # A keeper that was killed has left its files.
                shutil.rmtree(directory, ignore_errors=True)
                fifo = None
            if fifo is None:
                fifo = _start_keeper(plan, directory, ip)
            self._fifo = open(fifo, "wb", buffering=0)  # noqa: SIM115
            # The open files outlive the directory, which the keeper removes after a failure.
            self._status = (directory / "status").open("rb", buffering=0)
            self._log = (directory / "log").open("rb", buffering=0)

    def _reported(self, key: str) -> Any:
        """Return the keeper's report of this kind, or None. A line without its end is still being written."""
        status = self._status.fileno()
        *lines, _ = os.pread(status, os.fstat(status).st_size, 0).split(b"\n")
        return next((report[key] for report in map(json.loads, lines) if key in report), None)

    def node(self) -> Node | None:
        """Return the node once it has mounted."""
        node = self._reported("mounted")
        return Node(name=node["name"], id=node["id"], address=node["address"]) if node else None

    def has_ended(self, timeout: float = 0) -> bool:
        poll = select.poll()
        poll.register(self._fifo, select.POLLERR)
        return bool(poll.poll(timeout * 1000))

    def last_words(self) -> str:
        start = max(0, os.fstat(self._log.fileno()).st_size - _LOG_BYTES)
        lines = os.pread(self._log.fileno(), _LOG_BYTES, start).decode(errors="replace").splitlines()
        if reason := self._reported("ended"):
            lines.append(reason)
        return "".join(f"\n  {line}" for line in lines[-_LOG_LINES:])

    def stop(self) -> None:
        with contextlib.suppress(BrokenPipeError):
            self._fifo.write(b"\n")

    def close(self) -> None:
        for file in self._fifo, self._status, self._log:
            file.close()


class _Holds:
    """The holds of this process, by job and holder. Dask can run several workers in the driver's process."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        # None marks a hold that was released, because the call to attach can arrive after that to stop.
        self.by_key: dict[tuple[str, str], _Hold | None] = {}

    def take(self, plan: Plan, holder: str) -> _Hold | None:
        with self.lock:
            hold = self.by_key.get((plan.job, holder))
            self.by_key[plan.job, holder] = None
        return hold

    def forget(self) -> None:
        """Prevent a forked child from keeping the nodes running."""
        for hold in filter(None, self.by_key.values()):
            hold.close()
        self.lock, self.by_key = threading.Lock(), {}


_holds = _Holds()
os.register_at_fork(after_in_child=_holds.forget)


def attach(plan: Plan, holder: str, ip: str = "") -> Node:
    """Hold this host's node, and wait until it has mounted. The cluster's first node listens on `ip`."""
    key, deadline = (plan.job, holder), time.monotonic() + plan.timeout
    while True:
        with _holds.lock:
            if key not in _holds.by_key:
                _holds.by_key[key] = _Hold(plan, ip)
            hold = _holds.by_key[key]
            if hold is None:
                raise OSError("the cluster has been stopped")
            if hold.has_ended():
                raise OSError(f"the daemon has exited:{hold.last_words()}")
            if node := hold.node():
                return node
            if time.monotonic() > deadline:
                hold.stop()
                advice = "check that the hosts can connect to each other, or raise timeout="
                raise TimeoutError(f"not mounted after {plan.timeout:g} s; {advice}{hold.last_words()}")
        time.sleep(POLL_SECONDS)


def failure(plan: Plan, holder: str) -> str | None:
    """Return why the node has ended, or None if it is running."""
    with _holds.lock:
        hold = _holds.by_key.get((plan.job, holder))
        if hold is None:
            return "the framework has lost its connection to the driver"
        return f"its daemon has exited:{hold.last_words()}" if hold.has_ended() else None


def release(plan: Plan, holder: str) -> None:
    """Leave the node to its other holders. It ends if there are none."""
    if hold := _holds.take(plan, holder):
        hold.close()


def stop(plan: Plan, holder: str) -> None:
    """End the node, and wait until its processes and its mount are gone."""
    if hold := _holds.take(plan, holder):
        with contextlib.closing(hold):
            hold.stop()
            if not hold.has_ended(plan.timeout) or (hold.node() and is_mounted(plan.mountpoint)):
                raise OSError(f"the daemon or its mount remains; run: umount -f {plan.mountpoint}")


def is_mounted(mountpoint: Path) -> bool:
    """Consult the mount table, because a mount whose daemon has died fails or blocks when it is accessed."""
    real = os.fsencode(os.path.realpath(mountpoint))
    path = re.sub(rb"[ \t\n\\]", lambda match: b"\\%03o" % match[0][0], real)
    mounts = (line.split(b" ") for line in Path("/proc/self/mounts").read_bytes().splitlines())
    return any(fields[1:3] == [path, b"fuse.scifs"] for fields in mounts)
