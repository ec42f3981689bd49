"""A barrier with the interface of the threading module.

The file's page holds a `_State`, which the mutex protects, followed by one flag per party. A process sets a
flag when it first waits, and keeps that byte locked. It clears the flag when it drops the barrier or exits,
so a flag without a lock belongs to a process that has died.
"""

import contextlib
import operator
import os
import secrets
import struct
import time
import weakref
from collections.abc import Callable, Iterator
from dataclasses import astuple, dataclass, replace
from multiprocessing.util import Finalize
from pathlib import Path
from threading import BrokenBarrierError
from typing import Any

from ._file import PAGE, StrPath
from ._locks import EVERYONE, MUTEX, SyncFile
from ._native import Mapping

# Every process that has the barrier open holds a read lock on this byte.
_USERS = 1
_FLAGS = range(64, PAGE)
_LAYOUT = struct.Struct("=6Q?")
# How often the first waiter looks for dead parties, in seconds. Later ones look less often.
_CHECK_INTERVAL = 0.25


@dataclass
class _State:
    # The number of the current round, which is the futex word.
    round: int
    # The number of the first round. It differs after the page has been lost.
    first: int
    last_completed: int = 0
    last_failed: int = 0
    # Zero if unknown.
    parties: int = 0
    waiting: int = 0
    broken: bool = False

    @classmethod
    def new(cls, **fields: Any) -> _State:
        first = secrets.randbits(62) + 1
        return cls(first, first, **fields)

    @classmethod
    def unpack(cls, page: bytes) -> _State:
        return cls(*_LAYOUT.unpack_from(page))

    def pack(self) -> bytes:
        return _LAYOUT.pack(*astuple(self))

    def has_completed(self, arrival: _State) -> bool:
        """Return whether the round that a party arrived in, and which is over, is known to have succeeded."""
        return self.first == arrival.first and (
            self.last_completed == arrival.round or self.last_failed < arrival.round
        )


class _BarrierFile(SyncFile):
    # These hold process IDs, because a forked child inherits no locks.
    user = 0
    party = 0
    flag = 0

    def _page(self) -> bytes:
        return self.read_page(lambda: _State.new(broken=True).pack())

    @contextlib.contextmanager
    def locked(self, parties: int) -> Iterator[_State]:
        self.mapping.lock(MUTEX, True, None)
        try:
            if self.user != os.getpid():
                if not self.is_locked(_USERS):
                    os.pwrite(self.descriptor, _State.new(parties=parties).pack().ljust(PAGE, b"\0"), 0)
                self.mapping.lock(_USERS, False, None)
                self.user = os.getpid()
                weakref.finalize(self, _stop_using, self.mapping).atexit = False
            yield _State.unpack(self._page())
        finally:
            self.mapping.unlock(MUTEX, True)

    def store(self, state: _State) -> None:
        os.pwrite(self.descriptor, state.pack(), 0)

    def end_round(self, state: _State, *, completed: bool = False, broken: bool = False) -> None:
        if completed:
            state.last_completed = state.round
        elif state.waiting:
            state.last_failed = state.round
        state.round, state.waiting, state.broken = state.round + 1, 0, broken
        self.store(state)
        self.mapping.notify(EVERYONE)

    def join(self) -> None:
        """Make this process a party, whose death breaks the barrier."""
        page = self._page()
        if self.party != os.getpid():
            self.flag = next(
                (flag for flag in _FLAGS if not page[flag] and self.mapping.lock(flag, True, 0)), 0
            )
            if not self.flag:
                raise RuntimeError(f"at most {len(_FLAGS)} processes can use the barrier {self.path}")
            self.party = os.getpid()
            # Unlike weakref.finalize, this also runs when a child of multiprocessing exits.
            Finalize(self, _leave, (os.dup(self.descriptor), self.mapping, self.flag), exitpriority=0)
        if not page[self.flag]:
            os.pwrite(self.descriptor, b"\1", self.flag)

    def remove_dead_parties(self) -> bool:
        """Clear the flags of dead processes, and return whether there were any."""
        page = self._page()
        # A process that leaves clears its flag before it unlocks, so read the flag again.
        dead = [flag for flag in _FLAGS if page[flag] and not self.is_locked(flag) and self._page()[flag]]
        for flag in dead:
            os.pwrite(self.descriptor, b"\0", flag)
        return bool(dead)


def _stop_using(mapping: Mapping) -> None:
    # Closing the file would unlock it only in the background.
    with contextlib.suppress(OSError):
        mapping.unlock(_USERS, False)


def _leave(descriptor: int, mapping: Mapping, flag: int) -> None:
    """Clear this process's flag. The reference to `mapping` keeps the flag locked until then."""
    with contextlib.suppress(OSError), open(descriptor, "wb", buffering=0):
        os.pwrite(descriptor, b"\0", flag)


class Barrier:
    """A threading.Barrier for all processes in the cluster that use the same path.

    It also breaks if a process that has waited at it is killed, or if that process's node fails. It starts
    afresh when it is opened while no other process has it open.
    """

    def __init__(
        self,
        path: StrPath,
        parties: int,
        action: Callable[[], object] | None = None,
        timeout: float | None = None,
    ) -> None:
        if operator.index(parties) < 1:
            raise ValueError("parties must be >= 1")
        self.__setstate__((_BarrierFile.open_as("barrier", path), parties, action, timeout))

    def __getstate__(self) -> tuple[Any, ...]:
        return self._file, self._parties, self._action, self._timeout

    def __setstate__(
        self, state: tuple[_BarrierFile, int, Callable[[], object] | None, float | None]
    ) -> None:
        self._file, self._parties, self._action, self._timeout = state
        with self._locked():
            pass

    @contextlib.contextmanager
    def _locked(self) -> Iterator[_State]:
        with self._file.locked(self._parties) as state:
            if state.parties not in (0, self._parties):
                raise ValueError(f"{self.path} is open with {state.parties} parties, not {self._parties}")
            state.parties = self._parties
            yield state

    def _peek(self) -> _State:
        """Return the state. A read within one page is atomic, so this needs the mutex only for a repair."""
        try:
            return _State.unpack(os.pread(self._file.descriptor, PAGE, 0))
        except OSError:
            with self._locked() as state:
                return state

    @property
    def path(self) -> Path:
        return self._file.path

    @property
    def parties(self) -> int:
        """The number of threads that must wait."""
        return self._parties

    @property
    def n_waiting(self) -> int:
        """The number of threads in the cluster that are waiting."""
        return self._peek().waiting

    @property
    def broken(self) -> bool:
        return self._peek().broken

    def wait(self, timeout: float | None = None) -> int:
        """Block until all parties have arrived, and return the order of arrival, from 0.

        The last to arrive first calls its `action`. A timeout or an exception, such as KeyboardInterrupt,
        breaks the barrier. All waiters then raise BrokenBarrierError, until `reset` is called.
        """
        timeout = self._timeout if timeout is None else timeout
        deadline = float("inf") if timeout is None else time.monotonic() + timeout
        arrival = None
        try:
            with self._locked() as state:
                if state.broken:
                    raise self._broken_error()
                self._file.join()
                arrival, index = state, state.waiting
                state.waiting += 1
                if state.waiting < self._parties:
                    self._file.store(state)
                else:
                    if self._action:
                        self._action()
                    self._file.end_round(replace(state), completed=True)
                    return index
            state = self._await_end(arrival, deadline, _CHECK_INTERVAL * (index + 1))
        except BaseException:
            if arrival:
                with contextlib.suppress(OSError), self._locked() as state:
                    if state.round == arrival.round:
                        self._file.end_round(state, broken=True)
            raise
        if not state.has_completed(arrival):
            raise self._broken_error()
        return index

    def _await_end(self, arrival: _State, deadline: float, interval: float) -> _State:
        while True:
            if self._file.wait(arrival.round, min(interval, deadline - time.monotonic())):
                state = self._peek()
                if state.round != arrival.round:
                    return state
            with self._locked() as state:
                # The negation also ends a wait whose timeout is NaN.
                if state.round == arrival.round and (
                    not time.monotonic() < deadline or self._file.remove_dead_parties()
                ):
                    self._file.end_round(state, broken=True)
                if state.round != arrival.round:
                    return state

    def _broken_error(self) -> BrokenBarrierError:
        return BrokenBarrierError(f"{self.path}: a party has died, timed out, or called abort or reset")

    def abort(self) -> None:
        """Break the barrier."""
        with self._locked() as state:
            self._file.end_round(state, broken=True)

    def reset(self) -> None:
        """Return the barrier to its initial state. Threads that are waiting raise BrokenBarrierError."""
        with self._locked() as state:
            self._file.remove_dead_parties()
            self._file.end_round(state)

    def __repr__(self) -> str:
        return f"scifs.Barrier({str(self.path)!r}, {self._parties})"
