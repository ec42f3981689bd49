//! Runs the commands of one suite, labels and records their output, and adds up their results.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::io::{BufRead, BufReader};
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::RecvTimeoutError;
use indicatif::ProgressBar;
use rustix::thread::{CapabilitySet, capabilities};

use super::framework::{Framework, TestResult, function_of, without_parameters};
use super::repeat::{Attempt, Budget, FAILURE_BUDGET, Rate, TEST_TIME, under_load};
use super::scale::Scale;
use super::suites::Load;
use super::tally::Tally;
use crate::error::{Context, Error};
use crate::{java, paths};

/// How many final lines of a failed command are repeated at the end of the run.
const TAIL_LINES: usize = 80;
/// How long to wait for more output after a command has exited. A daemon may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the directory that has the output of each suite's latest run.
pub(super) fn log_dir() -> PathBuf {
    paths::target().join("test-logs")
}

pub(super) struct Outcome {
    pub(super) tally: Tally,
    pub(super) duration: Duration,
}

/// A command that has exited.
struct Exit {
    has_succeeded: bool,
    /// The sum of the summaries that it has printed.
    tally: Tally,
    /// The command, its status and its last lines.
    report: String,
    duration: Duration,
}

impl Exit {
    /// Returns whether a test runner has exited with 0, reported no failure and run at least one test.
    fn has_passed_tests(&self) -> bool {
        self.has_succeeded && self.tally.passed > 0 && self.tally.failed == 0
    }
}

pub(super) struct Runner {
    name: &'static str,
    pub(super) scale: Scale,
    load: Load,
    /// The names of the test functions that are repeated under load.
    changed_tests: BTreeSet<String>,
    spinner: ProgressBar,
    tally: Mutex<Tally>,
    log: Mutex<Vec<String>>,
}

impl Runner {
    pub(super) fn new(name: &'static str, scale: Scale, load: Load, spinner: ProgressBar) -> Self {
        Self {
            name,
            scale,
            load,
            changed_tests: BTreeSet::new(),
            spinner,
            tally: Mutex::default(),
            log: Mutex::default(),
        }
    }

    pub(super) fn with_changed_tests(self, changed_tests: BTreeSet<String>) -> Self {
        Self { changed_tests, ..self }
    }

    /// Runs a suite. Its errors and panics count as failures, so that the other suites continue.
    pub(super) fn execute(self, suite: impl FnOnce(&Self) -> Result<(), Error>) -> Outcome {
        let start = Instant::now();
        match panic::catch_unwind(AssertUnwindSafe(|| self.begin().and_then(|()| suite(&self)))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.fail(&error.describe()),
            Err(payload) => self.fail(payload.downcast_ref().map_or("the suite panicked", String::as_str)),
        }
        // Nodes that run outside a `Sandbox`, such as those of Python and Java, report here.
        if let Ok(violations) = fs::read_to_string(self.file("violations")) {
            self.fail(&violations);
        }
        let log = self.log.lock().expect("no holder panics").join("\n");
        if let Err(error) = fs::write(self.file("log"), log + "\n") {
            self.fail(&format!("cannot write {}: {error}", self.file("log").display()));
        }
        let tally = self.tally.into_inner().expect("no holder panics");
        let verdict = if tally.failed == 0 { "ok" } else { "FAILED" };
        let duration = start.elapsed();
        self.spinner.suspend(|| println!("=== {}: {verdict}, {tally}, {} s", self.name, duration.as_secs()));
        Outcome { tally, duration }
    }

    fn begin(&self) -> Result<(), Error> {
        fs::create_dir_all(log_dir()).context(|| format!("create {}", log_dir().display()))?;
        // The file exists only if an earlier run had violations.
        let _ = fs::remove_file(self.file("violations"));
        Ok(())
    }

    fn file(&self, extension: &str) -> PathBuf {
        log_dir().join(format!("{}.{extension}", self.name.replace('/', "-")))
    }

    pub(super) fn print(&self, line: &str) {
        self.spinner.suspend(|| println!("{} | {line}", self.name));
        self.log(line);
    }

    fn log(&self, line: &str) {
        self.log.lock().expect("no holder panics").push(line.into());
    }

    fn record(&self, tally: Tally) {
        *self.tally.lock().expect("no holder panics") += tally;
    }

    pub(super) fn pass(&self) {
        self.record(Tally::success());
    }

    pub(super) fn fail(&self, report: &str) {
        self.print(report);
        self.record(Tally::failure(format!("{}: {report}", self.name)));
    }

    /// Runs a tool that only reads sources, as a single test. It is not repeated, because it would say the
    /// same.
    pub(super) fn lint(&self, command: &Command) -> Result<(), Error> {
        let exit = self.run(command, None, |line| self.print(line))?;
        self.record(if exit.has_succeeded { Tally::success() } else { Tally::failure(exit.report) });
        Ok(())
    }

    /// Runs a command as a single test that passes if it exits with 0. If it fails, it is repeated.
    pub(super) fn check(&self, command: &Command) -> Result<(), Error> {
        let exit = self.run(command, None, |line| self.print(line))?;
        if exit.has_succeeded {
            self.pass();
            return Ok(());
        }
        self.record(Tally::failure(exit.report));
        self.repeat_failed(&command_line(command), exit.duration, |limit| {
            let exit = self.run(command, Some(limit), |line| self.log(line))?;
            Ok(if exit.has_succeeded { Attempt::Passed } else { Attempt::Failed(exit.report) })
        });
        Ok(())
    }

    /// Checks all commands at the same time.
    pub(super) fn check_concurrently(&self, commands: &[Command]) -> Result<(), Error> {
        thread::scope(|scope| {
            let threads: Vec<_> =
                commands.iter().map(|command| scope.spawn(|| self.check(command))).collect();
            for thread in threads {
                thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))?;
            }
            Ok(())
        })
    }

    /// Runs a program that prints a summary of its tests. If it fails, it is repeated as a whole.
    pub(super) fn count(&self, command: &Command) -> Result<(), Error> {
        let exit = self.run(command, None, |line| self.print(line))?;
        self.record_tests(&exit);
        if !exit.has_passed_tests() {
            self.repeat_failed(&command_line(command), exit.duration, |limit| {
                let exit = self.run(command, Some(limit), |line| self.log(line))?;
                Ok(if exit.has_passed_tests() { Attempt::Passed } else { Attempt::Failed(exit.report) })
            });
        }
        Ok(())
    }

    /// Runs the tests of a framework, and repeats those that fail or have changed. `only` prepares the
    /// command for one of them.
    pub(super) fn count_each(
        &self,
        framework: Framework,
        mut all: Command,
        only: impl Fn(&str) -> Result<Command, Error>,
    ) -> Result<(), Error> {
        if !self.changed_tests.is_empty() {
            all.args(framework.naming_all_tests());
        }
        let mut failed = BTreeSet::new();
        let mut changed = BTreeSet::new();
        let exit = self.run(&all, None, |line| {
            self.print(line);
            let Some(TestResult { test, has_passed }) = framework.parse(line) else { return };
            if !has_passed {
                failed.insert(test);
            } else if self.changed_tests.contains(function_of(&test)) {
                changed.insert(without_parameters(&test).to_owned());
            }
        })?;
        self.record_tests(&exit);
        if !exit.has_passed_tests() && failed.is_empty() {
            self.record_rate("nothing was repeated, because the output names no failed test");
        }
        for test in &failed {
            self.repeat_failed(test, Duration::ZERO, |limit| self.attempt(&only(test)?, limit));
        }
        for test in changed.difference(&failed) {
            self.repeat_changed(test, &only(test)?);
        }
        Ok(())
    }

    /// Repeats a test that has passed, under load. It fails if any repeat does.
    fn repeat_changed(&self, test: &str, command: &Command) {
        self.print(&format!("--- repeating {test} under load, because it has changed"));
        let budget = Budget::new(TEST_TIME);
        let rate =
            under_load(|| Rate::measure(&budget, Duration::ZERO, |limit| self.attempt(command, limit)));
        self.record_rate(&format!("{test}: under load, {rate}"));
        self.record(Tally { repeated_changes: [function_of(test).into()].into(), ..Tally::default() });
        if let Some(report) = rate.failures.first() {
            self.record(Tally::failure(report.clone()));
        } else if rate.repeats == 0 {
            self.fail(&format!("{test} has not passed once under load"));
        }
    }

    /// Runs the command of a framework for one test.
    fn attempt(&self, command: &Command, limit: Duration) -> Result<Attempt, Error> {
        let exit = self.run(command, Some(limit), |line| self.log(line))?;
        if exit.has_passed_tests() {
            return Ok(Attempt::Passed);
        }
        if exit.tally == Tally::default() && exit.duration < limit {
            return Err(Error::Usage(format!("`{}` has run no test", command_line(command))));
        }
        Ok(Attempt::Failed(exit.report))
    }

    fn record_tests(&self, exit: &Exit) {
        let mut tally = exit.tally.clone();
        if !exit.has_passed_tests() {
            tally.failed = tally.failed.max(1);
            tally.failures.push(exit.report.clone());
        }
        self.record(tally);
    }

    /// Measures how often a test fails whose failure has been recorded. See [`Rate::measure`].
    pub(super) fn repeat_failed(
        &self,
        test: &str,
        expected: Duration,
        attempt: impl FnMut(Duration) -> Result<Attempt, Error>,
    ) {
        self.print(&format!("--- repeating {test}, which has failed"));
        let rate = Rate::measure(&FAILURE_BUDGET, expected, attempt);
        self.record_rate(&format!("{test}: after its failure, {rate}"));
    }

    fn record_rate(&self, text: &str) {
        self.print(&format!("--- {text}"));
        self.record(Tally { rates: vec![format!("{}: {text}", self.name)], ..Tally::default() });
    }

    /// Returns the command with the suite's environment, in a mount namespace of its own.
    ///
    /// Some suites create mount namespaces. Without this separation, those would get copies of other suites'
    /// mounts, whose daemons could then not exit when they are unmounted.
    pub(super) fn confine(&self, command: &Command) -> Command {
        self.confine_within(command, None)
    }

    /// Confines a command. Only repeats have a `limit`.
    fn confine_within(&self, command: &Command, limit: Option<Duration>) -> Command {
        let mut confined = Command::new("unshare");
        // Without the privilege, the suites that mount nothing can still run.
        if capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN)) {
            confined.arg("--mount");
        }
        if let Some(limit) = limit {
            // At idle priority, a repeat could use up its time without running. A limit of 0 would mean none.
            confined.args(["timeout", "--kill-after=30", &(limit.as_secs() + 1).to_string()]);
        } else if self.load == Load::Background {
            confined.args(["chrt", "--idle", "0"]);
        }
        confined.arg(command.get_program()).args(command.get_args());
        confined.current_dir(command.get_current_dir().unwrap_or(&paths::workspace()));
        java::export_agent(self.scale.export(&mut confined));
        confined.env("SCIFS_VIOLATION_LOG", self.file("violations"));
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => confined.env(name, value),
                None => confined.env_remove(name),
            };
        }
        confined
    }

    /// Runs a command, and passes each line of its output to `on_line`.
    fn run(
        &self,
        command: &Command,
        limit: Option<Duration>,
        mut on_line: impl FnMut(&str),
    ) -> Result<Exit, Error> {
        let start = Instant::now();
        let name = command_line(command);
        let (reader, writer) = std::io::pipe().context(|| "create a pipe".into())?;
        let stdout = writer.try_clone().context(|| "duplicate a pipe".into())?;
        let child =
            self.confine_within(command, limit).stdin(Stdio::null()).stdout(stdout).stderr(writer).spawn();
        let mut child = child.map_err(|source| Error::Spawn { program: name.clone(), source })?;

        let (sender, lines) = crossbeam_channel::unbounded();
        thread::spawn(move || {
            let mut lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
            lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).trim_end().to_owned()))
        });
        let mut tail = VecDeque::new();
        let mut tally = Tally::default();
        let mut exited = false;
        loop {
            match lines.recv_timeout(DRAIN_TIMEOUT) {
                Ok(line) => {
                    on_line(&line);
                    tally += Tally::from_summary(&line);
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
        let report = format!("{}: {name} ({status})\n{}", self.name, Vec::from(tail).join("\n"));
        Ok(Exit { has_succeeded: status.success(), tally, report, duration: start.elapsed() })
    }
}

fn command_line(command: &Command) -> String {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn runner(name: &'static str) -> Runner {
        Runner::new(name, Scale::Small, Load::Light, ProgressBar::hidden())
    }

    /// Keeps the script out of the command line, which a report repeats.
    fn shell(script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", "eval \"$SCRIPT\""]).env("SCRIPT", script);
        shell
    }

    fn sh(script: &str) -> Tally {
        runner("xtask/shell").execute(|runner| runner.count(&shell(script))).tally
    }

    #[test]
    fn a_runner_fails_without_tests_or_with_a_nonzero_exit_code() {
        assert_eq!(sh("true").to_string(), "0 passed, 1 failed");
        assert_eq!(sh("echo 3 passed, 0 failed; exit 1").to_string(), "3 passed, 1 failed");
        assert_eq!(sh("echo 3 passed, 0 failed"), Tally { passed: 3, ..Tally::default() });
    }

    #[test]
    fn a_failure_report_has_the_output_and_the_exit_status() {
        assert!(sh("echo slow FAILED; echo 3 passed, 1 failed").failures[0].contains("slow FAILED"));
        assert!(sh("seq 1000; echo the cause >&2; exit 1").failures[0].ends_with("the cause"));
        assert!(sh("kill -9 $$").failures[0].contains("signal: 9"));
    }

    /// Prepares a test that fails in the runs 1, 6 and 11, and prints its result as pytest would.
    fn flaky(dir: &tempfile::TempDir) -> Command {
        let mut command = shell(
            "echo >>runs
            if [ $(($(wc -l <runs) % 5)) = 1 ]; then echo FAILED a.py::f; echo 0 passed, 1 failed; exit 1; fi
            echo PASSED a.py::f; echo 1 passed, 0 failed",
        );
        // The shell takes the options for pytest as its positional parameters.
        command.current_dir(dir.path());
        command
    }

    #[test]
    fn a_flaky_test_of_any_kind_stays_failed_and_gets_its_rate() {
        type Run = fn(&Runner, &tempfile::TempDir) -> Result<(), Error>;
        let kinds: [Run; 3] = [
            |runner, dir| runner.check(&flaky(dir)),
            |runner, dir| runner.count(&flaky(dir)),
            |runner, dir| runner.count_each(Framework::Pytest, flaky(dir), |_| Ok(flaky(dir))),
        ];
        for run in kinds {
            let dir = tempfile::tempdir().unwrap();
            let tally = runner("xtask/flaky").execute(|runner| run(runner, &dir)).tally;
            assert_eq!(tally.to_string(), "0 passed, 1 failed");
            assert!(tally.rates.concat().ends_with("2 of 10 repeats failed"), "{tally:?}");
        }
    }

    #[test]
    fn a_changed_test_that_fails_only_in_a_repeat_fails_the_suite() {
        for (changed, expected) in [("f", "1 passed, 1 failed"), ("g", "1 passed, 0 failed")] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("runs"), "\n").unwrap();
            let run =
                |runner: &Runner| runner.count_each(Framework::Pytest, flaky(&dir), |_| Ok(flaky(&dir)));
            let tally =
                runner("xtask/changed").with_changed_tests([changed.into()].into()).execute(run).tally;
            assert_eq!(tally.to_string(), expected);
        }
    }

    #[test]
    fn a_repeat_that_selects_no_test_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        let run =
            |runner: &Runner| runner.count_each(Framework::Pytest, flaky(&dir), |_| Ok(shell("exit 4")));
        let rates = runner("xtask/unselected").execute(run).tally.rates.concat();
        assert!(rates.contains("0 of 0 repeats failed") && rates.contains("has run no test"), "{rates}");
    }

    #[test]
    fn a_repeat_that_hangs_is_ended() {
        let exit = runner("xtask/hang").run(&shell("sleep 1000"), Some(Duration::ZERO), |_| ()).unwrap();
        assert!(!exit.has_succeeded);
    }

    #[test]
    fn a_protocol_violation_and_a_panic_each_fail_the_suite() {
        let outcome = runner("xtask/violation").execute(|runner| {
            runner.check(&shell("echo two owners > \"$SCIFS_VIOLATION_LOG\""))?;
            panic!("expected by the test");
        });
        assert_eq!(outcome.tally.failed, 2);
        assert!(outcome.tally.failures[1].contains("two owners"));
    }
}
