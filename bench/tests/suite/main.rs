//! Runs the benchmarks with tiny workloads on real mounts.

mod apps;
mod comparisons;
mod scale;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

const BENCH: &str = env!("CARGO_BIN_EXE_scifs-bench");

/// Builds `scifs` and its libraries, unless `cargo xtask test` has done so, and returns its path.
fn scifs() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| {
        let scifs = Path::new(BENCH).with_file_name("scifs");
        if std::env::var_os("SCIFS_PREBUILT").is_none() {
            let mut build = Command::new(env!("CARGO"));
            build.args(["build", "--quiet", "-pscifs-cli", "-pscifs-c", "-pscifs-preload"]);
            if scifs.ends_with("release/scifs") {
                build.arg("--release");
            }
            assert!(build.status().unwrap().success(), "cannot build scifs");
        }
        scifs
    })
}
