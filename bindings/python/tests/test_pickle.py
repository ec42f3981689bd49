"""Passing arrays to other processes."""

import copy
import multiprocessing
import pickle
import shutil
import subprocess
import sys

import numpy as np
import pytest

import scifs

VIEWS = {
    "whole": lambda a: a,
    "row": lambda a: a[7],
    "reversed": lambda a: a[::-2, 50:3:-7],
    "transposed": lambda a: a.T[1:],
    "squeezed": lambda a: a[2:3].squeeze(),
    "element": lambda a: a[-1, -1, ...],
    "empty": lambda a: a[100:],
    "bytes": lambda a: a.view("u1")[:, 3::8],
    "field": lambda a: a.view([("x", "i4"), ("y", "i4")])["y"],
}


@pytest.fixture
def a(dirs):
    a = scifs.array(dirs[0] / "a", (100, 100), "i8")
    a.flat = range(a.size)
    return a


@pytest.mark.parametrize("name", VIEWS)
def test_views_pickle_by_reference(a, dirs, mounts, monkeypatch, name):
    view = VIEWS[name](a)
    monkeypatch.setenv("SCIFS_MOUNT", str(mounts[1]))
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
        data = pickle.dumps(view, protocol)
        remote = pickle.loads(data)
        assert len(data) < 1000 and remote.path == dirs[1] / "a"
        remote += 1
        np.testing.assert_array_equal(remote, view, strict=True)


def test_copies_and_results_pickle_by_value(a):
    for private in a.copy(), a + 0, a[[1, 2]], a.astype("f4"), copy.deepcopy(a), a.T.reshape(-1)[5:]:
        loaded = pickle.loads(pickle.dumps(private))
        assert type(loaded) is np.ndarray and not np.shares_memory(loaded, a)
        np.testing.assert_array_equal(loaded, private)


def test_unpickling_reuses_the_mapping_and_keeps_views_read_only(a):
    assert pickle.loads(pickle.dumps(a)).ctypes.data == a.ctypes.data
    for view in np.broadcast_to(a[0], (3, 100), subok=True), scifs.array(a.path, readonly=True):
        loaded = pickle.loads(pickle.dumps(view))
        assert loaded.path == a.path and not loaded.flags.writeable


def test_a_reference_never_resolves_to_another_file(a, dirs):
    data = pickle.dumps(a)
    shutil.copy(a.path, dirs[0] / "b")
    (dirs[0] / "b").rename(a.path)
    with pytest.raises(pickle.UnpicklingError, match="replaced"):
        pickle.loads(data)
    with pytest.raises(pickle.PicklingError, match="replaced"):
        pickle.dumps(a)


def test_pickling_publishes_the_stores_to_a_lazy_array(dirs):
    a, b = (scifs.array(path / "a", 10, consistency="lazy") for path in dirs)
    for value in range(1, 4):
        assert a[0] == b[0]
        a[0] = value
        pickle.dumps(a)
        assert b[0] == value


def increment(row, lock, barrier):
    barrier.wait()
    with lock:
        row += 1
    return row


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_pool_workers_share_arrays_locks_and_barriers(a, dirs, mounts, monkeypatch, method):
    objects = scifs.Condition(dirs[0] / "lock"), scifs.Barrier(dirs[0] / "barrier", 2)
    monkeypatch.setenv("SCIFS_MOUNT", str(mounts[1]))
    with multiprocessing.get_context(method).Pool(2) as pool:
        rows = pool.starmap(increment, [(a[0], *objects)] * 6, chunksize=1)
    assert a[0, 0] == 6 and {row.path for row in rows} == {dirs[1] / "a"}


def test_a_forked_child_inherits_arrays(a, start):
    start(a.fill, 3).result()
    assert (a == 3).all()


def test_dask_workers_share_arrays(dirs, mounts):
    # Dask is imported after scifs, and after the array was created.
    a = scifs.array(dirs[0] / "a", (4, 100_000))
    from dask.sizeof import sizeof
    from distributed import Client, LocalCluster

    def add(rows):
        rows += 1
        return rows.path

    with (
        LocalCluster(
            n_workers=1, host="127.0.0.1", dashboard_address=None, env={"SCIFS_MOUNT": str(mounts[1])}
        ) as cluster,
        Client(cluster) as client,
    ):
        # The rows have equal contents, so Dask would otherwise run only one task.
        assert client.gather(client.map(add, list(a))) == [dirs[1] / "a"] * 4
        assert client.submit(add, client.scatter(a)).result() == dirs[1] / "a"
        assert client.submit(lambda box: add(box["a"]), {"a": a}).result() == dirs[1] / "a"
        assert (a == 3).all()
        client.submit(lambda rows: rows[1:3], a).result()[:] = 7
        assert list(a[:, 0]) == [3, 7, 7, 3]
        assert client.submit(type, client.scatter(a.copy())).result() is np.ndarray
    assert sizeof(a) < 1000 < sizeof(a.copy())


def test_dask_may_be_imported_first(a):
    script = """if True:
        import distributed.protocol, scifs, sys
        assert sum(map(len, distributed.protocol.serialize(scifs.array(sys.argv[1]))[1])) < 1000"""
    subprocess.run([sys.executable, "-c", script, a.path], check=True)


def test_a_file_that_was_rewritten_in_place_raises_exceptions(dirs):
    path = dirs[0] / "rewritten.npy"
    a = scifs.array(path, 100_000)
    data = pickle.dumps(a)
    np.save(path, np.arange(200_000.0))
    with pytest.raises(pickle.UnpicklingError, match="rewritten since"):
        pickle.loads(data)
    np.save(path, np.zeros(3))
    for call in a.fetch, a.__repr__, lambda: f"{a[-1, ...]}":
        with pytest.raises(OSError, match="truncated"):
            call()
