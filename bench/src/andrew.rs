//! The Andrew benchmark: each client copies a small source tree, examines the copy and compiles it. The
//! baseline is the same number of clients in a local directory, so both sides share the CPUs alike.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Args;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, TestbedOptions, output_of};

const NODES: usize = 4;
/// The original tree has about 70 files and 200 KB.
const DIRECTORIES: usize = 5;
const FILES: usize = 70;
const FUNCTIONS_PER_FILE: usize = 16;

const MAKEFILE: &str = "program: $(patsubst %.c,%.o,$(wildcard */*.c))\n\t$(CC) -o $@ $^\n";

/// The name and the script of each phase. It runs in the client's directory, and `$0` is the source tree.
const PHASES: [(&str, &str); 5] = [
    ("MakeDir", r#"for dir in "$0"/*/; do mkdir "$(basename "$dir")"; done"#),
    ("Copy", r#"for file in $(cd "$0" && find . -type f); do cp "$0/$file" "$file"; done"#),
    ("ScanDir", r"find . -exec ls -ld {} \;"),
    ("ReadAll", r"find . -type f -exec wc {} \;"),
    ("Make", "make --silent && ./program"),
];
const TOTAL: &str = "all phases";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    /// A directory on the local disk, for the baseline.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    #[command(flatten)]
    testbed: TestbedOptions,
}

/// What one client has measured.
struct Run {
    phases: [Duration; PHASES.len()],
    /// The output of the program that it has built, which depends on every source file.
    output: String,
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let cluster = testbed.cluster(NODES, "memory=256M")?;
    let local = tempfile::TempDir::with_prefix_in("scifs-bench-", &options.dir)?;
    let files = (FILES * common.effort as usize).div_ceil(100);
    for root in [local.path(), cluster.mountpoint(0)] {
        generate_source(&root.join("source"), files)?;
    }
    let mut report = Report::new(format!("{files} files, against a local directory"), common.rounds);
    for clients in 1..=NODES {
        let label = format!("Andrew on {clients} of {NODES} nodes");
        let names = PHASES.iter().map(|(phase, _)| *phase).chain([TOTAL]);
        let mut rows: Vec<_> =
            names.map(|phase| Row::new(format!("{label}, {phase}"), None, Unit::Milliseconds)).collect();
        if !rows.iter().any(|row| common.wants(row.workload())) {
            continue;
        }
        // The first node comes last, because it is the leader and has written the source.
        let mounts: Vec<_> = (0..NODES).rev().take(clients).map(|node| cluster.mountpoint(node)).collect();
        for _ in common.rounds_with_progress(label) {
            testbed.interrupts.check()?;
            let baseline = run_together(&vec![local.path(); clients])?;
            let subject = run_together(&mounts)?;
            if subject.iter().any(|run| run.output != baseline[0].output) {
                return Err(BenchError::Failed("a program that was built on SciFS has wrong output".into()));
            }
            for (row, (baseline, subject)) in rows.iter_mut().zip(means(&baseline).zip(means(&subject))) {
                row.baseline.push(baseline);
                row.subject.push(subject);
            }
        }
        for row in rows.into_iter().filter(|row| common.wants(row.workload())) {
            report.add(row);
        }
    }
    Ok(common.finish(&report)?)
}

/// Returns the clients' mean time for each phase, and then for all phases.
fn means(runs: &[Run]) -> impl Iterator<Item = Measurement> {
    let phases = (0..PHASES.len()).map(|phase| runs.iter().map(|run| run.phases[phase]).sum::<Duration>());
    let total = runs.iter().flat_map(|run| run.phases).sum();
    phases
        .chain([total])
        .map(|sum| Measurement { typical: sum.as_nanos() as f64 / runs.len() as f64, p99: None })
}

/// Runs one client below each root, all at the same time.
fn run_together(roots: &[&Path]) -> Result<Vec<Run>, BenchError> {
    let directories: Vec<_> =
        roots.iter().enumerate().map(|(client, root)| root.join(format!("client-{client}"))).collect();
    let runs = std::thread::scope(|scope| {
        let clients: Vec<_> = directories.iter().map(|dir| scope.spawn(|| run_client(dir))).collect();
        clients.into_iter().map(|client| client.join().expect("a client does not panic")).collect()
    });
    for directory in directories {
        fs::remove_dir_all(directory)?;
    }
    runs
}

fn run_client(directory: &Path) -> Result<Run, BenchError> {
    fs::create_dir(directory)?;
    let source = directory.with_file_name("source");
    let mut run = Run { phases: Default::default(), output: String::new() };
    for (time, (_, script)) in run.phases.iter_mut().zip(PHASES) {
        let start = Instant::now();
        run.output = output_of(Command::new("sh").args(["-ec", script]).arg(&source).current_dir(directory))?;
        *time = start.elapsed();
    }
    Ok(run)
}

/// Writes a program in which each file changes a hash, and passes it to the file before it.
fn generate_source(root: &Path, files: usize) -> Result<(), BenchError> {
    for number in 0..files {
        let directory = root.join(format!("part-{}", number % DIRECTORIES));
        fs::create_dir_all(&directory)?;
        fs::write(directory.join(format!("file-{number}.c")), source_file(number, files))?;
    }
    Ok(fs::write(root.join("Makefile"), MAKEFILE)?)
}

fn source_file(number: usize, files: usize) -> String {
    let first = number * FUNCTIONS_PER_FILE + 1;
    let mut text = format!("#include <stdio.h>\nunsigned step_{}(unsigned hash);\n", first - 1);
    for step in first..first + FUNCTIONS_PER_FILE {
        let previous = step - 1;
        writeln!(
            text,
            "unsigned step_{step}(unsigned hash) {{\n    for (unsigned round = 0; round < 10; round++) {{\n        \
             hash = (hash ^ hash >> 7) * 31 + round + {step};\n    }}\n    return step_{previous}(hash);\n}}"
        )
        .expect("a string accepts any text");
    }
    if number + 1 == files {
        let last = files * FUNCTIONS_PER_FILE;
        text += "unsigned step_0(unsigned hash) { return hash; }\n";
        text += &format!("int main(void) {{ printf(\"%u\\n\", step_{last}(1)); }}\n");
    }
    text
}
