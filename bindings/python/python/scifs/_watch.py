"""Changes to files and directories, from all nodes."""

import os
import select
import time
from pathlib import Path
from typing import NamedTuple

from . import _native
from ._readable import until_readable

# poll(2) takes its milliseconds as an int, so a longer wait needs several calls.
_POLL_SECONDS_MAX = 86_400


class Event(NamedTuple):
    """One change. `kind` is create, remove, rename, exchange, attrib, write or gap.

    After a gap, events are missing and the files must be listed again. `new_path` is the second path of a
    rename or an exchange.
    """

    revision: int
    kind: str
    path: Path
    new_path: Path | None
    inode: int
    is_directory: bool


class Watch:
    """The events of `scifs.watch`, for one reader. Iteration ends if the directory is removed."""

    def __init__(self, native: _native.Watch) -> None:
        self._native: _native.Watch | None = native
        self.revision = native.since
        """The revision of the last event that was read. Pass it as `since` to continue in another watch."""

    def read(self, timeout: float | None = None) -> Event | None:
        """Waits for the next event. Returns None after `timeout` seconds, or if the watch has ended."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while (native := self._native) is not None:
            if (taken := native.take()) is not None:
                fields, is_last = taken
                event = Event(*fields)
                self.revision = event.revision
                if is_last:
                    self.close()
                return event
            left = None if deadline is None else deadline - time.monotonic()
            if left is not None and left <= 0:
                break
            poller = select.poll()
            poller.register(native.fileno(), select.POLLIN)
            poller.poll(None if left is None else min(left, _POLL_SECONDS_MAX) * 1000)
        return None

    def fileno(self) -> int:
        """Returns a descriptor that is readable while there is an event."""
        if self._native is None:
            raise ValueError("the watch has ended")
        return self._native.fileno()

    def close(self) -> None:
        """Ends the watch. A reader that is waiting does not notice; cancel its task or give it a timeout."""
        self._native = None

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Event:
        if (event := self.read()) is None:
            raise StopIteration
        return event

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Event:
        # Most programs do not use asyncio, which is slow to import.
        import asyncio

        # A stream of events must not starve the other tasks.
        await asyncio.sleep(0)
        while (native := self._native) is not None:
            if (event := self.read(0)) is not None:
                return event
            await until_readable(native.fileno())
        raise StopAsyncIteration


def watch(path: str | os.PathLike[str], *, recursive: bool = False, since: int | None = None) -> Watch:
    """Reports the changes to a directory, or to the name of a file, from all nodes and in one order.

        for event in scifs.watch("/dsm/inbox"):  # or async for
            if event.kind == "write":
                process(event.path)

    With `since`, the watch begins with the changes after that revision, or raises OSError with errno ERANGE
    if it has expired. 0 stands for the oldest revision that has not.
    """
    return Watch(_native.Watch(os.fspath(path), recursive, since))
