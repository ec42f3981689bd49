//! `cargo xtask test`: all tests of the project, as named steps. CI runs the same command.

mod mounts;
mod output;
mod posix;
mod python;
mod readme;
mod steps;
mod tally;
mod vm;

use std::collections::VecDeque;
use std::process::Command;
use std::thread::{self, Scope};
use std::time::Instant;

use crossbeam_channel::{Receiver, unbounded};

use crate::error::{Error, output_of};
use crate::{progress, root};
use tally::Tally;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The steps to run (see --list) [default: all; package only with --full]
    steps: Vec<String>,
    /// Use the full numbers of seeds, iterations and kills instead of a sample; needs an idle machine
    #[arg(long)]
    full: bool,
    /// List the steps and exit
    #[arg(long)]
    list: bool,
    /// Install the packages, tools and guest kernels that a quick run needs, and exit
    #[arg(long)]
    prepare: bool,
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

/// How a step shares the CPUs in a quick run. A full run executes one step at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// Needs all CPUs, or becomes much slower when it has to compete for them.
    Exclusive,
    /// Leaves CPUs idle while it waits for timeouts and round trips.
    Light,
    /// Runs beside the light steps that precede it. It must print only through `output`.
    Background,
}

struct Step {
    name: &'static str,
    about: &'static str,
    needs_build: bool,
    load: Load,
    run: StepFn,
}

impl Step {
    const fn on_source(name: &'static str, load: Load, run: StepFn, about: &'static str) -> Self {
        Self { name, about, needs_build: false, load, run }
    }

    const fn on_build(name: &'static str, load: Load, run: StepFn, about: &'static str) -> Self {
        Self { name, about, needs_build: true, load, run }
    }

    fn execute(&self, scale: Scale) -> Tally {
        let start = Instant::now();
        let tally = (self.run)(scale).unwrap_or_else(|error| {
            let description = error.describe();
            output::print(format!("xtask: {description}"));
            Tally::failure(description)
        });
        let verdict = if tally.failed == 0 { "ok" } else { "FAILED" };
        let seconds = start.elapsed().as_secs_f32();
        output::print(format!("=== {}: {verdict}, {tally}, {seconds:.0} s", self.name));
        tally
    }
}

/// The receiving end of a step that runs in the background.
struct BackgroundStep {
    lines: Receiver<String>,
    tally: Receiver<Tally>,
}

impl BackgroundStep {
    /// Runs `steps` in order on a new thread.
    fn start<'a>(scope: &'a Scope<'a, '_>, steps: Vec<&'a Step>, scale: Scale) -> VecDeque<Self> {
        let (mut jobs, mut started) = (Vec::new(), VecDeque::new());
        for step in steps {
            let ((queue, lines), (done, tally)) = (unbounded(), unbounded());
            jobs.push(move || done.send(output::redirect(Some(queue), || step.execute(scale))));
            started.push_back(Self { lines, tally });
        }
        scope.spawn(|| jobs.into_iter().try_for_each(|job| job()));
        started
    }

    /// Prints the step's output, queued and future, and returns its result.
    fn finish(self, name: &str) -> Tally {
        let spinner = progress::spinner(name.into());
        self.lines.iter().for_each(|line| spinner.suspend(|| println!("{line}")));
        self.tally.recv().expect("the background thread panicked")
    }
}

/// Returns the steps that can start in the background, given those that remain to be run.
fn background_steps<'a>(remaining: &[&'a Step]) -> Vec<&'a Step> {
    if remaining[0].load != Load::Light || remaining.iter().any(|step| step.load == Load::Exclusive) {
        return Vec::new();
    }
    remaining.iter().copied().filter(|step| step.load == Load::Background).collect()
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    if options.list {
        for step in steps::ALL {
            println!("{:<10} {}", step.name, step.about);
        }
        return Ok(0);
    }
    if options.prepare {
        return steps::prepare().map(|()| 0);
    }
    let chosen = choose(&options.steps, options.full)?;
    if chosen.iter().any(|step| step.needs_build) {
        root::rerun("run the tests, which mount file systems, create namespaces and switch users")?;
    }
    thread::scope(|scope| {
        if options.steps.is_empty() {
            // Download while the compiler runs. After an error, the step that lacks something tries again and
            // reports it.
            scope.spawn(|| drop(output_of(&mut crate::command(&["test", "--prepare"]))));
        }
        run_steps(scope, &chosen, options)
    })
}

fn run_steps<'a>(scope: &'a Scope<'a, '_>, chosen: &[&'static Step], options: &Options) -> Result<u8, Error> {
    let scale = Scale { full: options.full };
    let (mut total, mut failed_steps, mut built) = (Tally::default(), Vec::new(), false);
    let mut background = VecDeque::new();
    for (index, step) in chosen.iter().enumerate() {
        if step.needs_build && !built {
            println!("\n=== building the workspace");
            let start = Instant::now();
            steps::build(scale)?;
            println!("=== built in {:.0} s", start.elapsed().as_secs_f32());
            built = true;
        }
        if built && !scale.full && background.is_empty() {
            background = BackgroundStep::start(scope, background_steps(&chosen[index..]), scale);
        }
        println!("\n=== {} ({} of {}): {}", step.name, index + 1, chosen.len(), step.about);
        let tally = match background.pop_front_if(|_| step.load == Load::Background) {
            Some(started) => started.finish(step.name),
            None => step.execute(scale),
        };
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

fn choose(names: &[String], is_full: bool) -> Result<Vec<&'static Step>, Error> {
    if names.is_empty() {
        return Ok(steps::ALL
            .iter()
            .filter(|step| is_full || !steps::FULL_ONLY.contains(&step.name))
            .collect());
    }
    let find = |name: &String| {
        steps::ALL.iter().find(|step| step.name == name).ok_or_else(|| {
            let known: Vec<_> = steps::ALL.iter().map(|step| step.name).collect();
            Error::Usage(format!("unknown test step {name:?}; the steps are {}", known.join(", ")))
        })
    };
    names.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::tally::{check, concurrently};
    use super::*;

    fn background_of(names: &[&str]) -> Vec<&'static str> {
        let names: Vec<_> = names.iter().map(|name| name.to_string()).collect();
        background_steps(&choose(&names, false).unwrap()).iter().map(|step| step.name).collect()
    }

    #[test]
    fn background_steps_run_only_beside_light_steps() {
        assert_eq!(background_of(&["hostile", "rxe", "posix", "verbs"]), ["rxe", "verbs"]);
        assert!(background_of(&["hostile", "litmus", "rxe"]).is_empty());
        assert!(background_of(&["litmus", "rxe"]).is_empty());
    }

    #[test]
    fn each_background_step_has_its_own_output_and_result() {
        let echo = Step::on_source(
            "echo",
            Load::Background,
            |_| {
                let mut echo = Command::new("echo");
                echo.arg("from a child");
                concurrently(&mut [echo], check)
            },
            "",
        );
        let fail = Step::on_source("fail", Load::Background, |_| Err(Error::Usage("the cause".into())), "");
        thread::scope(|scope| {
            let started = BackgroundStep::start(scope, vec![&echo, &fail], Scale { full: false });
            let results: Vec<_> =
                started.iter().map(|step| (step.lines.recv().unwrap(), step.tally.recv().unwrap())).collect();
            assert_eq!(results[0], ("from a child".into(), Tally::success()));
            assert_eq!(results[1], ("xtask: the cause".into(), Tally::failure("the cause".into())));
        });
    }
}
