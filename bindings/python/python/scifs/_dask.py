"""Makes Dask treat shared arrays as references. It would otherwise hash and copy them, like any ndarray."""

import importlib.util
import sys
import uuid
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

import numpy as np

from ._array import SharedArray


def _register_with_dask() -> None:
    normalize: Any = importlib.import_module("dask.base").normalize_token
    sizeof: Any = importlib.import_module("dask.sizeof").sizeof

    def token(array: SharedArray) -> object:
        # The contents can change at any time, so no two tasks on the array are interchangeable.
        return uuid.uuid4().hex if array.path else normalize(array.view(np.ndarray))

    def size(array: SharedArray) -> object:
        return sys.getsizeof(array) if array.path else sizeof(array.view(np.ndarray))

    normalize.register(SharedArray, token)
    sizeof.register(SharedArray, size)


def _register_with_distributed() -> None:
    protocol: Any = importlib.import_module("distributed.protocol.serialize")
    protocol.dask_serialize.register(SharedArray, protocol.pickle_dumps)
    protocol.dask_deserialize.register(SharedArray, protocol.pickle_loads)


class _ImportHook:
    """Calls a function after a package has been imported. Importing Dask here would take a second."""

    def __init__(self, name: str, callback: Callable[[], None]) -> None:
        self.name, self.callback, self.is_searching = name, callback, False

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if name != self.name or self.is_searching:
            return None
        self.is_searching = True
        try:
            spec = importlib.util.find_spec(name)
        finally:
            self.is_searching = False
        if spec and spec.loader:
            loader: Any = spec.loader
            execute = loader.exec_module

            def execute_and_call(module: ModuleType) -> None:
                execute(module)
                # Some loaders serve several modules.
                if module.__name__ == name:
                    self.callback()

            loader.exec_module = execute_and_call
        return spec


def install() -> None:
    for name, callback in ("dask", _register_with_dask), ("distributed", _register_with_distributed):
        if name in sys.modules:
            callback()
        else:
            sys.meta_path.insert(0, _ImportHook(name, callback))
