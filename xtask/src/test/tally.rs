//! Runs test commands with live output and adds up their results.

use std::collections::VecDeque;
use std::fmt;
use std::io::{BufRead, BufReader};
use std::ops::AddAssign;
use std::process::{Command, Stdio};
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;

use super::output;
use crate::error::{Context, Error};

/// How many final lines of a failed command are repeated at the end of the run.
const TAIL_LINES: usize = 80;
/// How long to wait for more output after a command has exited. A daemon may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    /// A report for each failed command.
    pub(crate) failures: Vec<String>,
}

impl Tally {
    pub(crate) fn success() -> Self {
        Self { passed: 1, ..Self::default() }
    }

    pub(crate) fn failure(report: String) -> Self {
        Self { passed: 0, failed: 1, failures: vec![report] }
    }

    /// Parses the summary line of nextest, libtest, pjdfstest, pytest, Maven Surefire or our own runners.
    fn from_summary(line: &str) -> Self {
        let words: Vec<_> = line.split([' ', ',', ';']).filter(|word| !word.is_empty()).collect();
        let number = |label| words.windows(2).find(|pair| pair[1] == label)?[0].parse().ok();
        let [passed, failed] = ["passed", "failed"].map(|label| number(label).unwrap_or(0));
        match words[..] {
            ["Summary" | "Summary:", ..] | ["test", "result:", ..] | [_, "passed", _, "failed", ..] => {
                Self { passed, failed, failures: Vec::new() }
            }
            // pytest frames its summary with equals signs.
            [first, .., "in", _, _] | [first, .., "in", _, _, _] if first.starts_with("==") => {
                Self { passed, failed, failures: Vec::new() }
            }
            // The line for a single class continues with the elapsed time.
            [_, "Tests", "run:", run, "Failures:", failures, "Errors:", errors, "Skipped:", skipped] => {
                let [run, failures, errors, skipped] =
                    [run, failures, errors, skipped].map(|count| count.parse::<u64>().unwrap_or(0));
                let failed = failures + errors;
                Self { passed: run.saturating_sub(failed + skipped), failed, failures: Vec::new() }
            }
            _ => Self::default(),
        }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.failures.extend(other.failures);
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} passed, {} failed", self.passed, self.failed)
    }
}

/// Runs a command as a single test that passes if it exits with 0.
pub(crate) fn check(command: &mut Command) -> Result<Tally, Error> {
    let (success, report) = run(command, |_| ())?;
    Ok(if success { Tally::success() } else { Tally::failure(report) })
}

/// Runs a test runner. It must exit with 0, report no failure and have run at least one test.
pub(crate) fn count(command: &mut Command) -> Result<Tally, Error> {
    let mut tally = Tally::default();
    let (success, report) = run(command, |line| tally += Tally::from_summary(line))?;
    if !success || tally.passed == 0 || tally.failed > 0 {
        tally.failed = tally.failed.max(1);
        tally.failures.push(report);
    }
    Ok(tally)
}

/// Runs all commands at the same time, each through `run`.
pub(crate) fn concurrently(
    commands: &mut [Command],
    run: fn(&mut Command) -> Result<Tally, Error>,
) -> Result<Tally, Error> {
    std::thread::scope(|scope| {
        let start = |command| {
            let queue = output::queue();
            scope.spawn(move || output::redirect(queue, || run(command)))
        };
        let threads: Vec<_> = commands.iter_mut().map(start).collect();
        let mut tally = Tally::default();
        for thread in threads {
            tally += thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(tally)
    })
}

/// Runs a command and echoes its output. Returns whether it succeeded, and a report with its last lines.
fn run(command: &mut Command, mut on_line: impl FnMut(&str)) -> Result<(bool, String), Error> {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let name = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    let (reader, writer) = std::io::pipe().context(|| "create a pipe".into())?;
    command
        .stdin(Stdio::null())
        .stdout(writer.try_clone().context(|| "duplicate a pipe".into())?)
        .stderr(writer);
    let mut child = command.spawn().map_err(|source| Error::Spawn { program: name.clone(), source })?;
    // Close our copies of the write end.
    command.stdout(Stdio::null()).stderr(Stdio::null());

    let (sender, lines) = crossbeam_channel::unbounded();
    std::thread::spawn(move || {
        let mut lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
        lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).trim_end().to_owned()))
    });
    let spinner = output::spinner(name.clone());
    let mut tail = VecDeque::new();
    let mut exited = false;
    loop {
        match lines.recv_timeout(DRAIN_TIMEOUT) {
            Ok(line) => {
                spinner.suspend(|| output::print(line.clone()));
                on_line(&line);
                if tail.len() == TAIL_LINES {
                    tail.pop_front();
                }
                tail.push_back(line);
            }
            Err(RecvTimeoutError::Timeout) if !exited => exited = !matches!(child.try_wait(), Ok(None)),
            Err(_) => break,
        }
    }
    let status = child.wait().context(|| format!("wait for {name}"))?;
    Ok((status.success(), format!("{name} ({status})\n{}", Vec::from(tail).join("\n"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(tally: &Tally) -> (u64, u64) {
        (tally.passed, tally.failed)
    }

    fn sh(script: &str) -> Tally {
        count(Command::new("sh").args(["-c", "eval \"$SCRIPT\""]).env("SCRIPT", script)).unwrap()
    }

    #[test]
    fn only_summary_lines_are_counted() {
        let parse = |line| counts(&Tally::from_summary(line));
        assert_eq!(parse("test result: FAILED. 5 passed; 2 failed; 0 ignored"), (5, 2));
        assert_eq!(parse("   Summary [ 1.2s] 9 tests run: 9 passed (1 slow), 3 skipped"), (9, 0));
        assert_eq!(parse("Summary: 1 failed, 2 skipped, 3 passed"), (3, 1));
        assert_eq!(parse("7 passed, 1 failed"), (7, 1));
        assert_eq!(parse("==== 1 failed, 7 passed in 61.20s (0:01:01) ===="), (7, 1));
        assert_eq!(parse("[ERROR] Tests run: 9, Failures: 1, Errors: 2, Skipped: 1"), (5, 3));
        assert_eq!(
            parse("[INFO] Tests run: 9, Failures: 0, Errors: 0, Skipped: 0, Time elapsed: 1 s"),
            (0, 0)
        );
        assert_eq!(parse("7 passed the exam, 1 failed"), (0, 0));
        assert_eq!(parse("test a_thing ... ok"), (0, 0));
    }

    #[test]
    fn a_runner_fails_without_tests_or_with_a_nonzero_exit_code() {
        assert_eq!(counts(&sh("true")), (0, 1));
        assert_eq!(counts(&sh("echo 3 passed, 0 failed; exit 1")), (3, 1));
        assert_eq!(sh("echo 3 passed, 0 failed"), Tally { passed: 3, ..Tally::default() });
    }

    #[test]
    fn a_failure_report_has_the_output_and_the_exit_status() {
        assert!(sh("echo slow FAILED; echo 3 passed, 1 failed").failures[0].contains("slow FAILED"));
        assert!(sh("seq 1000; echo the cause >&2; exit 1").failures[0].ends_with("the cause"));
        assert!(sh("kill -9 $$").failures[0].contains("signal: 9"));
    }
}
