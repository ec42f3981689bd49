//! `cargo xtask test`: all tests of the project, as named steps. CI runs the same command.

mod mounts;
mod posix;
mod steps;
mod tally;
mod vm;

use std::process::Command;
use std::time::Instant;

use crate::error::Error;
use tally::Tally;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The steps to run (see --list) [default: all]
    steps: Vec<String>,
    /// Use the full numbers of seeds, iterations and kills instead of a sample; needs an idle machine
    #[arg(long)]
    full: bool,
    /// List the steps and exit
    #[arg(long)]
    list: bool,
}

/// Whether to run a sample of each kind of test, or the full counts.
#[derive(Clone, Copy)]
struct Scale {
    full: bool,
}

impl Scale {
    fn pick<T>(self, quick: T, full: T) -> T {
        if self.full { full } else { quick }
    }

    /// Passes the scale on to Cargo, and to tests that call `scios::sample_size`. A full run uses optimized
    /// code: it repays the longer build, and the fairness thresholds describe a production daemon.
    fn export(self, command: &mut Command) -> &mut Command {
        if self.full {
            command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "3").env("CARGO_INCREMENTAL", "0");
        }
        command.env("SCIFS_FULL", self.pick("0", "1"))
    }
}

type StepFn = fn(Scale) -> Result<Tally, Error>;

struct Step {
    name: &'static str,
    about: &'static str,
    needs_build: bool,
    run: StepFn,
}

impl Step {
    const fn on_source(name: &'static str, about: &'static str, run: StepFn) -> Self {
        Self { name, about, needs_build: false, run }
    }

    const fn on_build(name: &'static str, about: &'static str, run: StepFn) -> Self {
        Self { name, about, needs_build: true, run }
    }
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    if options.list {
        for step in steps::ALL {
            println!("{:<10} {}", step.name, step.about);
        }
        return Ok(0);
    }
    let scale = Scale { full: options.full };
    let chosen = choose(&options.steps)?;
    let (mut total, mut failed_steps, mut built) = (Tally::default(), Vec::new(), false);
    for (index, step) in chosen.iter().enumerate() {
        if step.needs_build && !built {
            println!("\n=== building the workspace");
            steps::build(scale)?;
            built = true;
        }
        println!("\n=== {} ({} of {}): {}", step.name, index + 1, chosen.len(), step.about);
        let start = Instant::now();
        let tally = (step.run)(scale).unwrap_or_else(|error| {
            crate::report(&error);
            Tally::failure(error.to_string())
        });
        let verdict = if tally.failed == 0 { "ok" } else { "FAILED" };
        println!("=== {}: {verdict}, {tally}, {:.0} s", step.name, start.elapsed().as_secs_f32());
        if tally.failed > 0 {
            failed_steps.push(step.name);
        }
        total += tally;
    }
    // Repeat the failures for readers who see only the end of a long log.
    for report in &total.failures {
        println!("\n=== failed: {report}");
    }
    if total.failed > 0 {
        let full = if options.full { " --full" } else { "" };
        println!("\nrerun the failed steps with: cargo xtask test{full} {}", failed_steps.join(" "));
    }
    println!("\n{total}");
    Ok(u8::from(total.failed > 0))
}

fn choose(names: &[String]) -> Result<Vec<&'static Step>, Error> {
    if names.is_empty() {
        return Ok(steps::ALL.iter().collect());
    }
    let find = |name: &String| {
        steps::ALL.iter().find(|step| step.name == name).ok_or_else(|| {
            let known: Vec<_> = steps::ALL.iter().map(|step| step.name).collect();
            Error::Usage(format!("unknown test step {name:?}; the steps are {}", known.join(", ")))
        })
    };
    names.iter().map(find).collect()
}
