import numpy as np

import scifs

with scifs.local_cluster(2) as nodes:
    np.arange(200_000.0).tofile(nodes[0] / "input")
    for rank, node in enumerate(nodes):  # in a real cluster, each machine does this at the same time
        a = scifs.array(node / "a.npy", (2, 100_000), "float64")
        # fromfile reads into private memory, and the assignment copies that. Do not use readinto(a[rank]).
        a[rank] = np.fromfile(node / "input", a.dtype, count=a[rank].size, offset=rank * a[rank].nbytes)
    print(a.sum())
