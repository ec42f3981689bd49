"""Local clusters, the failure of their nodes, and the programs that use them."""

import ctypes
import errno
import os
import pickle
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from support import expel_node, hold, is_gone, kill_node, until

import scifs

CLONE_NEWNS = 0x20000
PR_SET_DUMPABLE = 4
BINARY = scifs._command.find()


def test_a_cluster_is_removed_after_an_exception_and_its_objects_then_raise():
    with pytest.raises(ZeroDivisionError), scifs.local_cluster(1, noexec=True, ro=False) as (mount,):
        assert os.statvfs(mount).f_flag & os.ST_NOEXEC
        a, lock = scifs.array(mount / "a", 3), scifs.Lock(mount / "lock")
        a[0] = 1 / 0
    assert not mount.parents[1].exists()
    for call in a.fetch, a.__repr__, a.__str__, lock.acquire:
        with pytest.raises(OSError, match="daemon has exited"):
            call()


def test_a_cluster_is_removed_if_its_process_is_killed(start, tmp_path):
    def run():
        with scifs.local_cluster(1) as (mount,):
            (tmp_path / "link").symlink_to(mount.parents[1])
            signal.pause()

    child = start(run)
    until((tmp_path / "link").is_symlink)
    child.kill()
    until(lambda: is_gone((tmp_path / "link").readlink()))


def test_a_cluster_that_cannot_start_says_why(monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(OSError, match="did you mean fabric"), scifs.local_cluster(fabrik="tcp"):
        pass
    monkeypatch.setenv("SCIFS_BINARY", str(tmp_path / "absent"))
    with pytest.raises(FileNotFoundError, match="SCIFS_BINARY"), scifs.local_cluster():
        pass
    assert not os.listdir(tmp_path)


def open_fuse_to_all(home):
    """Lets any user open /dev/fuse, as udev does, in a private mount namespace."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0
    script = """mount --make-rprivate /; mkdir dev; mount -t tmpfs none dev
        mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse"""
    subprocess.run(["sh", "-ec", script], cwd=home, check=True)


def test_an_ordinary_user_can_run_a_cluster(start):
    def run(home):
        if os.geteuid() == 0:
            open_fuse_to_all(home)
            os.setgroups([])
            os.setgid(65534)
            os.setuid(65534)
            # Changing the user has made /proc/self inaccessible.
            ctypes.CDLL(None).prctl(PR_SET_DUMPABLE, 1)
        os.environ.update(SCIFS_BINARY=f"{home}/command", XDG_RUNTIME_DIR=home)
        with scifs.local_cluster(2) as (n1, n2), scifs.Lock(n1 / "lock"):
            start(scifs.array(n1 / "a", 5000).fill, 2).result()
            return scifs.array(n2 / "a", readonly=True).sum(), scifs.Lock(n2 / "lock").acquire(timeout=0.01)

    with tempfile.TemporaryDirectory() as home:
        shutil.copy(BINARY, f"{home}/command")
        os.chown(home, os.geteuid() or 65534, -1)
        assert start(run, home).result() == (10_000, False)


@pytest.mark.usefixtures("failpoints")
def test_the_death_of_a_node_raises_exceptions_and_frees_its_lock(start):
    with scifs.local_cluster(3) as (n1, n2, n3):
        a, lock = scifs.array(n1 / "a", (2, 512)), scifs.Lock(n1 / "lock")
        condition, barrier = scifs.Condition(n1 / "c"), scifs.Barrier(n1 / "b", 3)
        # The third node gets the only copies of a row, a header, the condition and the barrier.
        doomed = scifs.array(n3 / "a"), scifs.Condition(n3 / "c"), scifs.Barrier(n3 / "b", 3)
        a[0] = 1
        doomed[0][1] = 2
        scifs.array(n3 / "header", 3)
        with doomed[1]:
            doomed[1].notify()
        start(hold, scifs.Lock(n3 / "lock"))
        survivor = start(scifs.Barrier(n2 / "b", 3).wait)
        survivor.wait_until_in("ioctl")
        victim = start(doomed[2].wait)
        until(lambda: lock.locked() and doomed[2].n_waiting == 2)
        blocked = start(scifs.Lock(n3 / "lock").acquire)
        blocked.wait_until_in("fcntl")
        kill_node(n3)

        on_dead_node = doomed[0].fetch, doomed[1].acquire, doomed[2].wait, lambda: pickle.dumps(doomed[0])
        for call in victim.result, blocked.result, *on_dead_node, lambda: scifs.array(n3 / "a", (2, 512)):
            with pytest.raises(OSError):
                call()
        expel_node(n3)
        assert lock.acquire()
        with pytest.raises(scifs.BrokenBarrierError):
            survivor.result()
        for call in a.fetch, a[1].fetch, a.__str__, a.__repr__, lambda: scifs.array(n1 / "header", 3):
            with pytest.raises(OSError) as caught:
                call()
            assert caught.value.errno == errno.EIO
        a[0].fetch()
        assert a[0].sum() == 512
        with condition:
            assert not condition.wait(0.01)
        barrier.reset()
        assert sorted(child.result() for child in [start(barrier.wait) for _ in range(3)]) == [0, 1, 2]


def test_the_example_prints_its_sum():
    example = Path(__file__).parents[3] / "examples/shared_array.py"
    assert subprocess.check_output([sys.executable, example]) == b"10001.0\n"
