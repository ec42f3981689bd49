//! Runs the commands of one suite, labels and records their output, and adds up their results.

use std::collections::VecDeque;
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

pub(super) struct Runner {
    name: &'static str,
    pub(super) scale: Scale,
    load: Load,
    spinner: ProgressBar,
    tally: Mutex<Tally>,
    log: Mutex<Vec<String>>,
}

impl Runner {
    pub(super) fn new(name: &'static str, scale: Scale, load: Load, spinner: ProgressBar) -> Self {
        Self { name, scale, load, spinner, tally: Mutex::default(), log: Mutex::default() }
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

    /// Runs a command as a single test that passes if it exits with 0.
    pub(super) fn check(&self, command: &Command) -> Result<(), Error> {
        let (success, report) = self.run(command, |_| ())?;
        self.record(if success { Tally::success() } else { Tally::failure(report) });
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

    /// Runs a test runner. It must exit with 0, report no failure and have run at least one test.
    pub(super) fn count(&self, command: &Command) -> Result<(), Error> {
        let mut tally = Tally::default();
        let (success, report) = self.run(command, |line| tally += Tally::from_summary(line))?;
        if !success || tally.passed == 0 || tally.failed > 0 {
            tally.failed = tally.failed.max(1);
            tally.failures.push(report);
        }
        self.record(tally);
        Ok(())
    }

    /// Returns the command with the suite's environment, in a mount namespace of its own.
    ///
    /// Some suites create mount namespaces. Without this separation, those would get copies of other suites'
    /// mounts, whose daemons could then not exit when they are unmounted.
    pub(super) fn confine(&self, command: &Command) -> Command {
        let mut confined = Command::new("unshare");
        // Without the privilege, the suites that mount nothing can still run.
        if capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN)) {
            confined.arg("--mount");
        }
        if self.load == Load::Background {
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

    /// Runs a command and echoes its output. Returns whether it succeeded, and a report with its last lines.
    fn run(&self, command: &Command, mut on_line: impl FnMut(&str)) -> Result<(bool, String), Error> {
        let words = [command.get_program()].into_iter().chain(command.get_args());
        let name = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
        let (reader, writer) = std::io::pipe().context(|| "create a pipe".into())?;
        let stdout = writer.try_clone().context(|| "duplicate a pipe".into())?;
        let child = self.confine(command).stdin(Stdio::null()).stdout(stdout).stderr(writer).spawn();
        let mut child = child.map_err(|source| Error::Spawn { program: name.clone(), source })?;

        let (sender, lines) = crossbeam_channel::unbounded();
        thread::spawn(move || {
            let mut lines = BufReader::new(reader).split(b'\n').map_while(Result::ok);
            lines.try_for_each(|line| sender.send(String::from_utf8_lossy(&line).trim_end().to_owned()))
        });
        let mut tail = VecDeque::new();
        let mut exited = false;
        loop {
            match lines.recv_timeout(DRAIN_TIMEOUT) {
                Ok(line) => {
                    self.print(&line);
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
        Ok((status.success(), format!("{}: {name} ({status})\n{}", self.name, Vec::from(tail).join("\n"))))
    }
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
