"""A cluster on the machines that ssh reaches.

The *launcher*, `scifs with-cluster --hosts`, does all the work, and keeps the nodes running until its command
has exited on every host. That command exits at once on the other hosts. On this machine its standard input is
the *lifeline*, a socket on which it reports the mount and then waits for the end of the input. The cluster
thus ends with this process, however that dies.
"""

import collections
import contextlib
import json
import math
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterable
from pathlib import Path

from . import _command
from ._cluster import Cluster

_HOLD = r"""
if [ "$SCIFS_RANK" = 0 ]; then
    printf '%s\0' "$SCIFS_MOUNT" "$SCIFS_RUNTIME_DIR" >&0
    read -r _ || true
fi
"""
# The launcher stays in this process group, so that ssh can prompt on the terminal. It therefore receives
# Ctrl-C too, which the Python program may want to survive.
_IGNORE_SIGINT = ["sh", "-c", 'trap "" INT; exec "$@"', "sh"]
# How many of the launcher's last lines an error shows.
_ERROR_LINES = 32
# How long to wait for the end of the launcher's output after its exit. A connection that ssh keeps for later
# (ControlPersist) can hold the pipe open.
_OUTPUT_SECONDS = 5

_lifelines: set[socket.socket] = set()


def _close_lifelines() -> None:
    """Prevent a forked child from keeping the clusters running."""
    while _lifelines:
        _lifelines.pop().close()


os.register_at_fork(after_in_child=_close_lifelines)


class _Launcher:
    """The launcher's process, with its lifeline and its output."""

    def __init__(self, command: list[str]) -> None:
        self._lifeline, theirs = socket.socketpair()
        # socket.setdefaulttimeout would make both ends non-blocking.
        self._lifeline.setblocking(True)
        theirs.setblocking(True)
        with theirs:
            self._process = subprocess.Popen(
                [*_IGNORE_SIGINT, *command, "--", "sh", "-c", _HOLD],
                stdin=theirs.fileno(),
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                # A forked child would inherit a buffer whose lock the thread holds.
                bufsize=0,
            )
        _lifelines.add(self._lifeline)
        self._last_lines: collections.deque[str] = collections.deque(maxlen=_ERROR_LINES)
        self._forwarder = threading.Thread(target=self._forward_output, name="scifs-output", daemon=True)
        self._forwarder.start()

    def _forward_output(self) -> None:
        assert self._process.stdout
        with self._process.stdout as output:
            for data in output:
                line = data.decode(errors="replace").rstrip()
                self._last_lines.append(line)
                # The pipe must be drained even if the program has closed its standard error.
                with contextlib.suppress(OSError, ValueError):
                    print(line, file=sys.stderr, flush=True)

    def wait_for_mount(self) -> dict[str, str]:
        """Return the variables that describe this machine's node, once all hosts have mounted."""
        report = b""
        while report.count(b"\0") < 2:
            data = self._lifeline.recv(4096)
            if not data:
                raise OSError(f"cannot start SciFS:{self.last_words()}")
            report += data
        mountpoint, runtime, _ = os.fsdecode(report).split("\0")
        return {"SCIFS_MOUNT": mountpoint, "SCIFS_RUNTIME_DIR": runtime}

    def status(self) -> int | None:
        """Return the exit status, or None if the launcher is running."""
        return self._process.poll()

    def last_words(self) -> str:
        status = self._process.wait()
        self._forwarder.join(_OUTPUT_SECONDS)
        lines = list(self._last_lines) or [f"scifs with-cluster has exited with status {status}"]
        return "".join(f"\n  {line}" for line in lines)

    def cancel(self) -> None:
        """End a launcher whose command may not be reading the lifeline yet."""
        self._process.terminate()
        self.stop()

    def stop(self) -> None:
        _lifelines.discard(self._lifeline)
        with self._lifeline:
            # Closing is not enough if a native library has forked.
            self._lifeline.shutdown(socket.SHUT_WR)
        self._process.wait()


class SshCluster(Cluster):
    """The cluster that `on_hosts` returns."""

    def __init__(self, arguments: list[str]) -> None:
        binary = _command.find()
        self._owner = os.getpid()
        self._is_stopped = False
        self._launcher = _Launcher([binary, "with-cluster", *arguments])
        try:
            self._variables = self._launcher.wait_for_mount()
            self._nodes = self._list_nodes(binary)
        except BaseException:
            self._launcher.cancel()
            raise

    @property
    def mountpoint(self) -> Path:
        """The directory of the shared files on this machine."""
        return Path(self._variables["SCIFS_MOUNT"])

    @property
    def nodes(self) -> dict[str, str]:
        return {} if self._is_stopped else dict(self._nodes)

    @property
    def environment(self) -> dict[str, str]:
        """A copy of `os.environ` with which commands such as `scifs status` find this machine's node."""
        return {**os.environ, **self._variables}

    def check(self) -> None:
        if failures := self._failures():
            raise OSError("\n".join(failures))
        if self._is_stopped:
            raise OSError("the cluster has been stopped")

    def _list_nodes(self, binary: str) -> dict[str, str]:
        command = [binary, "status", "--json", str(self.mountpoint)]
        result = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise OSError(f"cannot list the nodes of the new cluster: {result.stderr.strip()}")
        return {member["name"]: member["address"] for member in json.loads(result.stdout)["members"]}

    def _failures(self) -> list[str]:
        if self._launcher.status() in (None, 0):
            return []
        return [f"the SciFS cluster has failed, and its files are lost:{self._launcher.last_words()}"]

    def _stop(self) -> list[str]:
        if os.getpid() != self._owner or self._is_stopped:
            return []
        self._is_stopped = True
        self._launcher.stop()
        return self._failures()


def on_hosts(
    hosts: Iterable[str],
    *,
    memory: int | str | None = None,
    interface: str | None = None,
    ports: int | str | None = None,
    timeout: float = 120,
    **options: object,
) -> SshCluster:
    """Start SciFS on this machine and, through ssh, on `hosts`, such as `["bob", "alice@carol"]`.

    The hosts need sshd and FUSE, but neither SciFS nor Python. `memory` is the limit of each machine, by
    default half of its memory, and further keyword arguments are mount options. The nodes use the network of
    this machine's `interface` and the `ports`, such as "7000-7009"; by default, any that work. `timeout`
    limits each wait for the hosts, in seconds. Progress and failures are printed on `sys.stderr`.

    Raises OSError, and leaves nothing running, if a host cannot mount. If one fails later, the cluster ends.
    """
    if isinstance(hosts, str):
        raise TypeError(f"hosts must be a list of names, such as {hosts.split(',')}")
    names = list(hosts)
    for name in names:
        if "," in name:
            raise ValueError(f"the host name {name!r} contains a comma; list each host separately")
    arguments = [f"--hosts={','.join(names)}", f"--timeout={math.ceil(timeout)}"]
    if interface is not None:
        arguments.append(f"--interface={interface}")
    if ports is not None:
        arguments.append(f"--ports={ports}")
    if memory is not None:
        options["memory"] = memory
    if settings := _command.format_options(options):
        arguments += ["-o", settings]
    return SshCluster(arguments)
