//! `cargo xtask test`: all tests of the project, as named steps. `.ci/run` says which of them CI runs.

mod containers;
mod exec;
mod mounts;
mod output;
mod posix;
mod python;
mod readme;
mod scale;
mod slurm;
mod steps;
mod tally;
mod vm;
mod wheel;

use std::collections::VecDeque;
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};

use crate::error::{Error, output_of};
use crate::{java, progress, root};
use scale::Scale;
use tally::Tally;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The steps to run (see --list)
    steps: Vec<String>,
    /// Run the slower tests that a quick run leaves out, instead of the quick run
    #[arg(long, conflicts_with = "full")]
    rest: bool,
    /// Run all tests, with the full numbers of seeds, iterations and kills; needs an idle machine
    #[arg(long)]
    full: bool,
    /// List the steps and exit
    #[arg(long)]
    list: bool,
    /// Install the packages, tools and guest kernels that a quick run needs, and exit
    #[arg(long)]
    prepare: bool,
}

impl Options {
    fn scale(&self) -> Scale {
        if self.full {
            Scale::Full
        } else if self.rest {
            Scale::Rest
        } else {
            Scale::Quick
        }
    }
}

type StepFn = fn(Scale) -> Result<Tally, Error>;

/// How a step shares the CPUs. A full run executes one step at a time.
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

    fn execute(&self, scale: Scale) -> Outcome {
        let start = Instant::now();
        let mut tally = (self.run)(scale).unwrap_or_else(|error| {
            let description = error.describe();
            output::print(format!("xtask: {description}"));
            Tally::failure(description)
        });
        if self.needs_build
            && let Some(violations) = take_violations()
        {
            tally += Tally::failure(violations);
        }
        let verdict = if tally.failed == 0 { "ok" } else { "FAILED" };
        let duration = start.elapsed();
        output::print(format!("=== {}: {verdict}, {tally}, {} s", self.name, duration.as_secs()));
        Outcome { tally, duration }
    }
}

/// Removes and returns the coherence protocol violations of the nodes that ran outside a `Sandbox`, such as
/// those of the Python and Java tests. `.cargo/config.toml` names the file.
fn take_violations() -> Option<String> {
    let path = std::env::var_os("SCIFS_VIOLATION_LOG")?;
    let reports = std::fs::read_to_string(&path).ok()?;
    let _ = std::fs::remove_file(path);
    Some(reports)
}

struct Outcome {
    tally: Tally,
    duration: Duration,
}

/// The receiving end of a step that runs in the background.
struct BackgroundStep {
    lines: Receiver<String>,
    outcome: Receiver<Outcome>,
}

impl BackgroundStep {
    /// Runs `steps` in order on a new thread.
    fn start<'a>(scope: &'a Scope<'a, '_>, steps: Vec<&'a Step>, scale: Scale) -> VecDeque<Self> {
        let mut jobs = Vec::new();
        let mut started = VecDeque::new();
        for step in steps {
            let (queue, lines) = unbounded();
            let (done, outcome) = unbounded();
            jobs.push(move || done.send(output::redirect(Some(queue), || step.execute(scale))));
            started.push_back(Self { lines, outcome });
        }
        scope.spawn(|| {
            for job in jobs {
                // Sending fails only if the main thread has given up.
                if job().is_err() {
                    break;
                }
            }
        });
        started
    }

    /// Prints the step's output, queued and future, and returns its result.
    fn finish(self, name: &str) -> Outcome {
        let spinner = progress::spinner(name.into());
        for line in &self.lines {
            spinner.suspend(|| println!("{line}"));
        }
        self.outcome.recv().expect("the background thread panicked")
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
    let chosen = choose(&options.steps, options.scale())?;
    if chosen.iter().any(|step| step.needs_build) {
        root::rerun("run the tests, which mount file systems, create namespaces and switch users")?;
    }
    thread::scope(|scope| {
        if options.steps.is_empty() {
            // Download while the compiler runs. After an error, the step that lacks something tries again and
            // reports it.
            scope.spawn(|| {
                let _ = output_of(&mut crate::command(&["test", "--prepare"]));
                let _ = java::build_adapter();
            });
        }
        run_steps(scope, &chosen, options.scale())
    })
}

fn run_steps<'a>(scope: &'a Scope<'a, '_>, chosen: &[&'static Step], scale: Scale) -> Result<u8, Error> {
    let start = Instant::now();
    let mut total = Tally::default();
    let mut failed_steps = Vec::new();
    let mut times = Vec::new();
    let mut built = false;
    let mut background = VecDeque::new();
    for (index, step) in chosen.iter().enumerate() {
        if step.needs_build && !built {
            println!("\n=== building the workspace");
            let build_start = Instant::now();
            steps::build(scale)?;
            println!("=== built in {} s", build_start.elapsed().as_secs());
            times.push(time_line("build", build_start.elapsed()));
            built = true;
        }
        if built && scale != Scale::Full && background.is_empty() {
            background = BackgroundStep::start(scope, background_steps(&chosen[index..]), scale);
        }
        println!("\n=== {} ({} of {}): {}", step.name, index + 1, chosen.len(), step.about);
        let outcome;
        if step.load == Load::Background
            && let Some(started) = background.pop_front()
        {
            outcome = started.finish(step.name);
            times.push(time_line(step.name, outcome.duration) + ", in the background");
        } else {
            outcome = step.execute(scale);
            times.push(time_line(step.name, outcome.duration));
        }
        if outcome.tally.failed > 0 {
            failed_steps.push(step.name);
        }
        total += outcome.tally;
    }
    times.push(time_line("total", start.elapsed()));
    println!("\n=== times\n{}", times.join("\n"));
    // Repeat the failures for readers who see only the end of a long log.
    for report in &total.failures {
        println!("\n=== failed: {report}");
    }
    if total.failed > 0 {
        println!("\nrerun the failed steps with: {} {}", scale.command(), failed_steps.join(" "));
    } else if scale == Scale::Quick {
        println!("\nThis was the quick run; --rest runs the slower tests.");
    }
    println!("\n{total}");
    Ok(u8::from(total.failed > 0))
}

fn time_line(name: &str, duration: Duration) -> String {
    format!("{name:<10} {:>5} s", duration.as_secs())
}

fn choose(names: &[String], scale: Scale) -> Result<Vec<&'static Step>, Error> {
    if names.is_empty() {
        return Ok(steps::ALL.iter().filter(|step| steps::runs_by_default(step.name, scale)).collect());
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
    use std::process::Command;

    use super::tally::{check, concurrently};
    use super::*;

    fn background_of(names: &[&str]) -> Vec<&'static str> {
        let names: Vec<_> = names.iter().map(|name| name.to_string()).collect();
        background_steps(&choose(&names, Scale::Quick).unwrap()).iter().map(|step| step.name).collect()
    }

    #[test]
    fn the_quick_run_and_the_rest_include_every_step_except_chart_and_package() {
        let quick = choose(&[], Scale::Quick).unwrap();
        let rest = choose(&[], Scale::Rest).unwrap();
        for step in steps::ALL {
            let is_run = quick.iter().chain(&rest).any(|chosen| chosen.name == step.name);
            assert_eq!(is_run, !matches!(step.name, "chart" | "package"), "{}", step.name);
        }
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
            let started = BackgroundStep::start(scope, vec![&echo, &fail], Scale::Quick);
            let results: Vec<_> = started
                .iter()
                .map(|step| (step.lines.recv().unwrap(), step.outcome.recv().unwrap().tally))
                .collect();
            assert_eq!(results[0], ("from a child".into(), Tally::success()));
            assert_eq!(results[1], ("xtask: the cause".into(), Tally::failure("the cause".into())));
        });
    }
}
