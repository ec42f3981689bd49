"""Checkpoints of the jobs that `scifs run` restarts."""

import sys

from . import _native


def checkpoint() -> None:
    """Save the job's state directory, $SCIFS_STATE, to which `scifs run` returns after a failure.

    Every rank must call this equally often. It flushes `sys.stdout`, waits for the other ranks, and
    returns once the checkpoint would survive the loss of any one node. Flush other open files first.

    Raises OSError with ENOTSUP if the process was not started by `scifs run`.
    """
    if sys.stdout is not None:
        sys.stdout.flush()
    _native.checkpoint()
