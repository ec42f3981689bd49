"""Arrays in a shared heap, and transactions over them."""

import contextlib
import errno
import inspect
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn, SupportsIndex

import numpy as np
from numpy.typing import ArrayLike, DTypeLike, NDArray

from . import _native, _npy
from ._array import SharedArray, _Memory, _shape_of
from ._file import _TAG, File, StrPath, _attribute, creating, naming, resolve
from ._messages import _Span

_DEFAULT_SIZE = 1 << 30


@dataclass
class _Attachment:
    """This process's use of a heap. The native heap has a fixed address, so there can be only one."""

    file: File
    native: _native.Heap
    has_failed: bool = False

    @contextlib.contextmanager
    def noting_failure(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.has_failed |= error.errno == errno.EIO
            raise


class _Thread(threading.local):
    transaction: Transaction | None = None


_attachments: weakref.WeakValueDictionary[tuple[int, object], _Attachment] = weakref.WeakValueDictionary()
_attaching = threading.Lock()
_thread = _Thread()


def _reset_lock() -> None:
    global _attaching
    _attaching = threading.Lock()


os.register_at_fork(after_in_child=_reset_lock)


def _attach(path: Path, size: int) -> _Attachment:
    status = path.stat()
    # The tag identifies the file across the mounts of a local cluster.
    key = (status.st_ino, _attribute(path, _TAG) or status.st_dev)
    with _attaching:
        if attachment := _attachments.get(key):
            if not attachment.has_failed and attachment.file._is_usable():
                return attachment
            attachment.native.close()
        native = _native.Heap(str(path), size)
        attachment = _attachments[key] = _Attachment(File.open(path), native)
        return attachment


def _view(array: NDArray[Any], index: Any) -> SharedArray:
    """Apply an index without touching the elements."""
    if not isinstance(array, SharedArray) or array._file is None:
        raise TypeError("pass an array from Heap.array or a view of one, and any index as another argument")
    parts = index if isinstance(index, tuple) else (index,)
    for part in parts:
        is_basic = part is None or part is ... or isinstance(part, slice | int | np.integer)
        if not is_basic or isinstance(part, bool):
            raise TypeError(f"a transaction supports only integers and slices as indexes, not {part!r}")
    # With an ellipsis, even a single element is a view.
    view: Any = array[parts if any(part is ... for part in parts) else (*parts, ...)]
    assert isinstance(view, SharedArray)
    return view


class Transaction:
    """The access of a function to the heap, while `Heap.atomically` runs it."""

    def __init__(self, attachment: _Attachment, outer: Transaction | None) -> None:
        self._attachment, self._outer = attachment, outer
        self._actions: list[Callable[[], object]] = []

    def _require_running(self) -> Transaction:
        """Return the innermost transaction of this thread, which must be this one or nested in it."""
        innermost = running = _thread.transaction
        while running is not None and running is not self:
            running = running._outer
        if innermost is None or running is None:
            raise RuntimeError("the transaction has ended, or belongs to another thread")
        return innermost

    def _ranges(self, view: SharedArray) -> tuple[list[int], int]:
        """Return the offsets and the length of the byte ranges that hold the elements, in C order."""
        self._require_running()
        file = view._file
        if file is None or file.identity != self._attachment.file.identity:
            raise ValueError(f"the array is not in the heap {self._attachment.file.path}; use Heap.array")
        if view.nbytes == 0:
            return [], 0
        axes, length = list(zip(view.shape, view.strides, strict=True)), view.itemsize
        while axes and (axes[-1][0] == 1 or axes[-1][1] == length):
            length *= axes.pop()[0]
        starts = [view._offset(file)]
        for count, stride in axes:
            starts = [start + step * stride for start in starts for step in range(count)]
        return starts, length

    def _copy_of(self, view: SharedArray) -> NDArray[Any]:
        data = self._attachment.native.read(*self._ranges(view))
        return np.ndarray(view.shape, view.dtype, bytearray(data))

    def read(self, array: NDArray[Any], index: Any = ...) -> Any:
        """Return a copy of `array[index]`, or a scalar. The index consists of integers and slices."""
        copy = self._copy_of(_view(array, index))
        return copy[()] if copy.shape == () else copy

    def write(self, array: NDArray[Any], index: Any, values: ArrayLike) -> None:
        """Perform `array[index] = values` when the transaction commits. Later reads see it at once."""
        view = _view(array, index)
        if not view.flags.writeable:
            raise ValueError("the array is read-only")
        starts, length = self._ranges(view)
        # The gaps of a structured dtype may be other fields.
        buffer = self._copy_of(view) if view.dtype.names else np.empty(view.shape, view.dtype)
        buffer[...] = values
        if starts:
            # Unlike the array's own tobytes, this copies the gaps too.
            self._attachment.native.write(starts, length, buffer.reshape(-1).view(np.uint8).tobytes())

    def send(self, array: NDArray[Any], data: bytes = b"", *, one: bool = False) -> None:
        """Work like `scifs.send` after the commit. If the process dies first, the subscribers get a gap."""
        self._require_running()
        span = _Span.of(array)
        if span.file.identity != self._attachment.file.identity:
            raise ValueError(f"the array is not in the heap {self._attachment.file.path}; use Heap.array")
        self._attachment.native.send(span.offset, span.length, bytes(memoryview(data)), one)

    def retry(self) -> NoReturn:
        """Abandon this attempt, and run the function again once something that it has read has changed."""
        self._require_running()
        self._attachment.native.retry()
        raise AssertionError("the native call always raises an exception")

    def on_commit(self, action: Callable[..., object], /, *arguments: Any, **keywords: Any) -> None:
        """Call `action(*arguments, **keywords)` once after the commit, for example `print`."""
        self._require_running()._actions.append(lambda: action(*arguments, **keywords))


class Heap:
    """A file with named arrays that transactions can update. It is created if it is missing.

    `size` limits a new heap; memory is used only once it is touched. A heap pickles as a reference.
    """

    def __init__(self, path: StrPath, size: int = _DEFAULT_SIZE) -> None:
        path = resolve(path)
        if not path.exists():
            with creating(path, "heap"):
                pass
        self._attachment = _attach(path, size)

    @property
    def path(self) -> Path:
        return self._attachment.file.path

    def __repr__(self) -> str:
        return f"scifs.Heap({str(self.path)!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle, (self._attachment.file,)

    def array(
        self,
        name: str,
        shape: SupportsIndex | Iterable[SupportsIndex] | None = None,
        dtype: DTypeLike | None = None,
    ) -> SharedArray:
        """Return the array with this name. With a `shape`, first create it, filled with zeros, if necessary.

        Raises KeyError if there is no such array, and ValueError if it differs from an argument.
        """
        file, native = self._attachment.file, self._attachment.native
        element = np.empty((), dtype)
        _npy.check_dtype(element.dtype)
        lengths = None if shape is None else _shape_of(shape) + element.shape
        if not file._is_usable():
            raise OSError(errno.EIO, "the heap is unavailable after a failure; open it again", str(file.path))
        if lengths is not None and native.lookup(name) is None:
            text = _npy.encode(lengths, element.dtype, False)
            with self._attachment.noting_failure():
                native.create(name, text, _npy.Header(lengths, element.dtype, False, len(text)).file_size)
            if int(os.getxattr(file.descriptor, "user.scifs.replicas")) > 1:
                file.mapping.sync()
        start = native.lookup(name)
        if start is None:
            raise KeyError(f"{file.path} has no array {name!r}; pass a shape to create it")
        with naming(file.path):
            header = _npy.read(file, start)
        if lengths not in (None, header.shape) or (dtype is not None and element.dtype != header.dtype):
            raise ValueError(f"the array {name!r} has shape {header.shape} and dtype {header.dtype}")
        return _Memory(file, None).view(header.offset, header.shape, header.dtype)

    def atomically[T](self, function: Callable[..., T], /, *arguments: Any, durable: bool = False) -> T:
        """Call `function(transaction, *arguments)` as one atomic step, and return its result.

        An exception aborts the transaction. The function runs again after a conflict, so it must leave other
        effects to `Transaction.on_commit`. A nested call commits with the outermost one. With `durable`, the
        transaction is on the file's replicas when the call returns.

        Raises OSError with EIO after a rollback; open the heap and its arrays again then.
        """
        if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
            raise TypeError("a transaction cannot be suspended; pass a plain function")
        outer = _thread.transaction

        def attempt() -> tuple[T, Transaction]:
            transaction = _thread.transaction = Transaction(self._attachment, outer)
            try:
                return function(transaction, *arguments), transaction
            finally:
                _thread.transaction = outer

        with self._attachment.noting_failure():
            result, transaction = self._attachment.native.run(attempt, durable)
        if outer is not None:
            outer._actions += transaction._actions
        else:
            for action in transaction._actions:
                action()
        return result


def _unpickle(file: File) -> Heap:
    return Heap(file.path)
