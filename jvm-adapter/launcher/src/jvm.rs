//! Starts the JVM of one rank and interprets its exit.

use std::ffi::{OsStr, OsString};
use std::io::{self, PipeReader, Read};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::arguments::without_jar_option;
use super::error::{IoContext, JavaError};
use super::protocol::{Cluster, Failure, Job, Outcome, Start, describe_process, signal_name};
use super::sys::tie_to_parent;

/// How long to wait for a JVM after SIGKILL. Without a quorum, closing its files takes several timeouts.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_millis(500);
const REPORT_BYTES_MAX: usize = 1024;

/// The parts of the command line that all ranks share.
#[derive(Debug)]
pub(crate) struct Template<'a> {
    pub(crate) java: PathBuf,
    pub(crate) image: PathBuf,
    pub(crate) jar: PathBuf,
    pub(crate) library: PathBuf,
    pub(crate) local: &'a [String],
    pub(crate) cache: &'a [String],
    pub(crate) native_everywhere: &'a [String],
    pub(crate) place: &'a [String],
    pub(crate) arguments: &'a [OsString],
}

#[derive(Debug)]
pub(crate) struct Jvm {
    rank: u32,
    child: Child,
    /// The pipe to which the adapter writes its reason before it kills the JVM.
    report: PipeReader,
    is_reaped: bool,
}

impl Jvm {
    /// Starts a JVM that is killed when the calling thread exits.
    pub(crate) fn spawn(
        template: &Template<'_>,
        job: &Job,
        start: &Start,
        rank: u32,
        heap: &Path,
    ) -> Result<Self, JavaError> {
        let (report, writer) = io::pipe().context("create", "a pipe")?;
        rustix::io::ioctl_fionbio(&report, true).context("configure", "a pipe")?;
        let option = |prefix: &str, path: &Path| [prefix.as_ref(), path.as_os_str()].join(OsStr::new(""));
        let mut command = Command::new(&template.java);
        if job.debug_port.is_some() {
            command.args(debug_options(&template.library, &job.debug_socket(rank)));
        }
        for (property, values, separator) in [
            ("local", template.local, "\n"),
            ("cache", template.cache, "\n"),
            ("nativeEverywhere", template.native_everywhere, ","),
            ("place", template.place, "\n"),
        ] {
            if !values.is_empty() {
                command.arg(format!("-Dscifs.{property}={}", values.join(separator)));
            }
        }
        command
            .arg(option("@", &template.image.join("java.args")))
            .arg("--patch-module")
            .arg(option("java.base=", &template.image.join("java.base.jar")))
            .arg(option("-javaagent:", &template.jar))
            .arg(option("-Dscifs.image=", &template.image))
            .arg(option("-Dscifs.library=", &template.library))
            .arg(option("-Dscifs.heap=", heap))
            .arg(format!("-Dscifs.trustHeapWriters={}", job.trusts_heap_writers))
            .arg(format!("-Dscifs.job={}", start.id))
            .arg(format!("-Dscifs.rank={rank}"))
            .arg(format!("-Dscifs.size={}", start.size))
            .arg(format!("-Dscifs.report={}", writer.as_raw_fd()));
        if matches!(&job.cluster, Cluster::Mounted(it) if it.heap_file.is_some()) {
            command.arg("-Dscifs.lastingHeap=true");
        }
        if rank == 0 {
            command.args(template.arguments);
        } else {
            command.args(without_jar_option(template.arguments));
            // The terminal's signals reach only the foreground process group.
            command.stdin(Stdio::piped()).stdout(io::stderr()).process_group(0);
        }
        let child = tie_to_parent(&mut command, Some(writer.as_raw_fd())).spawn();
        Ok(Self { rank, child: child.context("run", &template.java)?, report, is_reaped: false })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn is_reaped(&self) -> bool {
        self.is_reaped
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if !self.is_reaped {
            // A child that has not been reaped always exists.
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }

    /// Tells the JVM of a rank other than 0 to exit.
    pub(crate) fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Returns the outcome once, after the JVM has exited. `received` lists the signals sent to the job.
    pub(crate) fn reap(&mut self, received: &[i32]) -> Option<Outcome> {
        if self.is_reaped {
            return None;
        }
        let status = self.child.try_wait().ok().flatten()?;
        self.is_reaped = true;
        remove_tool_files(self.pid());
        let mut report = [0; REPORT_BYTES_MAX];
        let length = self.report.read(&mut report).unwrap_or(0);
        let report = String::from_utf8_lossy(&report[..length]);
        Some(self.interpret(status, report.lines().next(), received))
    }

    fn interpret(&self, status: ExitStatus, report: Option<&str>, received: &[i32]) -> Outcome {
        let jvm = format!("the JVM of rank {} ({})", self.rank, describe_process(self.pid()));
        let code = status.code().unwrap_or_default();
        match (status.signal(), report) {
            (None, _) if self.rank == 0 => Outcome::Exited(code as u8),
            (_, Some(report)) => Outcome::Symptom(format!("{jvm} stopped: {report}")),
            // An invalid option makes all JVMs exit, and then the status of rank 0 counts.
            (None, None) => Outcome::Symptom(format!("{jvm} exited early with status {code}")),
            // The JVM had not installed its signal handlers yet.
            (Some(signal), None) if self.rank == 0 && received.contains(&signal) => {
                Outcome::Exited(128 + signal as u8)
            }
            (Some(signal), None) => {
                Outcome::Failed(Failure::new(&format!("{jvm} was killed by {}", signal_name(signal))))
            }
        }
    }
}

/// Starts the JDK's debug agent with the adapter's library as its transport. The JDK's own transport listens
/// on a TCP port, which every user of the machine can reach.
fn debug_options(library: &Path, socket: &str) -> [String; 2] {
    // The agent looks for `libNAME.so` on the boot library path, to which the property appends.
    let dir = library.parent().unwrap_or(library);
    let stem = library.file_stem().unwrap_or_default().to_string_lossy();
    let name = stem.strip_prefix("lib").unwrap_or(&stem);
    [
        format!("-Dsun.boot.library.path={}", dir.display()),
        format!("-agentlib:jdwp=transport={name},server=y,suspend=n,quiet=y,address={socket}"),
    ]
}

/// Removes the files through which jps(1) and jcmd(1) find a JVM, which a killed one leaves behind.
pub(crate) fn remove_tool_files(pid: u32) {
    // HotSpot ignores TMPDIR.
    let _ = std::fs::remove_file(format!("/tmp/.java_pid{pid}"));
    if let Ok(Some(user)) = nix::unistd::User::from_uid(nix::unistd::geteuid()) {
        let _ = std::fs::remove_file(format!("/tmp/hsperfdata_{}/{pid}", user.name));
    }
}
