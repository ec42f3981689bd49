//! Standalone runner for the conformance suite, used in the guest VM: `conformance FABRIC [FILTER] [--loss
//! PERCENT]`.
//!
//! Prints one line per case and a summary, and exits with 1 if a case failed. `--loss` injects packet loss on
//! the guest's interfaces and runs only the loss-sensitive cases.

use std::process::ExitCode;

use scifs_tests::conformance::backend::Backend;
use scifs_tests::conformance::backends::{HostBackend, Kind, SimBackend, kind};
use scifs_tests::conformance::cases;
use scifs_tests::conformance::netem::LossyLink;
use scifs_tests::conformance::runner::{Summary, run};
use scios::verbs::sim::SimConfig;

const USAGE: &str = "usage: conformance FABRIC [FILTER] [--loss PERCENT]";

struct Options {
    fabric: String,
    filter: String,
    loss_percent: Option<u8>,
}

fn main() -> ExitCode {
    let result = parse(std::env::args().skip(1)).and_then(|options| conformance(&options));
    match result {
        Ok(summary) if summary.failed.is_empty() && summary.passed > 0 => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(what) => {
            eprintln!("conformance: {what}");
            ExitCode::from(2)
        }
    }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut names = Vec::new();
    let mut loss_percent = None;
    while let Some(argument) = arguments.next() {
        if argument == "--loss" {
            let percent = arguments.next().and_then(|percent| percent.parse().ok());
            loss_percent = Some(percent.ok_or(USAGE)?);
        } else {
            names.push(argument);
        }
    }
    let mut names = names.into_iter();
    let fabric = names.next().ok_or(USAGE)?;
    let filter = names.next().unwrap_or_default();
    Ok(Options { fabric, filter, loss_percent })
}

fn conformance(options: &Options) -> Result<Summary, String> {
    if options.fabric == "sim" {
        let backend = || Box::new(SimBackend::new(1, SimConfig::default())) as Box<dyn Backend>;
        return Ok(run(&cases::all(), &options.filter, &backend));
    }
    let kind = kind(&options.fabric).ok_or_else(|| format!("unknown fabric {}; {USAGE}", options.fabric))?;
    match options.loss_percent {
        Some(percent) => with_packet_loss(kind, &options.filter, percent),
        None => Ok(run(&cases::all(), &options.filter, &|| Box::new(HostBackend::loopback(kind, None)))),
    }
}

fn with_packet_loss(kind: Kind, filter: &str, loss_percent: u8) -> Result<Summary, String> {
    let netem = LossyLink::new(loss_percent)?;
    let backend = || Box::new(HostBackend::with_packet_loss(kind, &netem.addresses)) as Box<dyn Backend>;
    let summary = run(&cases::loss_sensitive(), filter, &backend);
    let dropped = netem.dropped()?;
    println!("{dropped} packets were dropped");
    if dropped == 0 && loss_percent > 0 {
        return Err("no packets were dropped, so loss recovery was not tested".into());
    }
    Ok(summary)
}
