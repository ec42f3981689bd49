"""Messages on shared arrays, and the nodes that hold them."""

import collections
import contextlib
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from . import _native
from ._array import SharedArray, _Pieces
from ._file import File
from ._readable import until_readable

# Each range costs a query to all nodes, so `where` samples a view that has more.
_SAMPLES_MAX = 16


@dataclass(frozen=True)
class _Span:
    """The bytes of a file from the lowest element of a view to the highest."""

    file: File
    offset: int
    length: int

    @classmethod
    def of(cls, array: NDArray[Any]) -> _Span:
        if not isinstance(array, SharedArray) or (file := array._file) is None:
            raise TypeError("pass a shared array or a view of one; for a single element, use a[i:i+1]")
        if array.nbytes == 0:
            raise ValueError("the array is empty")
        extents = [(count - 1) * stride for count, stride in zip(array.shape, array.strides, strict=True)]
        offset = array._offset(file) + sum(min(0, extent) for extent in extents)
        return cls(file, offset, sum(map(abs, extents)) + array.itemsize)


@dataclass(frozen=True)
class Message:
    """What a subscription receives. If `is_gap`, messages may be missing, so read the shared data again."""

    is_gap: bool
    data: bytes
    # The sender's node.
    node: int
    # The rows of the subscribed array that the sender's view overlaps. A gap has all rows.
    rows: slice


class Subscription:
    """Receives the messages for an array until it is closed. `scifs.subscribe` creates it.

    `for` and `async for` yield its messages, and `select` accepts it.
    """

    def __init__(self, array: NDArray[Any]) -> None:
        span = _Span.of(array)
        self._native: _native.Subscription | None
        self._native = _native.Subscription(span.file.mapping, span.offset, span.length)
        self._start = span.offset
        self._rows = len(array) if array.ndim else 1
        # Otherwise the rows are interleaved or reversed, and any range can touch all of them.
        is_ordered = self._rows > 1 and span.length <= self._rows * array.strides[0]
        self._row_bytes = array.strides[0] if is_ordered else None

    def _open(self) -> _native.Subscription:
        if self._native is None:
            raise ValueError("the subscription is closed")
        return self._native

    def receive(self, timeout: float | None = None) -> Message:
        """Return the next message or gap.

        Raises TimeoutError after `timeout` seconds, and OSError if this node has been expelled.
        """
        entry = self._open().receive(timeout)
        if entry is None:
            raise TimeoutError(f"no message within {timeout} s")
        data, node, offset, length = entry
        rows = slice(0, self._rows)
        if data is not None and self._row_bytes is not None:
            first = (offset - self._start) // self._row_bytes
            last = (offset + length - 1 - self._start) // self._row_bytes
            rows = slice(max(first, 0), min(last + 1, self._rows))
        return Message(data is None, data or b"", node, rows)

    def fileno(self) -> int:
        """Return a descriptor that is readable while `receive` would not block."""
        return self._open().fileno()

    def close(self) -> None:
        """End the subscription, as soon as no other thread is waiting in it."""
        self._native = None

    def __enter__(self) -> Subscription:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Subscription:
        return self

    def __next__(self) -> Message:
        return self.receive()

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> Message:
        # This keeps the descriptor open while the loop watches it.
        native = self._open()
        while True:
            with contextlib.suppress(TimeoutError):
                return self.receive(0)
            await until_readable(native.fileno())

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("a subscription cannot be sent to another process; subscribe there")


def subscribe(array: NDArray[Any]) -> Subscription:
    """Receive the messages that are sent from now on to any view that overlaps `array`.

    Raises OSError with ENOSPC if this node has too many subscriptions.
    """
    return Subscription(array)


def send(array: NDArray[Any], data: bytes = b"", *, one: bool = False) -> int:
    """Send up to 1024 bytes to all subscriptions that overlap `array`, or with `one` to one of them.

    The receivers see this node's earlier stores. Returns the number of subscriptions that now have the
    message or a gap in its place. Raises OSError with EMSGSIZE if it is too long, and EACCES without
    write access.
    """
    span = _Span.of(array)
    return span.file.mapping.send(span.offset, span.length, bytes(memoryview(data)), one)


def _holders(array: NDArray[Any]) -> list[int]:
    """Return the nodes that hold pages of a view, starting with the one that has the most."""
    file = _Span.of(array).file
    assert isinstance(array, SharedArray)
    pieces = _Pieces.of(array.shape, array.strides, array.itemsize)
    ranges = pieces.ranges(np.array([array._offset(file)]))
    pages: collections.Counter[int] = collections.Counter()
    for offset, length in ranges[:: -(-len(ranges) // _SAMPLES_MAX)]:
        pages.update(dict(file.mapping.holders(offset, length)))
    here = file.mapping.node()
    return sorted(pages, key=lambda node: (-pages[node], node != here, node))


def where(array: NDArray[Any]) -> int | None:
    """Return the ID of the node that holds most of an array or a view, or None if none holds any of it.

    Among equals, it prefers this node, whose ID `node_id` returns. No page moves.
    """
    return next(iter(_holders(array)), None)


def node_id(array: NDArray[Any]) -> int:
    """Return the ID of the node through which this process accesses an array."""
    return _Span.of(array).file.mapping.node()
