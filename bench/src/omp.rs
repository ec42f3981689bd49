//! Compares Debian's MUSCLE and Clustal Omega on two nodes of one CPU each with one and two local threads. The
//! times are those of whole commands, so they include starting the cluster.

use std::fs;
use std::process::{Command, ExitCode};
use std::time::Instant;

use clap::Args;
use scifs_harness::Sandbox;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, TestbedOptions, output_of};

const GENERATOR: &str = include_str!("../../spread/tests/proteins.awk");
const TWO_NODES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/two-nodes.sh");

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    testbed: TestbedOptions,
}

struct Aligner {
    program: &'static str,
    /// The number of threads follows these.
    arguments: &'static [&'static str],
    sequences: u32,
}

const ALIGNERS: [Aligner; 2] = [
    Aligner {
        program: "muscle",
        arguments: &["-align", "in.fa", "-output", "out.fa", "-threads"],
        sequences: 24,
    },
    Aligner {
        program: "clustalo",
        arguments: &["--full", "-i", "in.fa", "-o", "out.fa", "--threads"],
        sequences: 60,
    },
];

struct Run {
    time: Measurement,
    alignment: Vec<u8>,
}

impl Aligner {
    fn write_input(&self, sandbox: &Sandbox, effort: u32) -> Result<(), BenchError> {
        let count = format!("count={}", (self.sequences * effort / 100).max(4));
        let proteins = output_of(Command::new("awk").args(["-v", &count, "-v", "residues=300", GENERATOR]))?;
        Ok(fs::write(sandbox.path("in.fa"), proteins)?)
    }

    /// Runs a command that ends with the name of the program.
    fn run(&self, sandbox: &Sandbox, mut command: Command, threads: u32) -> Result<Run, BenchError> {
        command.args(self.arguments).arg(threads.to_string()).current_dir(&sandbox.dir);
        let start = Instant::now();
        output_of(&mut command)?;
        let time = Measurement { typical: start.elapsed().as_nanos() as f64, p99: None };
        let alignment = fs::read(sandbox.path("out.fa"))?;
        fs::remove_file(sandbox.path("out.fa"))?;
        Ok(Run { time, alignment })
    }
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let sandbox = Sandbox::with_program(testbed.scifs(), "bench")?;
    let mut report = Report::new("scifs omp on two nodes of one CPU each".into(), common.rounds);
    for aligner in ALIGNERS.iter().filter(|aligner| common.wants(aligner.program)) {
        let program = aligner.program;
        aligner.write_input(&sandbox, common.effort)?;
        let mut rows = ["against 1 thread", "against 2 threads"]
            .map(|mode| Row::new(program.into(), Some(mode), Unit::Milliseconds));
        for _ in common.rounds_with_progress(program.into()) {
            testbed.interrupts.check()?;
            let mut job = sandbox.external(TWO_NODES);
            job.arg(sandbox.program()).args(["omp", "--", program]);
            let distributed = aligner.run(&sandbox, job, 2)?;
            for (row, threads) in rows.iter_mut().zip([1, 2]) {
                let native = aligner.run(&sandbox, Command::new(program), threads)?;
                if native.alignment != distributed.alignment {
                    return Err(BenchError::Failed(format!("{program} aligns differently under scifs omp")));
                }
                row.baseline.push(native.time);
                row.subject.push(distributed.time);
            }
        }
        for row in rows {
            report.add(row);
        }
    }
    Ok(common.finish(&report)?)
}
