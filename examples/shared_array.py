import multiprocessing

import numpy as np

import scifs

with scifs.local_cluster(2) as (node1, node2):  # two mountpoints; in a real cluster, /dsm on each machine
    a = scifs.array(node1 / "a.npy", (4, 1000), "float64")
    b = scifs.array(node2 / "a.npy")  # the same memory, on another node
    with multiprocessing.get_context("fork").Pool(2) as pool:
        pool.starmap(np.copyto, zip(b, [1, 2, 3, 4], strict=True))  # workers get the rows, not copies
    with scifs.Lock(node1 / "a.lock"):  # excludes every thread in the cluster
        a[0, 0] += 1
    print(b.sum())  # 10001.0
