"""A cluster on this machine, for experiments and tests."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from . import _command

# Stops the cluster when standard input closes, which it also does if the Python process is killed.
_GUARD = 'read _; "$0" dev down "$1/cluster"; status=$?; rmdir "$1"; exit $status'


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
