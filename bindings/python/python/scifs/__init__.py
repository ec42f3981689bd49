"""NumPy arrays, locks and barriers that processes on many machines share through a SciFS mount.

with scifs.local_cluster(2) as (n1, n2):
    a = scifs.array(n1 / "a.npy", (1000, 1000), "float64")
    a[3, 4] = 42
    assert scifs.array(n2 / "a.npy")[3, 4] == 42
"""

from threading import BrokenBarrierError

from . import _dask
from ._array import SharedArray, array
from ._barrier import Barrier
from ._cluster import Cluster, local_cluster
from ._heap import Heap, Transaction
from ._hosted import on_dask, on_ray
from ._job import checkpoint
from ._locks import Condition, Lock, RLock
from ._messages import Message, Subscription, node_id, send, subscribe, where
from ._native import __version__
from ._on_hosts import SshCluster, on_hosts
from ._watch import Event, Watch, watch

__all__ = [
    "Barrier",
    "BrokenBarrierError",
    "Cluster",
    "Condition",
    "Event",
    "Heap",
    "Lock",
    "Message",
    "RLock",
    "SharedArray",
    "SshCluster",
    "Subscription",
    "Transaction",
    "Watch",
    "__version__",
    "array",
    "checkpoint",
    "local_cluster",
    "node_id",
    "on_dask",
    "on_hosts",
    "on_ray",
    "send",
    "subscribe",
    "watch",
    "where",
]

_dask.install()
