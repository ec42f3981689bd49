//! The programs, their problem sizes and their builds. `app.h` describes their command line.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::Serialize;

use crate::error::BenchError;
use crate::testbed::output_of;

/// The result that `--check` enforces, and the one to aim for.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Target {
    pub(super) required: f64,
    pub(super) goal: f64,
}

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
    /// Limits on the time of the better protocol on two nodes, as multiples of the baseline.
    pub(super) target: Option<Target>,
    pub(super) has_mpi: bool,
    /// All ranks write the same pages in every step. The full problem would take minutes on many nodes, so
    /// `scale` runs the reduced one.
    pub(super) is_fine_grained: bool,
}

/// The program that is timed per step and compared with RMI.
pub(super) const ROUND_TRIP: &str = "roundtrip";
/// The program whose SIZE is the number of bytes that every rank reads.
pub(super) const BROADCAST: &str = "broadcast";

macro_rules! program {
    ($name:literal, $full:expr, $reduced:expr, $tiny:expr, $target:expr) => {
        Program {
            name: $name,
            source: include_str!(concat!($name, ".c")),
            full: Problem { size: $full.0, steps: $full.1 },
            reduced: Problem { size: $reduced.0, steps: $reduced.1 },
            tiny: Problem { size: $tiny.0, steps: $tiny.1 },
            target: $target,
            has_mpi: false,
            is_fine_grained: false,
        }
    };
}

const fn target(required: f64, goal: f64) -> Option<Target> {
    Some(Target { required, goal })
}

pub(super) static PROGRAMS: [Program; 11] = [
    program!("matmul", (1200, 0), (400, 0), (50, 0), target(1.2, 1.05)),
    Program { has_mpi: true, ..program!("sor", (2000, 400), (1000, 40), (70, 10), target(1.5, 1.1)) },
    Program {
        has_mpi: true,
        is_fine_grained: true,
        ..program!("radix", (4 << 20, 0), (1 << 16, 0), (5000, 0), target(8.0, 3.0))
    },
    Program { is_fine_grained: true, ..program!("lu", (600, 0), (150, 0), (40, 0), target(70.0, 15.0)) },
    Program {
        is_fine_grained: true,
        ..program!("roundtrip", (320, 200), (320, 32), (70, 6), target(1.0, 0.4))
    },
    program!("nbody", (4096, 10), (1024, 4), (200, 3), None),
    program!("tsp", (17, 0), (14, 0), (9, 0), None),
    program!("jacobi", (3900, 30), (1000, 10), (70, 5), None),
    program!("kmeans", (512 << 10, 10), (64 << 10, 4), (1000, 3), None),
    program!("broadcast", (32 << 20, 0), (4 << 20, 0), (300_000, 0), None),
    Program { is_fine_grained: true, ..program!("condvar", (1, 2000), (1, 64), (1, 20), target(25.0, 8.0)) },
];

const HEADERS: [(&str, &str); 4] = [
    ("app.h", include_str!("app.h")),
    ("shared.h", include_str!("shared.h")),
    ("messages.h", include_str!("messages.h")),
    ("scifs.h", include_str!("../../../client/include/scifs.h")),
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
