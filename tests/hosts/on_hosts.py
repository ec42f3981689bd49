"""Checks that `scifs.on_hosts` gives this machine the memory of other hosts.

Usage: on_hosts.py HOST...    (without this machine)
"""

import os
import signal
import sys
import time

import numpy as np

import scifs

MIB = 1 << 20
NODE_MIB = 32
ARRAY_MIB = 40


def press_ctrl_c() -> None:
    """Interrupt the whole process group, as a terminal does, and catch the exception."""
    try:
        os.killpg(0, signal.SIGINT)
        time.sleep(60)
    except KeyboardInterrupt:
        return
    raise AssertionError("SIGINT has not arrived")


def main(hosts: list[str]) -> None:
    # Ctrl-C must not reach the caller, which may also have left it ignored.
    if os.getpgrp() != os.getpid():
        os.setpgid(0, 0)
    signal.signal(signal.SIGINT, signal.default_int_handler)

    with scifs.on_hosts(hosts, memory=NODE_MIB * MIB, failure_timeout_ms=10000) as cluster:
        assert len(cluster.nodes) == 1 + len(hosts), cluster.nodes
        usage = os.statvfs(cluster.mountpoint)
        assert usage.f_blocks * usage.f_frsize == len(cluster.nodes) * NODE_MIB * MIB, usage

        # The array fits on no single node.
        expected = np.arange(ARRAY_MIB * MIB // 8, dtype="int64")
        shared = scifs.array(cluster.mountpoint / "a.npy", expected.shape, expected.dtype)
        shared[:] = expected
        press_ctrl_c()
        assert np.array_equal(shared, expected)
        cluster.check()
    assert not cluster.mountpoint.exists()


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    main(sys.argv[1:])
