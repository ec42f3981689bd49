"""Creates, maps and pickles the files behind arrays and synchronization objects."""

import contextlib
import errno
import os
import pickle
import stat
import time
import uuid
import weakref
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Any, cast

from . import _node
from ._native import Mapping

StrPath = str | os.PathLike[str]

PAGE = 4096
# Holds the kind of object and a random ID. Unlike the file's pages, it survives the loss of a node.
_TAG = "user.python.object"
# The seconds that a Ray task waits for its host to mount.
_MOUNT_TIMEOUT = 30

# Each file is mapped once per process, however often it is opened or unpickled.
_mapped: weakref.WeakValueDictionary[tuple[object, ...], File] = weakref.WeakValueDictionary()


def _attribute(file: int | Path, name: str) -> str | None:
    try:
        return os.getxattr(file, name).decode()
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.EOPNOTSUPP):
            return None
        raise


def _require_mount(descriptor: int, path: Path) -> None:
    with naming(path):
        is_ours = stat.S_ISREG(os.fstat(descriptor).st_mode) and _attribute(descriptor, "user.scifs.address")
    if not is_ours:
        advice = "list the mounts with findmnt -t fuse.scifs, or start some with scifs.local_cluster"
        raise OSError(errno.ENODEV, f"not a file on a SciFS mount; {advice}", str(path))


def resolve(path: StrPath) -> Path:
    # Strict mode stops at the first error. Without a quorum, each takes several failure timeouts.
    with contextlib.suppress(FileNotFoundError):
        return Path(os.path.realpath(path, strict=True))
    return Path(os.path.realpath(path))


@contextlib.contextmanager
def naming(path: Path) -> Iterator[None]:
    """Make errors name `path` instead of a descriptor or a temporary file."""
    try:
        yield
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None


@contextlib.contextmanager
def creating(path: Path, kind: str, **attributes: str | None) -> Iterator[int]:
    """Yield the descriptor of a new file, and then give it the name `path` unless another file has it.

    Other processes thus never see an incomplete file, and an existing one is never replaced.
    """
    unique = uuid.uuid4().hex
    temporary = path.with_name(f".scifs-new-{unique}")
    with naming(path):
        descriptor = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o666)
    try:
        _require_mount(descriptor, path)
        os.setxattr(descriptor, _TAG, f"{kind} {unique}".encode())
        for name, value in attributes.items():
            if value is not None:
                os.setxattr(descriptor, f"user.scifs.{name}", value.encode())
        yield descriptor
        with contextlib.suppress(FileExistsError):
            os.link(temporary, path)
    finally:
        os.close(descriptor)
        os.unlink(temporary)


class File:
    """An open and mapped file, which pickles by reference. It is unmapped with its last reference."""

    def __init__(self, path: Path, descriptor: int, writable: bool, identity: tuple[int, str | None]) -> None:
        self.path, self.writable, self.identity = path, writable, identity
        # The path may name another file by now.
        self.mapping = Mapping(f"/proc/self/fd/{descriptor}", writable)
        self.descriptor = os.dup(descriptor)
        weakref.finalize(self, _close, self.descriptor).atexit = False

    @classmethod
    def open[F: File](cls: type[F], path: Path, writable: bool = True) -> F:
        # Without O_NONBLOCK, opening a FIFO would block.
        descriptor = os.open(path, (os.O_RDWR if writable else os.O_RDONLY) | os.O_NONBLOCK)
        try:
            _require_mount(descriptor, path)
            status = os.fstat(descriptor)
            if status.st_size == 0:
                raise ValueError(f"{path} is an empty file; remove it, or choose another path")
            identity = (status.st_ino, _attribute(descriptor, _TAG))
            key = (cls, path, writable, identity, status.st_dev, status.st_size)
            file = _mapped.get(key)
            if file is None or not file._is_usable():
                new = cls(path, descriptor, writable, identity)
                if file is not None:
                    _mapped.pop(key, None)
                file = _mapped.setdefault(key, new)
            return cast(F, file)
        finally:
            _close(descriptor)

    def _is_usable(self) -> bool:
        """Return false if the daemon has exited, or has fenced this descriptor after a failure."""
        try:
            os.pread(self.descriptor, 1, self.mapping.length)
        except OSError:
            return False
        return True

    @property
    def kind(self) -> str | None:
        tag = self.identity[1]
        return tag and tag.split()[0]

    @cached_property
    def _mountpoint(self) -> Path:
        return next(parent for parent in self.path.parents if os.path.ismount(parent))

    def __reduce__(self) -> tuple[Any, ...]:
        # Report this to the sender. An error in the receiver would make a multiprocessing.Pool hang.
        if not (self.path.exists() and self.path.stat().st_ino == self.identity[0]):
            os.fstat(self.descriptor)
            raise pickle.PicklingError(f"{self.path} has been removed, renamed or replaced; open it again")
        name = self.path.relative_to(self._mountpoint)
        return _reopen, (type(self), str(self._mountpoint), str(name), self.writable, self.identity)


def _close(descriptor: int) -> None:
    # This fails, but still frees the descriptor, if the daemon has exited.
    with contextlib.suppress(OSError):
        os.close(descriptor)


def _wait_for_mount(mountpoint: Path) -> None:
    """Give `on_ray` time to mount. Ray sends tasks to a new node before the driver has heard of it."""
    deadline = time.monotonic() + _MOUNT_TIMEOUT
    while not _node.is_mounted(mountpoint) and time.monotonic() < deadline:
        time.sleep(_node.POLL_SECONDS)


def _reopen[F: File](
    cls: type[F], mountpoint: str, name: str, writable: bool, identity: tuple[int, str | None]
) -> F:
    """Open a pickled file through the mount that SCIFS_MOUNT names, or else under its original path."""
    # Ray sets this variable in its workers.
    if "RAY_RAYLET_PID" in os.environ and "SCIFS_MOUNT" not in os.environ:
        _wait_for_mount(Path(mountpoint))
    for root in filter(None, (os.environ.get("SCIFS_MOUNT"), mountpoint)):
        path = resolve(Path(root, name))
        with contextlib.suppress(FileNotFoundError):
            if (path.stat().st_ino, _attribute(path, _TAG)) == identity:
                file = cls.open(path, writable)
                if file.identity == identity:
                    return file
    advice = "if its cluster is mounted elsewhere on this machine, set SCIFS_MOUNT to the mountpoint"
    message = f"has been removed or replaced since it was pickled; {advice}"
    # The workers of a multiprocessing.Pool would exit silently after an OSError.
    raise pickle.UnpicklingError(f"{Path(mountpoint, name)} {message}")
