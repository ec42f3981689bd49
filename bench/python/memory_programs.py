"""The Python programs of `cargo xtask bench memory`.

Usage: memory_programs.py NAME MIB. A program's data takes about that much memory at its peak. Each imports
only the packages that it needs, because they count towards the peak.
"""

import sys
import zlib
from collections.abc import Callable


def kmeans(mib: int) -> None:
    """Makes five passes over points of 32 dimensions."""
    import numpy as np
    from sklearn.cluster import KMeans

    points = np.random.default_rng(1).random((3500 * mib, 32))
    model = KMeans(100, init=points[:100].copy(), n_init=1, max_iter=5, tol=0, copy_x=False).fit(points)
    print(zlib.crc32(model.labels_), f"{model.inertia_:.6e}")


def pandas(mib: int) -> None:
    """Joins sales with their customers, and then groups, filters and sorts them."""
    import numpy as np
    import pandas as pd

    random = np.random.default_rng(1)
    rows, customers = 12_500 * mib, 500 * mib
    regions = {"customer": random.permutation(customers), "region": random.integers(0, 50, customers)}
    sales = pd.DataFrame(
        {
            "customer": random.integers(0, customers, rows),
            "day": np.arange(rows) * 365 // rows,
            "item": random.integers(0, 1000, rows),
            "count": random.integers(1, 10, rows),
            "cents": random.integers(1, 9999, rows),
        }
    )
    sales["total"] = sales["count"] * sales["cents"]
    sales = sales.merge(pd.DataFrame(regions), on="customer")
    for keys in ["region", "item", "customer", "region day", "item count", "item region"]:
        groups = sales.groupby(keys.split())
        summary = groups.agg(total=("total", "sum"), price=("cents", "mean"), most=("count", "max"))
        print(keys, len(summary), pd.util.hash_pandas_object(summary).sum())
    expensive = sales[sales["cents"] > 9000].sort_values("total", kind="stable")
    print(expensive.tail(3), sales["total"].median())


def pagerank(mib: int) -> None:
    """Makes twenty passes over a sparse matrix, in which a few pages have many links."""
    import numpy as np
    from scipy.sparse import csr_array

    random = np.random.default_rng(1)
    pages, links_per_page, damping = 2500 * mib, 32, 0.85
    sources, degrees = np.empty(pages * links_per_page, np.int32), np.zeros(pages)
    # Temporary arrays of the full size would set the peak, instead of the matrix.
    for part in np.split(sources, 16):
        part[:] = random.random(len(part)) ** 2 * pages
        degrees += np.bincount(part, minlength=pages)
    row_starts = np.arange(pages + 1, dtype=np.int32) * links_per_page
    links = csr_array((np.ones(len(sources)), sources, row_starts), shape=(pages, pages))
    ranks = np.full(pages, 1 / pages)
    for _ in range(20):
        ranks = (1 - damping) / pages + damping * (links @ (ranks / np.maximum(degrees, 1)))
    print(ranks.argmax(), f"{ranks.max():.9e} {ranks.sum():.9e}")


def hash_table(mib: int) -> None:
    """Counts words in a dict, so that consecutive accesses have nothing in common."""
    counts: dict[str, int] = {}
    state = 1
    for _ in range(12_500 * mib):
        state = state * 48271 % (2**31 - 1)
        word = f"word{state % (30_000 * mib)}"
        counts[word] = counts.get(word, 0) + 1
    print(len(counts), max(counts.values()))


PROGRAMS: dict[str, Callable[[int], None]] = {
    "kmeans": kmeans,
    "pandas": pandas,
    "pagerank": pagerank,
    "hash-table": hash_table,
}

if __name__ == "__main__":
    PROGRAMS[sys.argv[1]](int(sys.argv[2]))
