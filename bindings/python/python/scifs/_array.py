"""NumPy arrays in SciFS files."""

from __future__ import annotations

import contextlib
import errno
import itertools
import math
import operator
import os
import pickle
import warnings
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, SupportsIndex, cast

import numpy as np
from numpy.typing import ArrayLike, DTypeLike, NDArray

from . import _npy
from ._file import PAGE, File, StrPath, creating, naming, resolve

if TYPE_CHECKING:
    _Base = np.ndarray[Any, np.dtype[Any]]
else:
    _Base = np.ndarray

# The pages that `gather` requests at once. It starts with the maximum, and halves it if the node has no room.
_BATCH_PAGES_MAX = 2048
_BATCH_PAGES_MIN = 128


class _Memory:
    """The base of all views of a file, which keeps it mapped. A heap has no header."""

    def __init__(self, file: File, header: _npy.Header | None) -> None:
        self.file, self.header = file, header
        data = (file.mapping.address, not file.writable)
        self.__array_interface__ = dict(version=3, typestr="|u1", shape=(file.mapping.length,), data=data)

    def view(self, offset: int, shape: tuple[int, ...], dtype: np.dtype[Any], **layout: Any) -> SharedArray:
        return SharedArray(shape, dtype, np.asarray(self), offset, **layout)

    def __reduce__(self) -> tuple[Any, ...]:
        return _check_header, (self.file, self.header)


def _check_header(file: File, header: _npy.Header | None) -> _Memory:
    # numpy.save rewrites a file without replacing it.
    with contextlib.suppress(ValueError), naming(file.path):
        if header is None or _npy.read(file) == header:
            return _Memory(file, header)
    raise pickle.UnpicklingError(f"{file.path} has been rewritten since it was opened; open it again")


def _unpickle(
    memory: _Memory, offset: int, shape: tuple[int, ...], dtype: np.dtype[Any], strides: Any, writable: bool
) -> SharedArray:
    view = memory.view(offset, shape, dtype, strides=strides)
    view.flags.writeable = writable
    return view


@dataclass(frozen=True)
class _Pieces:
    """The byte ranges that hold the elements of a view, relative to its first element."""

    starts: NDArray[np.intp]
    length: int

    @classmethod
    def of(cls, shape: tuple[int, ...], strides: tuple[int, ...], itemsize: int) -> _Pieces:
        # Merge the inner axes into one range, as long as that includes no page without an element.
        starts, length = np.zeros(1, np.intp), itemsize
        for count, stride in sorted(zip(shape, strides, strict=True), key=lambda axis: abs(axis[1])):
            starts += min(0, (count - 1) * stride)
            if abs(stride) - length < PAGE:
                length += (count - 1) * abs(stride)
            else:
                starts = np.add.outer(np.arange(count) * abs(stride), starts).ravel()
        return cls(starts, length)

    @property
    def pages_max(self) -> int:
        return len(self.starts) * (math.ceil(self.length / PAGE) + 1)

    def ranges(self, offsets: NDArray[np.intp]) -> list[tuple[int, int]]:
        """Return the offset and length of the pieces of all views that start at `offsets`."""
        starts = np.sort(np.add.outer(offsets, self.starts), axis=None)
        ends = starts + self.length
        # Merge the pieces that are in the same or in adjacent pages.
        gaps = np.flatnonzero(starts[1:] // PAGE > (ends[:-1] - 1) // PAGE + 1)
        starts, ends = starts[np.append(0, gaps + 1)], ends[np.append(gaps, -1)]
        return list(zip(starts.tolist(), (ends - starts).tolist(), strict=True))


def _require_size(file: File, ranges: list[tuple[int, int]]) -> None:
    """Check that sorted ranges exist. Call this after a fetch, which explains a dead daemon's error."""
    offset, length = ranges[-1]
    if offset + length > os.fstat(file.descriptor).st_size:
        raise OSError(errno.EIO, "the file has been truncated; open it again", str(file.path))


def _row_numbers(rows: ArrayLike, shape: tuple[int, ...]) -> NDArray[np.intp]:
    """Check an index of the first axis as NumPy does, and return it without negative numbers."""
    if not shape or isinstance(rows, tuple):
        raise IndexError(
            "gather indexes one axis; pass a list or an array of rows, to an array that has rows"
        )
    index, count = np.asarray(rows), shape[0]
    if index.dtype == bool:
        if index.shape != (count,):
            raise IndexError(f"the mask has shape {index.shape}, but axis 0 has size {count}")
        return np.flatnonzero(index)
    # An empty list has floating-point type.
    if index.dtype.kind not in "iu" and (index.size or isinstance(rows, np.ndarray)):
        raise IndexError(f"the rows must be integers or booleans, not {index.dtype}")
    for extreme in (int(index.min()), int(index.max())) if index.size else ():
        if not -count <= extreme < count:
            raise IndexError(f"index {extreme} is out of bounds for axis 0 with size {count}")
    index = index.astype(np.intp)
    return np.where(index < 0, index + count, index)


def _fetch_in_batches(file: File, pieces: _Pieces, offsets: NDArray[np.intp]) -> Iterator[slice]:
    """Fetch the rows at `offsets`, and yield each batch for copying before the next can displace it."""
    step = max(1, _BATCH_PAGES_MAX // pieces.pages_max)
    start = unfetched = 0
    while start < len(offsets):
        batch = slice(start, start + step)
        ranges = pieces.ranges(offsets[batch])
        try:
            file.mapping.fetch_absent(ranges)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EAGAIN):
                raise
            if step > 1 and step * pieces.pages_max > _BATCH_PAGES_MIN:
                step //= 2
                continue
            # Unlike a prefetch, the faults of the copy wait until the node has made room.
            unfetched += len(offsets[batch])
        _require_size(file, ranges)
        yield batch
        start = batch.stop
    # A full node refuses some batches whenever reclaim lags behind, which costs little.
    if unfetched > len(offsets) / 2:
        message = "gather fetched most rows one by one, because this node is short of memory; raise memory="
        warnings.warn(message, RuntimeWarning, stacklevel=3)


class SharedArray(_Base):
    """An array in a SciFS file, or a view of one. `scifs.array` creates it.

    It pickles as a reference to the file. Copies and the results of computations are in private memory
    and pickle by value; their `path` is None.
    """

    @property
    def _memory(self) -> _Memory | None:
        base: Any = self.base
        while base is not None and not isinstance(base, _Memory):
            base = getattr(base, "base", None)
        memory: _Memory | None = base
        return memory

    @property
    def _file(self) -> File | None:
        if (memory := self._memory) is None:
            return None
        file = memory.file
        # NumPy also sets the base of a temporary copy that it will write back.
        return file if self.size == 0 or 0 <= self._offset(file) < file.mapping.length else None

    def _offset(self, file: File) -> int:
        return int(self.__array_interface__["data"][0]) - file.mapping.address

    @property
    def path(self) -> Path | None:
        """The file that holds the elements, or None for a private copy."""
        file = self._file
        return file.path if file else None

    @property
    def fallback(self) -> str | None:
        """The reason why the array uses the slower FUSE path, or None if it uses the fast path."""
        file = self._file
        return file.mapping.fallback if file else None

    def fetch(self, *, write: bool = False) -> None:
        """Bring the elements to this node, for reading or for writing.

        Raises OSError if some were lost with a node or truncated away, where an access would raise SIGBUS.
        """
        file = self._file
        if write and not self.flags.writeable:
            raise ValueError("the array is read-only; omit write=True")
        if file is None or self.nbytes == 0:
            return
        pieces = _Pieces.of(self.shape, self.strides, self.itemsize)
        ranges = pieces.ranges(np.array([self._offset(file)]))
        file.mapping.fetch(ranges, write)
        _require_size(file, ranges)

    def gather(self, rows: ArrayLike, *, out: NDArray[Any] | None = None) -> NDArray[Any]:
        """Return a copy of `self[rows]`, and request its pages together instead of one fault at a time.

        `rows` has integers in any shape, or is a boolean mask of the first axis. `out` must have the shape
        and the dtype of the result. Raises OSError if a row was lost with a node or truncated away.
        """
        index = _row_numbers(rows, self.shape)
        plain, shape = self.view(np.ndarray), index.shape + self.shape[1:]
        if out is None:
            out = np.empty(shape, self.dtype)
        elif out.shape != shape or out.dtype != self.dtype:
            raise ValueError(
                f"out must have shape {shape} and dtype {self.dtype}, not {out.shape} and {out.dtype}"
            )
        elif not out.flags.writeable:
            raise ValueError("out is read-only")
        elif not out.flags.c_contiguous or np.may_share_memory(out, plain):
            out[...] = self.gather(index)
            return out
        if out.nbytes == 0:
            return out
        file, index = self._file, index.ravel()
        flat = out.view(np.ndarray).reshape(index.shape + self.shape[1:])
        pieces = _Pieces.of(self.shape[1:], self.strides[1:], self.itemsize)
        batches: Iterable[slice] = [slice(None)]
        if file:
            batches = _fetch_in_batches(file, pieces, self._offset(file) + index * self.strides[0])
        for batch in batches:
            if plain.flags.c_contiguous and plain.flags.aligned:
                # The default mode would copy through a buffer.
                plain.take(index[batch], axis=0, out=flat[batch], mode="clip")
            else:
                # take would first copy the whole array.
                flat[batch] = plain[index[batch]]
        return out

    def flush(self) -> None:
        """Block until earlier stores are visible on all nodes and have reached the file's replicas."""
        if file := self._file:
            file.mapping.sync()

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        file = self._file
        if file is None:
            return self.view(np.ndarray).__reduce_ex__(protocol)
        if file.mapping.is_lazy:
            # The receiver expects to see the sender's stores, but sending a message does not publish them.
            file.mapping.release()
        offset = self._offset(file) if self.size else 0
        return _unpickle, (self._memory, offset, self.shape, self.dtype, self.strides, self.flags.writeable)

    def __array_wrap__(self, array: NDArray[Any], context: Any = None, return_scalar: bool = False) -> Any:
        """Make computations return plain arrays and scalars, as numpy.memmap does."""
        if array is self:
            return self
        # Some functions, such as squeeze, pass a view.
        if array.base is not None and (view := array.view(SharedArray))._file:
            return view
        is_scalar = array.shape == () and (return_scalar or np.__version__.startswith("1."))
        return array[()] if is_scalar else array.view(np.ndarray)

    def _checked(self) -> NDArray[Any]:
        """Fetch the elements that NumPy prints, and return a plain view.

        Shells and debuggers print arrays unasked, also after a node or the cluster is gone.
        """
        if file := self._file:
            file.mapping.ping()
            options = np.get_printoptions()
            edge = max(options["edgeitems"], 1) if self.size > options["threshold"] else self.size
            axes = [[slice(edge), slice(-edge, None)] if n > 2 * edge else [slice(None)] for n in self.shape]
            for corner in itertools.product(*axes):
                index: Any = (*corner, ...)
                cast(SharedArray, self[index]).fetch()
        return self.view(np.ndarray)

    def __repr__(self) -> str:
        plain = self._checked()
        return super().__repr__() if self._file else repr(plain)

    def __str__(self) -> str:
        return str(self._checked())

    def __format__(self, specification: str) -> str:
        return format(self._checked(), specification)


def _shape_of(shape: SupportsIndex | Iterable[SupportsIndex]) -> tuple[int, ...]:
    try:
        lengths = tuple(map(operator.index, shape if np.iterable(shape) else [shape]))
    except TypeError:
        raise TypeError(f"the shape must be an integer or a sequence of integers, not {shape!r}") from None
    if any(length < 0 for length in lengths):
        raise ValueError(f"the shape {lengths} has a negative dimension")
    return lengths


def _create(path: Path, shape: tuple[int, ...], dtype: np.dtype[Any], order: str, model: str | None) -> None:
    # Let NumPy reject too many dimensions or elements before there is a file.
    np.broadcast_to(np.empty((), dtype), shape)
    text = _npy.encode(shape, dtype, order == "F")
    # Older versions of numpy.memmap cannot map an empty array at the end of a page.
    size = max(_npy.Header(shape, dtype, order == "F", len(text)).file_size, len(text) + 1)
    with creating(path, "array", consistency=model) as descriptor:
        # Pages are allocated on first use, when a shortage can only be reported as SIGBUS.
        space = os.fstatvfs(descriptor)
        if size > (free := space.f_bavail * space.f_frsize) and not path.exists():
            message = f"the array needs {size} bytes, but {free} are free; add nodes or raise memory="
            raise OSError(errno.ENOSPC, message, str(path))
        os.ftruncate(descriptor, size)
        os.pwrite(descriptor, text, 0)
        if int(os.getxattr(descriptor, "user.scifs.replicas")) > 1:
            os.fsync(descriptor)


def array(
    path: StrPath,
    shape: SupportsIndex | Iterable[SupportsIndex] | None = None,
    dtype: DTypeLike | None = None,
    *,
    order: Literal["C", "F"] | None = None,
    consistency: Literal["strict", "lazy"] | None = None,
    readonly: bool = False,
) -> SharedArray:
    """Map a .npy file on a SciFS mount. With a `shape`, first create it, filled with zeros, if it is missing.

    Any number of processes may make the same call at once, and all get the same array. An existing file is
    never changed. The defaults for a new one are float64, C order and the directory's consistency model.

    Raises ValueError if the file differs from an argument that was given, TypeError if the dtype cannot be
    shared, and OSError if the path is not on a SciFS mount or the cluster fails.
    """
    path = resolve(path)
    if order not in (None, "C", "F"):
        raise ValueError(f"the order must be 'C' or 'F', not {order!r}")
    if consistency not in (None, "strict", "lazy"):
        raise ValueError(f"the consistency must be 'strict' or 'lazy', not {consistency!r}")
    # This expands subarray dtypes and strings without a length, as numpy.zeros does.
    element = np.empty((), dtype)
    _npy.check_dtype(element.dtype)
    lengths = None if shape is None else _shape_of(shape) + element.shape
    if lengths is not None and not path.exists():
        _create(path, lengths, element.dtype, order or "C", consistency)

    file = File.open(path, writable=not readonly)
    with naming(path):
        header = _npy.read(file)
    layout = "F" if header.is_fortran else "C"
    view = _Memory(file, header).view(header.offset, header.shape, header.dtype, order=layout)
    comparisons = {
        "shape": (lengths, view.shape),
        "dtype": (None if dtype is None else element.dtype, view.dtype),
        "order": (order, order if order and view.flags[order] else layout),
        "consistency": (consistency, "lazy" if file.mapping.is_lazy else "strict"),
    }
    for name, (wanted, found) in comparisons.items():
        if wanted is not None and wanted != found:
            raise ValueError(f"{path} has {name} {found}, not {wanted}; omit the {name}, or remove the file")
    return view
