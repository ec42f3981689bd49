//! Runs a mount in the background. The daemon is a fresh exec of this binary rather than a bare fork, so it
//! inherits no thread state or open devices.
//!
//! The daemon reports to its parent on stdout: any number of notes, and then either `ready`, or an exit code
//! followed by an error message. It then detaches from the standard streams. It logs to syslog or, failing
//! that, to a file next to its control socket.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, set_parent_process_death_signal};

use super::{Plan, executable_path, serve};
use scifs::daemon::Startup;
use scifs_command::CliError;
use scifs_control::exit::Exit;
use scifs_control::sockets;
use scios::node::NodeConfig;

const READY: &str = "ready";
/// Starts a line that tells the user what the daemon is waiting for.
const NOTE: &str = "note: ";
/// The socket of syslog or the systemd journal.
const SYSLOG: &str = "/dev/log";
/// A log file larger than this is rotated to `NAME.log.old` at startup.
const LOG_BYTES_MAX: u64 = 16 << 20;
/// How many logs of exited nodes to keep. Unnamed nodes create a new log on every start.
const OLD_LOGS_MAX: usize = 32;
/// The interval between progress messages on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
const REPORT_BYTES_MAX: u64 = 64 * 1024;

/// Spawns the daemon with this process's arguments and waits for its startup report.
pub(super) fn start(mountpoint: &Path) -> Result<(), CliError> {
    let program = executable_path();
    let mut child = Command::new(&program)
        .arg("--daemon")
        .args(std::env::args_os().skip(1))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(|source| CliError::Background { program, source })?;
    let report = child.stdout.take().map(|output| read_report(output, mountpoint)).unwrap_or_default();
    let mut lines = report.lines();
    match lines.next() {
        Some(READY) => Ok(()),
        Some(code) if !code.is_empty() => Err(CliError::Reported {
            exit: code.parse().ok().and_then(Exit::from_code).unwrap_or(Exit::Internal),
            message: lines.collect::<Vec<_>>().join("\n"),
        }),
        _ => {
            let status = child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
            Err(CliError::Died(status))
        }
    }
}

/// Prints the daemon's notes, and reads its startup report until it closes the pipe.
fn read_report(output: ChildStdout, mountpoint: &Path) -> String {
    let start_time = Instant::now();
    let mut output = BufReader::new(output);
    // On a read error, use the partial report.
    let mut report = Vec::new();
    loop {
        if io::stderr().is_terminal() && output.buffer().is_empty() {
            show_progress(output.get_ref(), mountpoint, start_time);
        }
        let _ = output.read_until(b'\n', &mut report);
        let Some(note) = report.strip_prefix(NOTE.as_bytes()) else { break };
        eprint!("scifs: {}", String::from_utf8_lossy(note));
        report.clear();
    }
    let _ = output.take(REPORT_BYTES_MAX).read_to_end(&mut report);
    String::from_utf8_lossy(&report).into_owned()
}

/// Prints progress messages until `output` becomes readable.
fn show_progress(output: &ChildStdout, mountpoint: &Path, start_time: Instant) {
    let pause = Timespec { tv_sec: PROGRESS_INTERVAL.as_secs() as i64, tv_nsec: 0 };
    loop {
        match poll(&mut [PollFd::new(output, PollFlags::IN)], Some(&pause)) {
            Ok(0) => {
                let waited_s = start_time.elapsed().as_secs();
                eprintln!("scifs: still mounting {} ({waited_s} s) ...", mountpoint.display());
            }
            Err(rustix::io::Errno::INTR) => {}
            _ => return,
        }
    }
}

/// Runs the daemon side: mounts, reports to the parent and serves until shutdown.
pub(super) fn run(plan: impl FnOnce() -> Result<Plan, CliError>) -> Result<(), CliError> {
    let mut ready = false;
    let mut new_log = None;
    let result = plan().and_then(|plan| {
        new_log = init_logging(&plan.mount.node)?;
        // `setsid` fails only for a process group leader, which a newly spawned child is not.
        let _ = rustix::process::setsid();
        std::env::set_current_dir("/").map_err(CliError::Detach)?;
        // A node may wait for its cluster indefinitely, which must end when the user cancels the command.
        set_parent_process_death_signal(Some(Signal::TERM))
            .map_err(|errno| CliError::Detach(errno.into()))?;
        serve::run(plan, &Startup::new(send_note), |line| {
            tracing::info!("{line}");
            set_parent_process_death_signal(None).map_err(|errno| CliError::Detach(errno.into()))?;
            ready = true;
            detach(READY)
        })
    });
    match result {
        Err(error) if !ready => {
            tracing::error!(%error, "could not mount");
            let exit = error.exit();
            // This fails if the parent has exited, in which case the report is not needed.
            let _ = detach(&format!("{}\n{error}", exit.code()));
            // A newly created log would only repeat this error.
            new_log.map(std::fs::remove_file);
            std::process::exit(exit.code().into());
        }
        Err(error) => {
            tracing::error!(%error, "daemon exited with an error");
            Err(error)
        }
        Ok(()) => Ok(()),
    }
}

fn send_note(note: &str) {
    // This fails only if the parent has exited, which ends the daemon too.
    let _ = writeln!(io::stdout(), "{NOTE}{note}");
}

/// Sends the startup report and redirects output to `/dev/null`. Fails if the parent has exited.
fn detach(line: &str) -> Result<(), CliError> {
    let mut output = io::stdout();
    let written = writeln!(output, "{line}").and_then(|()| output.flush());
    let null = OpenOptions::new().read(true).write(true).open("/dev/null").map_err(CliError::Detach)?;
    rustix::stdio::dup2_stdout(&null).map_err(|errno| CliError::Detach(errno.into()))?;
    if io::stderr().as_fd().try_clone_to_owned().is_ok_and(|stderr| !is_log(&stderr)) {
        rustix::stdio::dup2_stderr(&null).map_err(|errno| CliError::Detach(errno.into()))?;
    }
    written.map_err(|_| CliError::ParentExited)
}

/// Returns whether stderr is a log file, recognized by `O_APPEND`.
fn is_log(stderr: &impl AsFd) -> bool {
    rustix::fs::fcntl_getfl(stderr).is_ok_and(|flags| flags.contains(rustix::fs::OFlags::APPEND))
}

/// Initializes logging. Returns the path of the log file if it was newly created.
fn init_logging(node: &NodeConfig) -> Result<Option<PathBuf>, CliError> {
    std::panic::set_hook(Box::new(|info| tracing::error!("{info}")));
    let socket = UnixDatagram::unbound().and_then(|socket| socket.connect(SYSLOG).map(|()| socket));
    if let Ok(socket) = socket {
        scios::logging::init_syslog(socket)?;
        return Ok(None);
    }
    let path = sockets::runtime_dir().join(format!("{}.log", node.name));
    let is_new = !path.exists();
    if is_new && sockets::is_private_dir(&sockets::runtime_dir()) {
        prune_logs(&sockets::runtime_dir());
    }
    // If the file cannot be opened, keep the inherited stderr so that startup errors remain visible.
    if let Ok(file) = open_log(&path) {
        rustix::stdio::dup2_stderr(&file).map_err(|errno| CliError::Detach(errno.into()))?;
    }
    scios::logging::init(false)?;
    Ok(is_new.then_some(path))
}

/// Deletes the oldest logs that have no matching control socket. This may include the log of a node that is
/// just exiting.
fn prune_logs(dir: &Path) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let orphaned = entries.map(|entry| entry.path()).filter(|path| {
        path.extension().is_some_and(|extension| extension == "log") && !path.with_extension("sock").exists()
    });
    let mut logs: Vec<_> =
        orphaned.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path))).collect();
    logs.sort_unstable();
    let excess = logs.len().saturating_sub(OLD_LOGS_MAX);
    for (_, path) in logs.into_iter().take(excess) {
        for path in [path.with_extension("log.old"), path] {
            // Another node may be pruning concurrently.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn open_log(path: &Path) -> io::Result<File> {
    if let Some(dir) = path.parent() {
        sockets::ensure_private_dir(dir).map_err(io::Error::other)?;
    }
    if path.metadata().is_ok_and(|metadata| metadata.len() > LOG_BYTES_MAX) {
        std::fs::rename(path, path.with_extension("log.old"))?;
    }
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prunes_the_oldest_logs_of_exited_nodes() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let now = std::time::SystemTime::now();
        for n in 0..OLD_LOGS_MAX as u64 + 8 {
            let log = File::create(dir.join(format!("{n}.log"))).unwrap();
            log.set_modified(now - Duration::from_secs(n)).unwrap();
        }
        let oldest = OLD_LOGS_MAX + 7;
        File::create(dir.join(format!("{oldest}.sock"))).unwrap();
        File::create(dir.join(format!("{}.log.old", oldest - 1))).unwrap();
        prune_logs(dir);
        let exists = |name: String| dir.join(name).exists();
        let kept: Vec<_> = (0..=oldest).filter(|n| exists(format!("{n}.log"))).collect();
        assert_eq!(kept, (0..OLD_LOGS_MAX).chain([oldest]).collect::<Vec<_>>());
        assert!(!exists(format!("{}.log.old", oldest - 1)));
    }
}
