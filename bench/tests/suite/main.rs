//! Runs the benchmarks with tiny workloads on real mounts.

mod apps;
mod comparisons;
mod scale;

use std::path::Path;

const BENCH: &str = env!("CARGO_BIN_EXE_scifs-bench");

fn scifs() -> &'static Path {
    Path::new(scifs_harness::scifs_program())
}
