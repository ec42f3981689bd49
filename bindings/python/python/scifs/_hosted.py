"""Runs a SciFS cluster on the hosts of a framework such as Ray or Dask. This is the driver's part."""

from __future__ import annotations

import atexit
import contextlib
import dataclasses
import itertools
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from . import _command, _node
from ._cluster import Cluster, _warn
from ._file import StrPath
from ._messages import _holders
from ._node import Node, Plan

if TYPE_CHECKING:
    from distributed import Client
    from numpy.typing import NDArray

_DRIVER = "the driver"
# The options that are chosen for each node, and what to use instead.
_RESERVED = {
    "name": "nodes are named after their hosts",
    "listen": "nodes use the network of the workers, and port= selects the port",
    "join": "the cluster is private",
    "secret": "the secret is random",
    "state": "save the files with scifs checkpoint",
}
# The number of members through which a node may join.
_CONTACTS = 3
_MONITOR_SECONDS = 1
# Dask logs every call on a worker, so the monitor asks for the daemons' health in few of its rounds.
_ROUNDS_PER_HEALTH_CHECK = 10
# The extra time for a host to report its own timeout, which says more than the driver's.
_GRACE_SECONDS = 5


class Framework(Protocol):
    """Calls functions in *holders*: the framework's long-lived processes, at least one on each host."""

    # The exceptions of a call which mean that its holder has died.
    deaths: tuple[type[BaseException], ...]

    def open(self, plan: Plan) -> None:
        """Make sure that the holders release their nodes if the driver dies."""

    def holders(self) -> dict[str, str] | None:
        """Return the name and IP address of each holder, or None if the driver has disconnected."""

    def call(self, holder: str, function: Callable[..., Any], *arguments: Any) -> Future[Any]: ...

    def placement(self, holders: list[str]) -> dict[str, Any]:
        """Return the options that make a task prefer these holders, or none if they cannot run tasks."""

    def announce(self, plan: Plan) -> None:
        """Let holders that start from now on attach by themselves, if the framework can."""

    def close(self) -> None: ...


class _HostedCluster(Cluster):
    """The cluster that `on_ray` and `on_dask` return."""

    def __init__(self, framework: Framework, plan: Plan, mount_driver: bool) -> None:
        self._framework, self._plan = framework, plan
        self._owner = os.getpid()
        # Protects the following fields, which the monitor thread changes too.
        self._lock = threading.Lock()
        self._asked: set[str] = set()
        self._held: dict[str, Node] = {}
        self._failures: list[str] = []
        self._is_stopped = False
        self._stopping = threading.Event()
        self._monitor = threading.Thread(target=self._watch, name="scifs-monitor", daemon=True)
        try:
            self._start(mount_driver)
        except BaseException:
            for problem in self._tear_down():
                _warn(problem)
            raise
        self._monitor.start()
        # The monitor must not use a framework that is shutting down. The nodes end with the driver anyway.
        atexit.register(self._stop_monitor)

    @property
    def mountpoint(self) -> Path:
        """The directory of the shared files, which is the same on every host."""
        return self._plan.mountpoint

    @property
    def nodes(self) -> dict[str, str]:
        return {node.name: node.address for node in self._held.copy().values()}

    def near(self, array: NDArray[Any]) -> dict[str, Any]:
        held = self._held.copy()
        held.pop(_DRIVER, None)
        for wanted in _holders(array):
            holders = [holder for holder, node in held.items() if node.id == wanted]
            if options := self._framework.placement(holders):
                return options
        return {}

    def check(self) -> None:
        """Mount on the hosts that have joined, and raise OSError if a node has failed at any time."""
        with self._lock:
            if not self._is_stopped:
                self._refresh(check_health=True)
            if self._failures:
                raise OSError("\n".join(self._failures))
            if self._is_stopped:
                raise OSError("the cluster has been stopped, or its driver has disconnected")

    def _start(self, mount_driver: bool) -> None:
        self._framework.open(self._plan)
        holders = self._framework.holders()
        if not holders:
            raise OSError("cannot start SciFS: the driver is not connected to any worker")
        first, *others = holders
        for group in [first], others, [_DRIVER] if mount_driver else []:
            for holder, error in self._attach(group, holders[first]):
                raise OSError(f"cannot start SciFS on {holder}: {error}") from None
        self._framework.announce(self._joining_plan())

    def _joining_plan(self) -> Plan:
        addresses = list(dict.fromkeys(node.address for node in self._held.values()))
        return dataclasses.replace(self._plan, join=tuple(addresses[:_CONTACTS]))

    def _attach(self, holders: list[str], ip: str = "") -> Iterator[tuple[str, str]]:
        """Make holders hold the nodes of their hosts, and yield those that fail with the reason."""
        self._asked.update(holders)
        for holder, result in self._call_all(holders, _node.attach, self._joining_plan(), ip):
            if isinstance(result, Node):
                self._held[holder] = result
            else:
                yield holder, _describe(result)

    def _call_all(
        self, holders: Iterable[str], function: Callable[..., Any], plan: Plan, *arguments: Any
    ) -> Iterator[tuple[str, Any]]:
        """Call a function in all holders at once, and yield each result or exception when it arrives."""
        pending: dict[Future[Any], str] = {}
        for holder in holders:
            call = _call_here if holder == _DRIVER else self._framework.call
            pending[call(holder, function, plan, holder, *arguments)] = holder
        deadline = time.monotonic() + plan.timeout + _GRACE_SECONDS
        while pending and time.monotonic() < deadline:
            if self._stopping.is_set() and threading.current_thread() is self._monitor:
                return
            for future in wait(pending, _MONITOR_SECONDS, FIRST_COMPLETED).done:
                yield pending.pop(future), future.exception() or future.result()
        for holder in pending.values():
            yield holder, TimeoutError(f"no answer within {plan.timeout:g} s; raise timeout= if it is busy")

    def _watch(self) -> None:
        for number in itertools.count(1):
            if self._stopping.wait(_MONITOR_SECONDS):
                return
            with self._lock:
                if self._is_stopped:
                    return
                try:
                    self._refresh(check_health=number % _ROUNDS_PER_HEALTH_CHECK == 0)
                except Exception as error:
                    _warn(f"cannot look for new and failed hosts, and will try again: {error}")

    def _refresh(self, *, check_health: bool, attach: bool = True) -> None:
        holders = self._framework.holders()
        if holders is None:
            # The holders release their nodes by themselves.
            self._tear_down()
            return
        # New holders come first, because they may have taken over the node of one that has gone.
        if attach and self._held:
            for holder, error in self._attach([holder for holder in holders if holder not in self._asked]):
                _warn(f"{holder} has joined but has no mount, so tasks that use SciFS fail there: {error}")
        for holder in [holder for holder in self._held if holder not in holders and holder != _DRIVER]:
            self._drop(holder, f"{holder} has died or left")
        unchecked = set(self._held.values()) if check_health else set()
        while unchecked:
            # One holder speaks for each node. If it turns out to be dead, the next one is asked.
            speakers = {node: holder for holder, node in self._held.items() if node in unchecked}
            unchecked = set()
            for holder, result in self._call_all(speakers.values(), _node.failure, self._plan):
                if isinstance(result, (str, *self._framework.deaths)):
                    unchecked.add(self._held[holder])
                    self._drop(holder, result if isinstance(result, str) else f"{holder} has died")

    def _drop(self, holder: str, reason: str) -> None:
        node = self._held.pop(holder)
        if node not in self._held.values():
            consequence = "the pages that only it held are lost"
            self._failures.append(f"the SciFS node {node} has failed, and {consequence}, because {reason}")
            _warn(self._failures[-1])

    def _stop_monitor(self) -> None:
        self._stopping.set()
        self._monitor.join()

    def _stop(self) -> list[str]:
        if os.getpid() != self._owner or self._stopping.is_set():
            return []
        atexit.unregister(self._stop_monitor)
        try:
            self._stop_monitor()
            with self._lock:
                if not self._is_stopped:
                    self._refresh(check_health=True, attach=False)
        finally:
            with self._lock:
                problems = self._tear_down()
        return self._failures + problems

    def _tear_down(self) -> list[str]:
        """Stop all nodes, and return what went wrong."""
        if self._is_stopped:
            return []
        self._is_stopped = True
        self._held.clear()
        problems = []
        with contextlib.ExitStack() as stack:
            stack.callback(_node.release, self._plan, _DRIVER)
            stack.callback(self._framework.close)
            living = [*(self._framework.holders() or []), _DRIVER]
            for holder, error in self._call_all(living, _node.stop, self._plan):
                # Those that have died or never attached hold nothing.
                if error and holder in self._asked and not isinstance(error, self._framework.deaths):
                    problems.append(f"cannot stop SciFS on {holder}: {_describe(error)}")
        return problems


def _call_here(holder: str, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
    future: Future[Any] = Future()
    try:
        future.set_result(function(*arguments))
    except OSError as error:
        future.set_exception(error)
    return future


def _describe(error: BaseException) -> str:
    # Ray wraps the exception, and includes a traceback in the message.
    text = str(getattr(error, "cause", None) or error)
    if "No module named 'scifs'" in text:
        return "the scifs package is missing; install it on every host"
    return text


def _plan(mountpoint: StrPath | None, port: int, timeout: float, options: Mapping[str, object]) -> Plan:
    for name in options.keys() & _RESERVED.keys():
        raise ValueError(f"the option {name}= cannot be given; {_RESERVED[name]}")
    return Plan(
        job=secrets.token_hex(6),
        secret=secrets.token_bytes(32),
        custom_mountpoint=None if mountpoint is None else Path(os.path.abspath(mountpoint)),
        options=_command.format_options(options),
        port=port,
        timeout=timeout,
    )


def on_ray(
    *,
    memory: int | str = "1G",
    mountpoint: StrPath | None = None,
    port: int = 0,
    mount_driver: bool = True,
    timeout: float = 120,
    **options: object,
) -> Cluster:
    """Start SciFS on every host of the Ray cluster that `ray.init` has connected to, also on later ones.

    `memory` is the limit of each host, and further keyword arguments are mount options. The `mountpoint` is
    a new directory in /tmp by default, and the `port` any free one. Pass `mount_driver=False` if the hosts
    cannot connect to the driver's machine. `timeout` limits each wait for a host, in seconds.

    Raises OSError, and leaves nothing running, if a host cannot mount.
    """
    from ._on_ray import Ray

    plan = _plan(mountpoint, port, timeout, {"memory": memory, **options})
    return _HostedCluster(Ray(), plan, mount_driver)


def on_dask(
    client: Client,
    *,
    memory: int | str = "1G",
    mountpoint: StrPath | None = None,
    port: int = 0,
    mount_driver: bool = True,
    timeout: float = 120,
    **options: object,
) -> Cluster:
    """Start SciFS on the hosts of a Dask cluster's workers and scheduler, also on those of later workers.

    The other arguments and the errors are those of `on_ray`.
    """
    from ._on_dask import Dask

    plan = _plan(mountpoint, port, timeout, {"memory": memory, **options})
    return _HostedCluster(Dask(client), plan, mount_driver)
