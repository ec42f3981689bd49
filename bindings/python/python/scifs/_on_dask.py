"""The adapter for Dask. The holders are the workers, and the scheduler because it unpickles tasks too."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any

from distributed import Client, SchedulerPlugin, WorkerPlugin
from distributed.comm.addressing import get_address_host

from . import _node
from ._node import Plan

_SCHEDULER = "the Dask scheduler"
_WORKER = "the Dask worker "


class _Attach(WorkerPlugin):
    """Mounts before a new worker takes its first task. The driver reports a failure when it asks too."""

    def __init__(self, plan: Plan) -> None:
        self.plan, self.name = plan, f"scifs-{plan.job}-attach"

    async def setup(self, worker: Any) -> None:
        await asyncio.to_thread(_node.attach, self.plan, _WORKER + worker.address)


class _Release(WorkerPlugin):
    def __init__(self, plan: Plan) -> None:
        self.plan, self.name = plan, f"scifs-{plan.job}-release"

    def teardown(self, worker: Any) -> None:
        _node.release(self.plan, _WORKER + worker.address)


class _Owner(SchedulerPlugin):
    """Ends the cluster when its client disconnects, because the workers outlive the client."""

    def __init__(self, plan: Plan, client: str) -> None:
        self.plan, self.client, self.name = plan, client, f"scifs-{plan.job}"

    def remove_client(self, scheduler: Any, client: str) -> None:
        if client == self.client:
            scheduler.loop.add_callback(_remove_plugins, self.plan, scheduler)


async def _remove_plugins(plan: Plan, dask_scheduler: Any) -> None:
    _node.release(plan, _SCHEDULER)
    dask_scheduler.plugins.pop(f"scifs-{plan.job}", None)
    for name in _Attach(plan).name, _Release(plan).name:
        if name in dask_scheduler.worker_plugins:
            await dask_scheduler.unregister_worker_plugin(None, name)


async def _scifs_call(function: Callable[..., Any], *arguments: Any) -> Any:
    # Dask would run a plain function on the event loop, and so stop the heartbeats.
    return await asyncio.to_thread(function, *arguments)


class Dask:
    # The scheduler stops listing a worker that has died. Any other error of a call may be transient.
    deaths: tuple[type[BaseException], ...] = ()

    def __init__(self, client: Client) -> None:
        if client.asynchronous:
            raise ValueError("scifs.on_dask needs a synchronous client; create one without asynchronous=True")
        self._client: Any = client
        self._plan: Plan | None = None

    def open(self, plan: Plan) -> None:
        try:
            self._client.register_plugin(_Owner(plan, self._client.id))
            self._plan = plan
            self._client.register_plugin(_Release(plan))
        except ModuleNotFoundError as error:
            raise OSError(
                f"cannot start SciFS: {error}; install it on the scheduler and all workers"
            ) from None

    def holders(self) -> dict[str, str] | None:
        if self._client.status != "running":
            return None
        # Unlike scheduler_info, this lists all workers in every version of Dask.
        addresses = {_WORKER + address: address for address in self._client.nthreads()}
        # The first holder decides which network the nodes use, so the scheduler comes last.
        addresses[_SCHEDULER] = self._client.scheduler.address
        return {name: get_address_host(address) for name, address in addresses.items()}

    def call(self, holder: str, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
        async def on_scheduler() -> Any:
            return await self._client.run_on_scheduler(_scifs_call, function, *arguments)

        async def on_worker() -> Any:
            address = holder.removeprefix(_WORKER)
            return (await self._client.run(_scifs_call, function, *arguments, workers=[address]))[address]

        call: Coroutine[Any, Any, Any] = on_scheduler() if holder == _SCHEDULER else on_worker()
        return asyncio.run_coroutine_threadsafe(call, self._client.loop.asyncio_loop)

    def placement(self, holders: list[str]) -> dict[str, Any]:
        workers = [holder.removeprefix(_WORKER) for holder in holders if holder != _SCHEDULER]
        return {"workers": workers, "allow_other_workers": True} if workers else {}

    def announce(self, plan: Plan) -> None:
        self._client.register_plugin(_Attach(plan))

    def close(self) -> None:
        if self._plan and self._client.status == "running":
            self._client.run_on_scheduler(_remove_plugins, self._plan)
