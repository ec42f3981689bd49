//! The programs of the benchmark, and their inputs.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::Command;

use crate::error::BenchError;
use crate::testbed::output_of;

const PYTHON_FILE: &str = "memory_programs.py";
const LINES_FILE: &str = "lines.txt";
/// GNU sort needs about 110 bytes for a line of 65.
const LINES_PER_MIB: u64 = 9_000;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Quicksort { threads: u32 },
    Python,
    GnuSort,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    pub(super) name: &'static str,
    kind: Kind,
    /// It accesses its memory at random, so it is expected to exceed the time limit.
    pub(super) thrashes: bool,
}

pub(super) const PROGRAMS: [Program; 7] = [
    Program { name: "quicksort", kind: Kind::Quicksort { threads: 1 }, thrashes: false },
    Program { name: "four-threads", kind: Kind::Quicksort { threads: 4 }, thrashes: false },
    Program { name: "kmeans", kind: Kind::Python, thrashes: false },
    Program { name: "pandas", kind: Kind::Python, thrashes: false },
    Program { name: "pagerank", kind: Kind::Python, thrashes: false },
    Program { name: "hash-table", kind: Kind::Python, thrashes: true },
    Program { name: "gnu-sort", kind: Kind::GnuSort, thrashes: true },
];

impl Program {
    /// Puts the program or its input into the directory in which it will run, and returns its command line.
    pub(super) fn prepare(self, dir: &Path, python: &str, mib: u64) -> Result<Vec<String>, BenchError> {
        Ok(match self.kind {
            Kind::Quicksort { threads } => {
                if !dir.join("quicksort").exists() {
                    fs::write(dir.join("quicksort.cpp"), include_str!("quicksort.cpp"))?;
                    let mut compiler = Command::new("c++");
                    compiler.args(["-std=c++26", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread"]);
                    output_of(compiler.args(["quicksort.cpp", "-o", "quicksort"]).current_dir(dir))?;
                }
                vec!["./quicksort".into(), mib.to_string(), threads.to_string()]
            }
            Kind::Python => {
                fs::write(dir.join(PYTHON_FILE), include_str!("../../python/memory_programs.py"))?;
                vec![python.into(), PYTHON_FILE.into(), self.name.into(), mib.to_string()]
            }
            Kind::GnuSort => {
                write_lines(&dir.join(LINES_FILE), mib * LINES_PER_MIB)?;
                // With a smaller buffer, it would merge temporary files instead of using memory.
                let buffer = format!("--buffer-size={}M", 2 * mib);
                vec!["sort".into(), buffer, "--parallel=1".into(), LINES_FILE.into()]
            }
        })
    }
}

/// Writes lines of 64 random digits.
fn write_lines(path: &Path, count: u64) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let mut random = DefaultHasher::new();
    for line in 0..count {
        for _ in 0..4 {
            random.write_u64(line);
            write!(file, "{:016x}", random.finish())?;
        }
        writeln!(file)?;
    }
    // Writing the file back later would compete with swapping.
    file.into_inner()?.sync_all()
}
