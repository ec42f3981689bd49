"""Locks and condition variables, with the interfaces of the threading module.

A lock is a record lock on its file, which the cluster releases if the holder dies. Other state is in the
file's only page. It is accessed with system calls, which fail with EIO instead of SIGBUS if that is lost.
"""

import errno
import fcntl
import os
import struct
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from ._file import PAGE, File, StrPath, creating, resolve

EVERYONE = 2**32 - 1
# The byte whose record lock is the mutex.
MUTEX = 0


class SyncFile(File):
    """The file of a synchronization object. Its first 8 bytes are a futex word."""

    @classmethod
    def open_as[S: SyncFile](cls: type[S], kind: str, path: StrPath) -> S:
        path = resolve(path)
        if not path.exists():
            # The failure of a node would fence a replicated file's descriptors on all other nodes.
            with creating(path, kind, consistency="strict", replicas="1") as descriptor:
                os.ftruncate(descriptor, PAGE)
        file = cls.open(path)
        if file.kind != kind:
            raise ValueError(f"{path} exists and is not a {kind}; choose another path")
        return file

    def read_page(self, replacement: Callable[[], bytes]) -> bytes:
        """Return the page. If it was lost with a node, first overwrite it, which makes it usable again."""
        try:
            return os.pread(self.descriptor, PAGE, 0)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        page = replacement().ljust(PAGE, b"\0")
        os.pwrite(self.descriptor, page, 0)
        return page

    def is_locked(self, offset: int) -> bool:
        """Return whether any process has locked a byte, without disturbing those that try to."""
        flock = struct.Struct("hhqqi4x")
        reply = fcntl.fcntl(self.descriptor, fcntl.F_OFD_GETLK, flock.pack(fcntl.F_WRLCK, 0, offset, 1, 0))
        return bool(flock.unpack(reply)[0] != fcntl.F_UNLCK)

    def wait(self, word: int, timeout: float | None) -> bool:
        """Sleep while the futex word equals `word`. Return false after a timeout. Wakeups can be spurious."""
        try:
            return self.mapping.wait(word, timeout)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            # The page may have been lost. The caller's next call reports any other failure.
            return True


class _LockFile(SyncFile):
    # The process and thread that hold the mutex and how often.
    owner: tuple[int, int] | None = None
    depth = 0


def _me() -> tuple[int, int]:
    return os.getpid(), threading.get_ident()


class Lock:
    """A threading.Lock for all processes in the cluster that use the same path.

    Waiters are served in order. The lock is released if the process or node that holds it dies, and any
    thread of that process may release it.
    """

    def __init__(self, path: StrPath) -> None:
        self._file = _LockFile.open_as("lock", path)

    @property
    def path(self) -> Path:
        return self._file.path

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Take the lock. Return false if it is held and `blocking` is false, or after `timeout` seconds."""
        if timeout != -1:
            if not blocking:
                raise ValueError("can't specify a timeout for a non-blocking call")
            if not timeout >= 0:
                raise ValueError("the timeout must be -1 or a non-negative number")
            if timeout > threading.TIMEOUT_MAX:
                raise OverflowError("the timeout is too large")
        return self._acquire(0 if not blocking else None if timeout == -1 else timeout)

    def _acquire(self, timeout: float | None) -> bool:
        if not self._file.mapping.lock(MUTEX, True, timeout):
            return False
        self._file.owner, self._file.depth = _me(), 1
        return True

    def release(self) -> None:
        """Release the lock. Raises RuntimeError if this process does not hold it."""
        self._file.owner = None
        if not self._file.mapping.unlock(MUTEX, True):
            raise RuntimeError(f"cannot release {self.path}, which this process has not acquired")

    def locked(self) -> bool:
        """Return whether any process holds the lock."""
        return self._file.is_locked(MUTEX)

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def __repr__(self) -> str:
        return f"scifs.{type(self).__name__}({str(self.path)!r})"

    def _is_owned(self) -> bool:
        return self._file.owner is not None and self._file.owner[0] == os.getpid()


class RLock(Lock):
    """A Lock that its thread may acquire again, and that only this thread may release."""

    def _acquire(self, timeout: float | None) -> bool:
        if not self._is_owned():
            return super()._acquire(timeout)
        self._file.depth += 1
        return True

    def release(self) -> None:
        if not self._is_owned():
            raise RuntimeError(f"cannot release {self.path}, which this thread has not acquired")
        self._file.depth -= 1
        if self._file.depth == 0:
            super().release()

    def _is_owned(self) -> bool:
        return self._file.owner == _me()


class Condition:
    """A threading.Condition for all processes in the cluster that use the same path.

    Its lock is `RLock(path)` unless another is given. `wait` can return without a notification, so call it
    in a loop or use `wait_for`.
    """

    def __init__(self, path: StrPath, lock: Lock | None = None) -> None:
        if not isinstance(lock, Lock | None):
            raise TypeError(f"the lock must be a scifs.Lock or scifs.RLock, not {type(lock).__name__}")
        self._file = _LockFile.open_as("lock", path)
        self._lock = lock or RLock(path)

    @property
    def path(self) -> Path:
        return self._file.path

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        return self._lock.acquire(blocking, timeout)

    def release(self) -> None:
        self._lock.release()

    def locked(self) -> bool:
        return self._lock.locked()

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        # An exception can leave `wait` without the lock.
        if error is None or self._lock._file.owner == _me():
            self.release()

    def __repr__(self) -> str:
        return f"scifs.Condition({str(self.path)!r}, {self._lock!r})"

    def _require_lock(self, operation: str) -> None:
        if not self._lock._is_owned():
            raise RuntimeError(f"cannot {operation} on un-acquired lock")

    def wait(self, timeout: float | None = None) -> bool:
        """Release the lock, sleep until notified, and acquire it again. Return false after a timeout."""
        self._require_lock("wait")
        word = int.from_bytes(self._file.read_page(lambda: os.urandom(8))[:8], sys.byteorder)
        depth = self._lock._file.depth
        Lock.release(self._lock)
        try:
            return self._file.wait(word, timeout)
        finally:
            self._lock.acquire()
            self._lock._file.depth = depth

    def wait_for[T](self, predicate: Callable[[], T], timeout: float | None = None) -> T:
        """Wait until `predicate` is true or the timeout expires, and return its last result."""
        start = time.monotonic()
        while not (result := predicate()):
            left = None if timeout is None else start + timeout - time.monotonic()
            # The negation also ends a wait whose timeout is NaN.
            if left is not None and not left > 0:
                break
            self.wait(left)
        return result

    def notify(self, n: int = 1) -> None:
        """Wake `n` waiters, or all if there are fewer."""
        self._require_lock("notify")
        if n > 0:
            # Writing the whole page succeeds even if it was lost.
            os.pwrite(self._file.descriptor, os.urandom(8).ljust(PAGE, b"\0"), 0)
            self._file.mapping.notify(min(n, EVERYONE))

    def notify_all(self) -> None:
        self.notify(EVERYONE)
