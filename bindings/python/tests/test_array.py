"""Creating, opening and accessing arrays."""

import errno
import gc
import multiprocessing
import os
from pathlib import Path

import numpy as np
import pytest

import scifs

SAMPLES = {
    "matrix": np.arange(6000.0).reshape(30, 200),
    "fortran": np.asfortranarray(np.arange(24, dtype="i2").reshape(2, 3, 4)),
    "scalar": np.array(7 + 1j),
    "empty": np.zeros((0, 3)),
    "big-endian": np.arange(5, dtype=">u4"),
    "strings": np.array(["a", "Ωmega"]),
    "dates": np.array(["2024-02-29"], "M8[D]"),
    "records": np.array([(1, [2, 3])], np.dtype([("Ω", "u1"), ("b", "f8", 2)], align=True)),
    "long header": np.ones(2, [(f"field{n}", "u1") for n in range(300)]),
}


def assert_same(actual, expected):
    np.testing.assert_array_equal(np.asarray(actual), expected, strict=True)
    assert actual.flags.f_contiguous == expected.flags.f_contiguous


@pytest.mark.filterwarnings("ignore:Stored array in format 3.0")
@pytest.mark.parametrize("name", SAMPLES)
def test_files_are_interchangeable_with_those_of_numpy(dirs, name):
    sample = SAMPLES[name]
    ours = scifs.array(dirs[0] / "a.npy", sample.shape, sample.dtype, order="F" if name == "fortran" else "C")
    assert_same(ours, np.zeros_like(sample))
    ours[...] = sample
    assert_same(scifs.array(dirs[1] / "a.npy"), sample)
    assert_same(np.load(dirs[1] / "a.npy", mmap_mode="r"), sample)
    np.save(dirs[0] / "b.npy", sample)
    assert_same(scifs.array(dirs[1] / "b.npy"), sample)


def test_stores_are_visible_on_the_other_node_at_once(dirs):
    a, b = (scifs.array(str(path / "a.npy"), 10_000, int) for path in dirs)
    for value in range(1, 4):
        a += 1
        assert b.sum() == value * 10_000
        a, b = b, a
    assert isinstance(a, scifs.SharedArray) and a.ctypes.data % 4096 == 0
    assert a.fallback is None or os.geteuid() != 0


def test_processes_that_create_an_array_at_once_all_get_the_same(dirs, start):
    gate = multiprocessing.Barrier(6)

    def create(me):
        for name in range(5):
            gate.wait()
            scifs.array(dirs[me % 2] / f"{name}", 6, int)[me] = 1

    for child in [start(create, me) for me in range(6)]:
        child.result()
    assert [scifs.array(path).sum() for path in dirs[0].iterdir()] == [6] * 5


@pytest.mark.parametrize(
    "wrong",
    [{"shape": (3, 2)}, {"shape": 6}, {"dtype": "f4"}, {"order": "F"}, {"consistency": "lazy"}],
    ids=str,
)
def test_a_mismatch_is_an_error_and_keeps_the_data(dirs, wrong):
    scifs.array(dirs[0] / "a", (2, 3), "i4")[:] = 5
    with pytest.raises(ValueError, match=f"has {next(iter(wrong))}"):
        scifs.array(dirs[1] / "a", **{"shape": (2, 3), "dtype": "i4", **wrong})
    assert scifs.array(dirs[1] / "a", (2, 3)).sum() == 30


@pytest.mark.parametrize(
    ("shape", "dtype", "error"),
    [
        (-1, float, ValueError),
        (2.5, float, TypeError),
        ("3", float, TypeError),
        ((1,) * 100, float, ValueError),
        ((2**40, 2**40), float, ValueError),
        (2**36, float, OSError),
        (3, object, TypeError),
        (3, [("a", "O")], TypeError),
        (3, "nonsense", TypeError),
    ],
)
def test_bad_arguments_create_no_file(dirs, shape, dtype, error):
    with pytest.raises(error):
        scifs.array(dirs[0] / "a", shape, dtype)
    assert not os.listdir(dirs[0])


def test_other_files_are_rejected_and_unchanged(dirs):
    path = dirs[0] / "a.npy"
    np.save(path, np.zeros(2000))
    valid = path.read_bytes()
    for content in b"", b"notes", valid[:9], valid[:40], valid[:-1], valid.replace(b"(2000,)", b"(-200,)"):
        path.write_bytes(content)
        with pytest.raises(ValueError):
            scifs.array(path, 2000)
        assert path.read_bytes() == content
    np.save(path, np.array([{}]))
    with pytest.raises(TypeError, match="cannot be shared"):
        scifs.array(path)


def test_bad_paths_raise_os_errors(dirs, tmp_path):
    np.save(tmp_path / "old.npy", np.zeros(3))
    os.mkfifo(dirs[0] / "fifo")
    for path in tmp_path / "old.npy", tmp_path / "new.npy", dirs[0] / "fifo":
        for create in (
            (lambda p: scifs.array(p, 3)),
            scifs.Lock,
            scifs.Condition,
            lambda p: scifs.Barrier(p, 2),
        ):
            with pytest.raises(OSError, match="not a file on a SciFS mount") as caught:
                create(path)
            assert (caught.value.errno, caught.value.filename) == (errno.ENODEV, str(path))
    assert os.listdir(tmp_path) == ["old.npy"]
    with pytest.raises(FileNotFoundError):
        scifs.array(dirs[0] / "missing")
    with pytest.raises(FileNotFoundError, match="missing/a"):
        scifs.array(dirs[0] / "missing/a", 3)
    with pytest.raises(IsADirectoryError):
        scifs.array(dirs[0])


def test_a_read_only_array_sees_stores_but_makes_none(dirs):
    a = scifs.array(dirs[0] / "a", 3)
    b = scifs.array(dirs[1] / "a", readonly=True)
    a[1] = 4
    assert b[1] == 4
    for write in (lambda: b.fill(1)), (lambda: b.setflags(write=True)), (lambda: b.fetch(write=True)):
        with pytest.raises(ValueError):
            write()


def test_a_file_stays_mapped_until_its_last_view_is_gone(dirs):
    view = np.asarray(scifs.array(dirs[0] / "a", 1000)[10:20])
    (dirs[0] / "a").unlink()
    gc.collect()
    view[:] = 2
    assert view.sum() == 20
    start = f"{view.ctypes.data - 4096 - 80:x}-"
    assert start in Path("/proc/self/maps").read_text()
    del view
    assert start not in Path("/proc/self/maps").read_text()
    assert not [fd for fd in Path("/proc/self/fd").iterdir() if str(dirs[0]) in os.path.realpath(fd)]


def test_computations_return_plain_arrays_and_scalars(dirs):
    a = scifs.array(dirs[0] / "a", (2, 2))
    assert {type(result) for result in (a + 1, np.sin(a), a @ a, a.sum(axis=0))} == {np.ndarray}
    assert type(a.sum()) is np.float64
    assert (a[0].path, a.copy().path, a[[0]].path) == (dirs[0] / "a", None, None)
    assert (repr(a[0]), repr(a[0].copy()), str(a[0])) == (
        "SharedArray([0., 0.])",
        "array([0., 0.])",
        "[0. 0.]",
    )


def test_nodes_write_one_page_of_a_lazy_array_between_barriers(dirs, start):
    def work(me):
        a = scifs.array(dirs[me] / "a", 100, int, consistency="lazy")
        barrier = scifs.Barrier(dirs[me] / "barrier", 2)
        for step in range(1, 6):
            a[me::2] = step
            barrier.wait()
            assert (a == step).all()
            barrier.wait()

    for child in [start(work, me) for me in range(2)]:
        child.result()
    a, b = (scifs.array(path / "a") for path in dirs)
    assert os.getxattr(a.path, "user.scifs.consistency") == b"lazy" and a[0] == b[0]
    a[0] = 9
    a.flush()
    assert b[0] == 9


def test_fetch_moves_only_the_pages_of_a_view(dirs):
    scifs.array(dirs[0] / "a", (16, 64, 512))[:] = 1
    b = scifs.array(dirs[1] / "a")

    def local_pages():
        return b.path.stat().st_blocks // 8

    before = local_pages()
    b[:1:-2, 32:40, ::-3].fetch()
    assert local_pages() - before == 7 * 8
    b[:0].fetch()
    b.T.fetch(write=True)
    assert local_pages() == 1 + 16 * 64


@pytest.mark.parametrize(("descr", "shape"), [("V0", (-1,)), ("<f8", (-1,)), ((), (1,)), ("<f8", "x")])
def test_a_damaged_header_raises_value_error(dirs, descr, shape):
    with open(dirs[0] / "a", "wb") as file:
        np.lib.format.write_array_header_1_0(file, dict(descr=descr, fortran_order=False, shape=shape))
    with pytest.raises(ValueError, match=r"not a \.npy file"):
        scifs.array(dirs[1] / "a")


@pytest.mark.parametrize("order", ["C", "F"])
def test_gather_equals_indexing(dirs, order):
    expected = np.arange(600_000.0).reshape(2000, 300)
    scifs.array(dirs[0] / "a", expected.shape, order=order)[:] = expected
    a = scifs.array(dirs[1] / "a", readonly=True)
    many = np.random.default_rng(0).integers(-1000, 1000, 3000)
    for view in np.s_[:], np.s_[::-2, 5:9], np.s_[:, 7]:
        mask = np.arange(len(a[view])) % 7 == 0
        for rows in many, 3, [], [[1, -1], [1, 0]], np.array([255], "u1"), mask:
            wanted = expected[view][rows]
            np.testing.assert_array_equal(a[view].gather(rows), wanted, strict=True)
            out = np.zeros(wanted.shape, order=order)
            assert a[view].gather(rows, out=out) is out
            np.testing.assert_array_equal(out, wanted)


def test_gather_checks_its_arguments_and_allows_overlap(dirs):
    a = scifs.array(dirs[0] / "a", (3, 2))
    for rows in [3], [-4], [0.5], [True], (0, 1):
        with pytest.raises(IndexError):
            a.gather(rows)
    with pytest.raises(ValueError, match="out must have"):
        a.gather([0], out=np.zeros((1, 2), "f4"))
    a[:, 0] = 1, 2, 3
    assert list(a.gather([2, 1, 0], out=a)[:, 0]) == [3, 2, 1]
