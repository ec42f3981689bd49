//! Runs conformance cases sequentially and prints one result line for each.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use super::backend::Backend;
use super::harness::Harness;

/// A named test of one fabric guarantee.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub name: &'static str,
    pub run: fn(&Harness<'_>),
    pub category: Category,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// Runs on every backend.
    General,
    /// Runs on every backend, and additionally under packet loss.
    LossSensitive,
    /// Runs only on backends that listen on real TCP sockets.
    RealSockets,
}

#[derive(Debug, Default)]
pub struct Summary {
    pub passed: usize,
    pub failed: Vec<&'static str>,
}

/// Runs the cases whose name contains `filter`, each on a fresh backend for isolation.
pub fn run(cases: &[Case], filter: &str, make_backend: &dyn Fn() -> Box<dyn Backend>) -> Summary {
    let mut summary = Summary::default();
    for case in cases.iter().filter(|case| case.name.contains(filter)) {
        let backend = make_backend();
        if case.category == Category::RealSockets && !backend.uses_real_sockets() {
            continue;
        }
        let started = Instant::now();
        match run_case(case, &*backend) {
            Ok(()) => {
                summary.passed += 1;
                print_line(&format!("ok      {} ({:.1} s)", case.name, started.elapsed().as_secs_f32()));
            }
            Err(what) => {
                summary.failed.push(case.name);
                print_line(&format!("FAILED  {}\n        {what}", case.name));
            }
        }
    }
    print_line(&format!("{} passed, {} failed", summary.passed, summary.failed.len()));
    summary
}

fn run_case(case: &Case, backend: &dyn Backend) -> Result<(), String> {
    let harness = Harness::new(backend);
    let outcome = catch_unwind(AssertUnwindSafe(|| (case.run)(&harness)));
    match outcome {
        Ok(()) => harness.check_invariants(),
        Err(panic) => Err(match panic.downcast::<String>() {
            Ok(what) => *what,
            Err(panic) => (*panic.downcast::<&str>().unwrap_or(Box::new("panicked"))).to_string(),
        }),
    }
}

/// Prints and flushes a line, so that progress is visible even if the run is killed.
fn print_line(line: &str) {
    let mut out = std::io::stdout().lock();
    // Ignore a closed stdout: the exit code still reports the result.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
