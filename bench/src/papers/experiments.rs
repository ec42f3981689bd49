//! The experiments of the papers, the benchmarks that repeat them, and the published results.

/// One run of a benchmark, which gives some figures of one system.
pub(super) struct Experiment {
    pub(super) system: &'static str,
    pub(super) benchmark: Benchmark,
    pub(super) figures: &'static [Figure],
}

#[derive(Clone, Copy)]
pub(super) enum Benchmark {
    /// The arguments of this program.
    Native(&'static [&'static str]),
    /// The name of a benchmark in `bench/java`.
    Java(&'static str),
}

pub(super) struct Figure {
    /// The name of the line in the benchmark's report.
    pub(super) workload: &'static str,
    pub(super) baseline: &'static str,
    /// The paper's time divided by that of its baseline, if it has both.
    pub(super) published: Option<f64>,
}

const fn figure(workload: &'static str, baseline: &'static str, published: Option<f64>) -> Figure {
    Figure { workload, baseline, published }
}

const KAFFEMIK_TRIP: Option<f64> = Some(1.0 / 66.0);
/// Remote memory took 65 minutes, and the disk more than ten hours.
const MEMX_SORT: Option<f64> = Some(65.0 / 600.0);
/// Nutch answered 5.9 queries per second without the file cache, and 12.8 with it.
const LIBRA_CACHE: Option<f64> = Some(5.9 / 12.8);
/// At best, a checkpoint was written at 0.44 of the disk's rate.
const PLURIX_CHECKPOINT: Option<f64> = Some(1.0 / 0.44);

pub(super) const EXPERIMENTS: [Experiment; 9] = [
    Experiment {
        system: "Kaffemik",
        benchmark: Benchmark::Java("matrix"),
        figures: &[
            figure("matrix, lazy / RMI: 0 % modified", "RMI", KAFFEMIK_TRIP),
            figure("matrix, lazy / RMI: 25 % modified", "RMI", KAFFEMIK_TRIP),
            figure("matrix, lazy / RMI: 50 % modified", "RMI", KAFFEMIK_TRIP),
            figure("matrix, lazy / RMI: 75 % modified", "RMI", KAFFEMIK_TRIP),
            figure("matrix, lazy / RMI: 100 % modified", "RMI", KAFFEMIK_TRIP),
            figure("matrix, lazy / RMI: 100 % modified, then read", "RMI", None),
            figure("matrix, lazy / RMI: a new matrix", "RMI", None),
            figure("matrix, lazy / RMI: an empty matrix", "RMI", None),
        ],
    },
    Experiment {
        system: "MemX",
        benchmark: Benchmark::Native(&[
            "memory",
            "--only=quicksort",
            "--size=5G",
            "--share=10",
            "--link=slow",
            "--patience=100",
        ]),
        figures: &[figure("quicksort", "swap", MEMX_SORT)],
    },
    Experiment {
        system: "Khazana",
        benchmark: Benchmark::Native(&["pages", "--only=cold page", "--path=exec"]),
        figures: &[figure("cold page (exec)", "a minimal fetch", Some(1.14 / 1.10))],
    },
    Experiment {
        system: "Khazana",
        benchmark: Benchmark::Native(&["andrew"]),
        figures: &[
            figure("Andrew on 1 of 4 nodes, MakeDir", "a local disk", None),
            figure("Andrew on 1 of 4 nodes, Copy", "a local disk", None),
            figure("Andrew on 1 of 4 nodes, ScanDir", "a local disk", None),
            figure("Andrew on 1 of 4 nodes, ReadAll", "a local disk", None),
            figure("Andrew on 1 of 4 nodes, Make", "a local disk", None),
            figure("Andrew on 1 of 4 nodes, all phases", "a local disk", Some(1.43)),
            figure("Andrew on 2 of 4 nodes, all phases", "a local disk", None),
            figure("Andrew on 3 of 4 nodes, all phases", "a local disk", None),
            figure("Andrew on 4 of 4 nodes, all phases", "a local disk", Some(2.24)),
        ],
    },
    Experiment {
        system: "Libra",
        benchmark: Benchmark::Java("reads"),
        figures: &[
            figure("read of 1 KiB", "plain Java", Some(9.0)),
            figure("read of 4 KiB", "plain Java", None),
            figure("read of 16 KiB", "plain Java", None),
            figure("read of 64 KiB", "plain Java", None),
            figure("read of 1 KiB backwards", "plain Java", Some(9.0)),
            figure("read of 1 KiB, cached", "plain Java", Some(0.5)),
            figure("read of 4 KiB, cached", "plain Java", None),
            figure("read of 16 KiB, cached", "plain Java", None),
            figure("read of 64 KiB, cached", "plain Java", None),
            figure("read of 1 KiB backwards, cached", "plain Java", Some(0.5)),
        ],
    },
    Experiment {
        system: "Libra",
        benchmark: Benchmark::Java("queries"),
        figures: &[
            figure("Lucene query over a socket", "plain Java", None),
            figure("Lucene query over a socket, cached", "plain Java", None),
            figure("Lucene query, cached / uncached", "no cache", LIBRA_CACHE),
        ],
    },
    Experiment {
        system: "Plurix",
        benchmark: Benchmark::Native(&["membership", "--only=time to join", "--size=16M"]),
        figures: &[figure("time to join, against the 240 ms of Plurix", "the paper", Some(1.0))],
    },
    Experiment {
        system: "Plurix",
        benchmark: Benchmark::Java("allocation"),
        figures: &[figure("allocation of a shared object", "plain Java", None)],
    },
    Experiment {
        system: "Plurix",
        benchmark: Benchmark::Native(&["durability", "--only=three nodes"]),
        figures: &[
            figure("checkpoint of three nodes with 20 MiB each", "dd", PLURIX_CHECKPOINT),
            figure("checkpoint of three nodes with 40 MiB each", "dd", PLURIX_CHECKPOINT),
            figure("checkpoint of three nodes with 60 MiB each", "dd", PLURIX_CHECKPOINT),
        ],
    },
];
