"""The adapter for Ray. Each Ray node gets an actor as its holder, which Ray kills when the driver dies."""

import importlib
import random
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from ._node import Plan

ray: Any = importlib.import_module("ray")
strategies: Any = importlib.import_module("ray.util.scheduling_strategies")


def _actor_class() -> Any:
    # A local class is pickled by value. If a host lacks this package, the call then fails and says so.
    class SciFSHolder:
        def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
            return function(*arguments)

    # The second thread can stop a node for which the first is waiting. Ray retries while an actor is
    # unreachable, and does not restart one that has died.
    return ray.remote(num_cpus=0, max_concurrency=2, max_task_retries=-1)(SciFSHolder)


class Ray:
    deaths: tuple[type[BaseException], ...] = (ray.exceptions.RayActorError,)

    def __init__(self) -> None:
        if not ray.is_initialized():
            raise RuntimeError("Ray is not connected; call ray.init before scifs.on_ray")
        self._class = _actor_class()
        self._job = ray.get_runtime_context().get_job_id()
        self._node_ids: dict[str, str] = {}
        self._actors: dict[str, Any] = {}

    def _is_connected(self) -> bool:
        # Most of Ray's functions would otherwise start a new Ray cluster.
        return bool(ray.is_initialized() and ray.get_runtime_context().get_job_id() == self._job)

    def open(self, plan: Plan) -> None:
        """Ray needs no preparation, because the driver owns the actors."""

    def holders(self) -> dict[str, str] | None:
        if not self._is_connected():
            return None
        addresses = {}
        # SciFS cannot outlive its first node in a cluster of two, and an autoscaler never removes the head.
        for node in sorted(ray.nodes(), key=lambda node: "node:__internal_head__" not in node["Resources"]):
            if node["Alive"]:
                name = f"the Ray node {node['NodeID'][:12]} at {node['NodeManagerAddress']}"
                self._node_ids[name], addresses[name] = node["NodeID"], node["NodeManagerAddress"]
        return addresses

    def call(self, holder: str, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
        if holder not in self._actors:
            strategy = strategies.NodeAffinitySchedulingStrategy(self._node_ids[holder], soft=False)
            self._actors[holder] = self._class.options(scheduling_strategy=strategy).remote()
        future: Future[Any] = self._actors[holder].call.remote(function, *arguments).future()
        return future

    def placement(self, holders: list[str]) -> dict[str, Any]:
        if not holders:
            return {}
        # A strategy names one Ray node, and a host can have several.
        node = self._node_ids[random.choice(holders)]
        return {"scheduling_strategy": strategies.NodeAffinitySchedulingStrategy(node, soft=True)}

    def announce(self, plan: Plan) -> None:
        """Ray has no hook for new nodes. Their tasks wait for the mount when they unpickle an array."""

    def close(self) -> None:
        if self._is_connected():
            for actor in self._actors.values():
                ray.kill(actor)
        self._actors.clear()
