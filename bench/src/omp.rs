//! Compares Debian's MUSCLE and Clustal Omega on two nodes of one CPU each with one and two local threads. The
//! times are those of whole commands, so they include starting the cluster.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, ExitCode};
use std::time::Instant;

use clap::Args;
use scifs_harness::Sandbox;
use serde::Serialize;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::table::Table;
use crate::report::{Findings, Report, Row, Unit, median};
use crate::testbed::{Testbed, TestbedOptions, output_of};

const GENERATOR: &str = include_str!("../../spread/tests/proteins.awk");
const TWO_NODES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/two-nodes.sh");

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    testbed: TestbedOptions,
    /// The link between the nodes: lan has round trips of 0.1 ms and 10 Gbit/s, and slow 0.5 ms and 1 Gbit/s
    #[arg(long, default_value = "loopback", value_parser = ["loopback", "lan", "slow"])]
    link: String,
}

#[derive(Serialize)]
struct Results {
    #[serde(flatten)]
    report: Report,
    /// What each program gains from a second CPU without SciFS. A second node is unlikely to give it more.
    plain_speed_ups: BTreeMap<&'static str, f64>,
}

impl Findings for Results {
    fn tables(&self) -> Vec<Table> {
        let mut plain = Table::new("The plain programs on two CPUs".into(), &[""], &["speed-up"]);
        for (&program, speed_up) in &self.plain_speed_ups {
            plain.push(vec![program.into(), format!("{speed_up:.2}")]);
        }
        let mut tables = self.report.tables();
        tables.push(plain);
        tables
    }

    fn is_empty(&self) -> bool {
        self.report.is_empty()
    }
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

    fn run_natively(&self, sandbox: &Sandbox, cpus: u32) -> Result<Run, BenchError> {
        let mut confined = Command::new("taskset");
        confined.args(["--cpu-list", &format!("0-{}", cpus - 1), self.program]);
        self.run(sandbox, confined, cpus)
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
    let link = &options.link;
    let round_trip = output_of(Command::new(TWO_NODES).args(["--link", link, "--round-trip"]))?;
    let title =
        format!("scifs spread on two nodes of one CPU each, link {link} (round trip {})", round_trip.trim());
    let mut results = Results { report: Report::new(title, common.rounds), plain_speed_ups: BTreeMap::new() };
    for aligner in ALIGNERS.iter().filter(|aligner| common.wants(aligner.program)) {
        let program = aligner.program;
        aligner.write_input(&sandbox, common.effort)?;
        let mut rows = ["against 1 thread", "against 2 threads"]
            .map(|mode| Row::new(program.into(), Some(mode), Unit::Milliseconds));
        let mut speed_ups = Vec::new();
        for _ in common.rounds_with_progress(program.into()) {
            testbed.interrupts.check()?;
            let mut job = sandbox.external(TWO_NODES);
            job.args(["--link", link]).arg(sandbox.program()).args(["spread", "--", program]);
            let distributed = aligner.run(&sandbox, job, 2)?;
            let one_cpu = aligner.run_natively(&sandbox, 1)?;
            let two_cpus = aligner.run_natively(&sandbox, 2)?;
            speed_ups.push(one_cpu.time.typical / two_cpus.time.typical);
            for (row, native) in rows.iter_mut().zip([one_cpu, two_cpus]) {
                if native.alignment != distributed.alignment {
                    return Err(BenchError::Failed(format!(
                        "{program} aligns differently under scifs spread"
                    )));
                }
                row.baseline.push(native.time);
                row.subject.push(distributed.time);
            }
        }
        for row in rows {
            results.report.add(row);
        }
        results.plain_speed_ups.insert(program, median(&mut speed_ups));
    }
    Ok(common.finish(&results)?)
}
