"""The interface of clusters on several hosts, and a cluster on this machine for experiments and tests."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
import warnings
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import _command

if TYPE_CHECKING:
    from numpy.typing import NDArray


# Stops the cluster when standard input closes, which it also does if the Python process is killed.
_GUARD = 'read _; "$0" dev down "$1/cluster"; status=$?; rmdir "$1"; exit $status'


class Cluster(ABC):
    """A running cluster with a node on each of its hosts. Leaving a `with` block calls `stop`."""

    @property
    @abstractmethod
    def mountpoint(self) -> Path:
        """The directory of the shared files."""

    @property
    @abstractmethod
    def nodes(self) -> dict[str, str]:
        """The name and address of each node."""

    def near(self, array: NDArray[Any]) -> dict[str, Any]:
        """Return the options that run a task on the host that holds most of an array or a view.

        Pass them to Ray as `task.options(**options)`, or to Dask as `client.submit(task, **options)`. They
        are empty if no host with workers holds any of it. If that host goes away, the task runs elsewhere.
        """
        return {}

    @abstractmethod
    def check(self) -> None:
        """Raise OSError if a node has failed at any time, or the cluster has been stopped."""

    def stop(self) -> None:
        """Unmount everywhere and discard the files. Accessing a shared array afterwards raises SIGBUS.

        Raises OSError if a node has failed since the start, or cannot be stopped.
        """
        if problems := self._stop():
            raise OSError("\n".join(problems))

    def __enter__[C: Cluster](self: C) -> C:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.stop()
            return
        # Do not replace the block's own exception.
        for problem in self._stop():
            _warn(problem)

    def __repr__(self) -> str:
        return f"<scifs.Cluster of {len(self.nodes)} nodes at {self.mountpoint}>"

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("a cluster cannot be sent to a task; send its mountpoint or an array")

    @abstractmethod
    def _stop(self) -> list[str]:
        """Stop the nodes and return what has gone wrong. Do nothing the second time, or in a forked child."""


def _warn(message: str) -> None:
    warnings.warn(message, RuntimeWarning, stacklevel=2)


@contextlib.contextmanager
def local_cluster(n: int = 2, *, memory: int | str = "1G", **options: object) -> Iterator[list[Path]]:
    """Run `n` nodes on this machine, and yield their mountpoints.

    `memory` is the limit of each node, and further keyword arguments are mount options, with True for a flag.
    The files are gone after the block, so copy what you need; accessing a shared array then raises SIGBUS.
    """
    binary = _command.find()
    settings = _command.format_options({"memory": memory, **options})
    directory = tempfile.mkdtemp(prefix="scifs-")
    # In its own session, the guard is not interrupted by Ctrl-C.
    guard = subprocess.Popen(
        ["sh", "-c", _GUARD, binary, directory],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        start_new_session=True,
        text=True,
    )
    owner = os.getpid()
    try:
        up = [binary, "dev", "up", f"--nodes={n}", "-o", settings, f"{directory}/cluster"]
        result = subprocess.run(up, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise OSError(f"cannot start a local cluster: {result.stderr.strip()}")
        yield [Path(line) for line in result.stdout.splitlines()]
    finally:
        # Forked children may keep the pipe open, so send a line.
        errors = guard.communicate("\n")[1] if os.getpid() == owner else ""
    if guard.returncode:
        raise OSError(f"cannot stop the local cluster: {errors.strip()}")
