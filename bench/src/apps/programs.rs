//! The programs, their problem sizes and their builds. `app.h` describes their command line.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;

use crate::error::BenchError;
use crate::testbed::output_of;

/// The arguments SIZE and STEPS. A program without steps has 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Problem {
    pub(super) size: u32,
    pub(super) steps: u32,
}

impl Problem {
    /// Scales the steps by a percentage.
    pub(super) fn with_effort(self, effort: u32) -> Self {
        Self { steps: (self.steps * effort).div_ceil(100), ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { size, steps: 0 } => write!(f, "{size}"),
            Self { size, steps } => write!(f, "{size} x {steps}"),
        }
    }
}

pub(super) struct Program {
    pub(super) name: &'static str,
    source: &'static str,
    /// For timing.
    pub(super) full: Problem,
    /// For counting, on more than two nodes.
    pub(super) reduced: Problem,
    /// For `--quick`. Rows and blocks end in the middle of pages.
    pub(super) tiny: Problem,
    pub(super) has_mpi: bool,
    /// For `scale`. Each of 16 ranks should have half a second of work, or else the daemons' background work
    /// would dominate. Programs whose ranks all write the same pages would take hours for that.
    pub(super) scaled: Problem,
}

/// The program that is timed per step and compared with RMI.
pub(super) const ROUND_TRIP: &str = "roundtrip";
/// The program whose SIZE is the number of bytes that every rank reads.
pub(super) const BROADCAST: &str = "broadcast";

macro_rules! program {
    ($name:literal, $full:expr, $reduced:expr, $tiny:expr, $scaled:expr) => {
        Program {
            name: $name,
            source: include_str!(concat!($name, ".c")),
            full: Problem { size: $full.0, steps: $full.1 },
            reduced: Problem { size: $reduced.0, steps: $reduced.1 },
            tiny: Problem { size: $tiny.0, steps: $tiny.1 },
            has_mpi: false,
            scaled: Problem { size: $scaled.0, steps: $scaled.1 },
        }
    };
}

pub(super) static PROGRAMS: [Program; 11] = [
    program!("matmul", (1200, 0), (400, 0), (50, 0), (2000, 0)),
    Program { has_mpi: true, ..program!("sor", (2000, 400), (1000, 40), (70, 10), (3000, 400)) },
    Program { has_mpi: true, ..program!("radix", (4 << 20, 0), (1 << 16, 0), (5000, 0), (1 << 16, 0)) },
    program!("lu", (600, 0), (150, 0), (40, 0), (150, 0)),
    program!("roundtrip", (320, 200), (320, 32), (70, 6), (320, 32)),
    program!("nbody", (4096, 10), (1024, 4), (200, 3), (4096, 60)),
    program!("tsp", (17, 0), (14, 0), (9, 0), (17, 0)),
    program!("jacobi", (3900, 30), (1000, 10), (70, 5), (3900, 240)),
    program!("kmeans", (512 << 10, 10), (64 << 10, 4), (1000, 3), (512 << 10, 120)),
    program!("broadcast", (32 << 20, 0), (4 << 20, 0), (300_000, 0), (32 << 20, 0)),
    program!("condvar", (1, 2000), (1, 64), (1, 20), (1, 64)),
];

const HEADERS: [(&str, &str); 4] = [
    ("app.h", include_str!("app.h")),
    ("shared.h", include_str!("shared.h")),
    ("messages.h", include_str!("messages.h")),
    ("scifs.h", include_str!("../../../bindings/c/include/scifs.h")),
];

/// How the ranks of a program synchronize.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Build {
    Pthread,
    Libscifs,
    Fcntl,
    Mpi,
}

impl Program {
    /// Compiles the program in `dir`, unless it is there already. `libraries` contains libscifs.so.
    pub(super) fn compile(&self, build: Build, dir: &Path, libraries: &Path) -> Result<PathBuf, BenchError> {
        let source = format!("{}.c", self.name);
        let binary = dir.join(format!("{}-{build:?}", self.name));
        if binary.exists() {
            return Ok(binary);
        }
        for (name, text) in HEADERS.into_iter().chain([(source.as_str(), self.source)]) {
            std::fs::write(dir.join(name), text)?;
        }
        let mut cc = Command::new(if build == Build::Mpi { "mpicc.mpich" } else { "cc" });
        cc.current_dir(dir).args(["-O2", "-Wall", "-Wextra", "-Werror", "-I.", &source, "-pthread", "-lm"]);
        match build {
            Build::Pthread => &mut cc,
            Build::Libscifs => cc
                .args(["-DUSE_LIBSCIFS", "-lscifs", "-L"])
                .arg(libraries)
                .arg(format!("-Wl,-rpath,{}", libraries.display())),
            Build::Fcntl => cc.arg("-DUSE_FCNTL"),
            Build::Mpi => cc.arg("-DUSE_MPI"),
        };
        output_of(cc.arg("-o").arg(&binary))?;
        Ok(binary)
    }
}
