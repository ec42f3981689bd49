//! The background process: a fresh one of the same program, not a fork, so that no thread and no device is ever copied.
//!
//! Its standard output is a pipe to the one that started it, and carries one line: `ready`, or the exit code and the
//! sentence of what went wrong. Then it has no terminal, no standard files and no current folder any more. It logs to
//! syslog (the journal listens there), and where there is none to a file beside its control socket.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{Plan, serve, this_program};
use crate::cli::CliError;
use crate::daemon::control;
use crate::exit::Exit;
use scios::node::NodeConfig;

const READY: &str = "ready";
/// Where syslog and the journal listen.
const SYSLOG: &str = "/dev/log";
/// A longer log is begun anew; its end is kept beside it. Only where there is no syslog, which would see to that.
const LOG_BYTES_MAX: u64 = 16 << 20;
/// Nodes without a name get a new one, and a new log, each time.
const LOGS_OF_ENDED_NODES_MAX: usize = 32;
/// Whoever looks at a terminal is told after that time that it's still going on.
const PROGRESS_EVERY: Duration = Duration::from_secs(3);
const SENTENCE_BYTES_MAX: u64 = 64 * 1024;

/// Starts the background process with the arguments of this one and waits for its line.
pub(super) fn start(mountpoint: &Path) -> Result<(), CliError> {
    let program = this_program();
    let mut child = Command::new(&program)
        .arg("--daemon")
        .args(std::env::args_os().skip(1))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|source| CliError::Background { program, source })?;
    let said = child.stdout.take().map(|output| listen(output, mountpoint)).unwrap_or_default();
    let mut lines = said.lines();
    match lines.next() {
        Some(READY) => Ok(()),
        Some(code) if !code.is_empty() => Err(CliError::Reported {
            exit: code.parse().ok().and_then(Exit::from_code).unwrap_or(Exit::Internal),
            sentence: lines.collect::<Vec<_>>().join("\n"),
        }),
        _ => {
            let how = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
            Err(CliError::Died(how))
        }
    }
}

/// Everything that the background process says until it lets go of the pipe.
fn listen(output: ChildStdout, mountpoint: &Path) -> String {
    if io::stderr().is_terminal() {
        show_progress(&output, mountpoint);
    }
    let mut said = Vec::new();
    // What could not be read is as if it had not been said.
    let _ = output.take(SENTENCE_BYTES_MAX).read_to_end(&mut said);
    String::from_utf8_lossy(&said).into_owned()
}

/// Tells whoever waits that it's still going on, until there is something to read.
fn show_progress(output: &ChildStdout, mountpoint: &Path) {
    let begun = Instant::now();
    let pause = Timespec { tv_sec: PROGRESS_EVERY.as_secs() as i64, tv_nsec: 0 };
    loop {
        match poll(&mut [PollFd::new(output, PollFlags::IN)], Some(&pause)) {
            Ok(0) => {
                let waited_s = begun.elapsed().as_secs();
                eprintln!("scifs: still mounting {} ({waited_s} s) ...", mountpoint.display());
            }
            Err(rustix::io::Errno::INTR) => {}
            _ => return,
        }
    }
}

/// Is the background process, from its first line to its end.
pub(super) fn be(plan: impl FnOnce() -> Result<Plan, CliError>) -> Result<(), CliError> {
    let (mut ready, mut new_log) = (false, None);
    let result = plan().and_then(|plan| {
        new_log = log(&plan.mount.node)?;
        // It fails for the leader of a group only, which a process that was just started isn't.
        let _ = rustix::process::setsid();
        std::env::set_current_dir("/").map_err(CliError::Detach)?;
        serve::run(plan, |line| {
            tracing::info!("{line}");
            ready = true;
            detach(READY)
        })
    });
    match result {
        Err(error) if !ready => {
            tracing::error!(%error, "could not mount");
            let exit = error.exit();
            // Nobody is there to hear it if this fails.
            let _ = detach(&format!("{}\n{error}", exit.code()));
            // It says no more than that.
            new_log.map(std::fs::remove_file);
            std::process::exit(exit.code().into());
        }
        Err(error) => {
            tracing::error!(%error, "ended");
            Err(error)
        }
        Ok(()) => Ok(()),
    }
}

/// Says the line and lets go of the standard files. Fails when nobody listened.
fn detach(line: &str) -> Result<(), CliError> {
    let mut output = io::stdout();
    let said = writeln!(output, "{line}").and_then(|()| output.flush());
    let null = OpenOptions::new().read(true).write(true).open("/dev/null").map_err(CliError::Detach)?;
    rustix::stdio::dup2_stdout(&null).map_err(|errno| CliError::Detach(errno.into()))?;
    if io::stderr().as_fd().try_clone_to_owned().is_ok_and(|stderr| !is_log(&stderr)) {
        rustix::stdio::dup2_stderr(&null).map_err(|errno| CliError::Detach(errno.into()))?;
    }
    said.map_err(|_| CliError::Abandoned)
}

/// Standard error is a log file if one was opened for it.
fn is_log(stderr: &impl AsFd) -> bool {
    rustix::fs::fcntl_getfl(stderr).is_ok_and(|flags| flags.contains(rustix::fs::OFlags::APPEND))
}

/// Begins to log. Gives the log's path if there was none before.
fn log(node: &NodeConfig) -> Result<Option<PathBuf>, CliError> {
    std::panic::set_hook(Box::new(|info| tracing::error!("{info}")));
    let socket = UnixDatagram::unbound().and_then(|socket| socket.connect(SYSLOG).map(|()| socket));
    if let Ok(socket) = socket {
        scios::logging::init_syslog(socket)?;
        return Ok(None);
    }
    let path = control::folder().join(format!("{}.log", node.name));
    let is_new = !path.exists();
    if is_new {
        forget_old_logs(&control::folder());
    }
    // Without a place to write to, it still tells whoever started it why it ends.
    if let Ok(file) = open_log(&path) {
        rustix::stdio::dup2_stderr(&file).map_err(|errno| CliError::Detach(errno.into()))?;
    }
    scios::logging::init(false)?;
    Ok(is_new.then_some(path))
}

/// Only the newest logs of nodes that have ended are kept. A node that is about to end may lose its log with them, if it is an old one.
fn forget_old_logs(folder: &Path) {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let of_ended = entries.map(|entry| entry.path()).filter(|path| {
        path.extension().is_some_and(|end| end == "log") && !path.with_extension("sock").exists()
    });
    let mut logs: Vec<_> =
        of_ended.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path))).collect();
    logs.sort_unstable();
    let too_many = logs.len().saturating_sub(LOGS_OF_ENDED_NODES_MAX);
    for (_, path) in logs.into_iter().take(too_many) {
        for path in [path.with_extension("log.old"), path] {
            // Somebody else may have removed it.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn open_log(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        control::own_folder(folder).map_err(io::Error::other)?;
    }
    if path.metadata().is_ok_and(|about| about.len() > LOG_BYTES_MAX) {
        std::fs::rename(path, path.with_extension("log.old"))?;
    }
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_of_nodes_that_have_ended_do_not_pile_up() {
        let folder = std::env::temp_dir().join(format!("scifs-logs-{}", std::process::id()));
        std::fs::create_dir(&folder).unwrap();
        let now = std::time::SystemTime::now();
        for n in 0..LOGS_OF_ENDED_NODES_MAX as u64 + 8 {
            let log = File::create(folder.join(format!("{n}.log"))).unwrap();
            log.set_modified(now - Duration::from_secs(n)).unwrap();
        }
        let oldest = LOGS_OF_ENDED_NODES_MAX + 7;
        File::create(folder.join(format!("{oldest}.sock"))).unwrap();
        File::create(folder.join(format!("{}.log.old", oldest - 1))).unwrap();
        forget_old_logs(&folder);
        let is_there = |name: String| folder.join(name).exists();
        let kept: Vec<_> = (0..=oldest).filter(|n| is_there(format!("{n}.log"))).collect();
        let others_are_gone = !is_there(format!("{}.log.old", oldest - 1));
        std::fs::remove_dir_all(&folder).unwrap();
        assert_eq!(kept, (0..LOGS_OF_ENDED_NODES_MAX).chain([oldest]).collect::<Vec<_>>());
        assert!(others_are_gone);
    }
}
