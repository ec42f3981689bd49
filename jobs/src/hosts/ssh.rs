//! Runs the system's ssh, with the user's configuration.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use rustix::process::Signal;
use scifs_command::Process;
use signal_hook::consts::SIGTSTP;

use super::output::Diagnostics;
use super::protocol::MARKER;
use crate::cluster::{self, host_name};
use crate::supervisor::JOB_SIGNALS;
use crate::sys;

/// Ends ssh. Unlike SIGKILL, it lets a prompt for a password restore the terminal.
const END_SIGNAL: Signal = Signal::ALARM;
/// How long ssh may take to exit after its output has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const LINE_BYTES_MAX: u64 = 16 << 20;

/// Turns off what is meant for interactive logins, as scp does. A master connection is used if it exists, but a
/// new one would outlive the job.
const OVERRIDES: [&str; 6] = [
    "RequestTTY=no",
    "RemoteCommand=none",
    "PermitLocalCommand=no",
    "ClearAllForwardings=yes",
    "ForwardX11=no",
    "ControlMaster=no",
];

/// A host, and the settings that `ssh -G` reports for it.
pub(super) struct Destination {
    pub(super) name: String,
    settings: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Prompts {
    Forbidden,
    Allowed,
}

impl Destination {
    pub(super) fn new(name: &str) -> Self {
        // The login reports a missing ssh or a bad configuration.
        let output = Command::new("ssh").args(["-G", "--", name]).stdin(Stdio::null()).output();
        let settings = output.map(|it| String::from_utf8_lossy(&it.stdout).into_owned()).unwrap_or_default();
        Self { name: name.into(), settings }
    }

    /// Returns a setting, unless it is off.
    fn setting(&self, key: &str) -> Option<&str> {
        let value = self.settings.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
        value.filter(|value| !["none", "no", "0"].contains(value))
    }

    /// Returns whether ssh would log in to this machine. Another port may lead into a container or a tunnel.
    pub(super) fn is_this_machine(&self) -> bool {
        let has_proxy = self.setting("proxyjump").or(self.setting("proxycommand")).is_some();
        if has_proxy || self.setting("port").is_some_and(|port| port != "22") {
            return false;
        }
        let host = self.setting("hostname").unwrap_or(&self.name);
        let own = cluster::addresses().unwrap_or_default();
        let resolved = || (host, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
        host.eq_ignore_ascii_case(&host_name())
            || resolved().any(|ip| ip.is_loopback() || own.iter().any(|address| address.ip == ip))
    }

    /// Starts a shell on the host, which reads its commands from the connection.
    pub(super) fn connect(&self, prompts: Prompts) -> io::Result<Connection> {
        let mut ssh = Command::new("ssh");
        ssh.args(OVERRIDES.iter().flat_map(|option| ["-o", option]));
        // By default, ssh waits minutes for a host that is off.
        if self.setting("connecttimeout").is_none() && prompts == Prompts::Forbidden {
            ssh.args(["-o", "ConnectTimeout=5"]);
        }
        // Older versions do not know this option.
        if self.setting("stdinnull").is_some() {
            ssh.args(["-o", "StdinNull=no"]);
        }
        // The program may handle Ctrl-C, for which it still needs the other hosts. An ssh that prompts must stay
        // in the terminal's process group.
        match prompts {
            Prompts::Forbidden => sys::in_new_session(ssh.args(["-o", "BatchMode=yes"])),
            Prompts::Allowed => sys::ignore_signals(&mut ssh, [&JOB_SIGNALS[..], &[SIGTSTP]].concat()),
        };
        ssh.args(["--", &self.name, "exec sh"]);
        Connection::start(ssh)
    }

    /// Returns whether a login that has failed with these words might succeed with the user's help.
    pub(super) fn could_prompt(&self, words: &str) -> bool {
        let can_ask = File::open("/dev/tty").is_ok() || std::env::var_os("SSH_ASKPASS").is_some();
        can_ask
            && self.setting("batchmode").is_none()
            && (words.contains(DENIED) || words.contains(UNKNOWN_KEY))
    }

    pub(super) fn explain_failure(&self, silence: &Silence) -> String {
        let name = &self.name;
        let remedy = match silence {
            Silence::Ended(words) if words.contains(UNKNOWN_KEY) => {
                format!("check its host key with `ssh {name}`")
            }
            Silence::Ended(words) if words.contains(DENIED) => {
                format!("check the user name, and install your key with `ssh-copy-id {name}`")
            }
            _ => format!("check the name, and that `ssh {name} true` works"),
        };
        match silence {
            Silence::Ended(words) => format!("cannot log in ({words}); {remedy}"),
            Silence::TimedOut => format!("the login takes too long; {remedy}, or raise --timeout"),
        }
    }
}

const DENIED: &str = "Permission denied";
const UNKNOWN_KEY: &str = "Host key verification failed";

/// The reason why a host has not answered.
#[derive(Debug, thiserror::Error)]
pub(super) enum Silence {
    /// Contains the end of the standard error.
    #[error("the connection has ended ({0}); check the host and the network")]
    Ended(String),
    #[error("it does not answer; check the host and the network, or raise --timeout")]
    TimedOut,
}

/// A process that leads to a host. Dropping this ends it.
pub(super) struct Connection {
    process: Option<Process>,
    input: UnixStream,
    pub(super) output: BufReader<UnixStream>,
    pub(super) diagnostics: Arc<Diagnostics>,
    /// Receives the status once the standard error has been read too.
    exit: Receiver<ExitStatus>,
}

impl Connection {
    pub(super) fn start(mut command: Command) -> io::Result<Self> {
        // Unlike pipes, sockets have timeouts.
        let (input, stdin) = UnixStream::pair()?;
        let (output, stdout) = UnixStream::pair()?;
        let (errors, stderr) = UnixStream::pair()?;
        command.stdin(OwnedFd::from(stdin)).stdout(OwnedFd::from(stdout)).stderr(OwnedFd::from(stderr));
        let diagnostics = Arc::new(Diagnostics::default());
        let collector = Arc::clone(&diagnostics);
        let (started, start) = bounded(1);
        let (exited, exit) = bounded(1);
        // The child ends with the thread that has started it. Sending fails only if nobody cares any more.
        thread::spawn(move || {
            let spawned = sys::signal_after_parent(&mut command, END_SIGNAL).spawn();
            drop(command);
            let mut child = match spawned {
                Ok(child) => child,
                Err(error) => return drop(started.send(Err(error))),
            };
            let _ = started.send(Ok(Process::from_pid(child.id())));
            let status = thread::scope(|scope| {
                scope.spawn(|| collector.read_from(&errors));
                let status = child.wait();
                // A proxy may still have the other end. What has been written remains readable.
                let _ = errors.shutdown(Shutdown::Read);
                status
            });
            if let Ok(status) = status {
                let _ = exited.send(status);
            }
        });
        let process = start.recv().map_err(io::Error::other)??;
        Ok(Self { process, input, output: BufReader::new(output), diagnostics, exit })
    }

    pub(super) fn set_timeout(&self, timeout: Duration) {
        // This fails only for a timeout of zero, which then means none.
        let _ = self.input.set_write_timeout(Some(timeout));
        let _ = self.output.get_ref().set_read_timeout(Some(timeout));
    }

    pub(super) fn input(&self) -> &UnixStream {
        &self.input
    }

    /// Errors are ignored, because [`Self::receive`] reports the end of the connection with its reason.
    pub(super) fn send_text(&self, text: &str) {
        let _ = self.input().write_all(text.as_bytes());
    }

    /// Returns the next line that has the marker, without it.
    pub(super) fn receive(&mut self) -> Result<String, Silence> {
        loop {
            let mut line = Vec::new();
            match (&mut self.output).take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(Silence::TimedOut),
                Ok(0) | Err(_) => return Err(Silence::Ended(self.last_words())),
                Ok(_) => {}
            }
            if let Some(text) = line.strip_prefix(MARKER.as_bytes()) {
                return Ok(String::from_utf8_lossy(text).trim_end().into());
            }
        }
    }

    /// Returns the end of the standard error of a process that is exiting.
    pub(super) fn last_words(&self) -> String {
        let status = self.exit.recv_timeout(EXIT_TIMEOUT).map(|status| status.to_string());
        self.diagnostics.last_words().or(status.ok()).unwrap_or_else(|| "no reason was given".into())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(process) = self.process {
            process.signal(END_SIGNAL);
        }
        // A process that is late gets the signal again when this one exits.
        let _ = self.exit.recv_timeout(EXIT_TIMEOUT);
    }
}
