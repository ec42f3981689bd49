//! The messages between the launcher and the helper on each host. They travel through ssh.
//!
//! A helper first sends its [`Facts`]. It answers each [`Request`] with a `Result`, whose error is a text.

use std::env;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use procfs::FromRead;
use procfs::process::Status;
use scifs_command::installed;
use scifs_processor::Processor;
use serde::{Deserialize, Serialize};

use crate::cluster::{Address, Arrangement, Host, Key, Network};
use crate::rendezvous::Place;
use crate::with_cluster::Task;

/// Starts each line from a host, to tell it from what the user's start-up files print.
pub(super) const MARKER: &str = "@scifs ";
pub(super) const HELPER_COMMAND: &str = "host-helper";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Facts {
    pub(super) host: Host,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) kernel: String,
    pub(super) cpus: usize,
    pub(super) processor: Processor,
    pub(super) fuse: Result<(), String>,
    pub(super) file_size_limit: Result<(), String>,
    pub(super) addresses: Vec<Address>,
    /// The addresses of both ends of the ssh connection.
    pub(super) ssh_ends: Vec<IpAddr>,
    pub(super) has_rdma_device: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Runs `scifs` with these arguments, and returns its standard output.
    Execute(Vec<OsString>),
    FindProgram {
        name: OsString,
        surroundings: Surroundings,
    },
    FindFile {
        path: OsString,
        surroundings: Surroundings,
    },
    /// Returns the memory that a node with these lists of options would have.
    ResolveMemory(Vec<String>),
    /// Answers probes with this key, and returns their port.
    Listen {
        network: Network,
        key: Key,
    },
    /// Returns a `Result` for each target.
    Probe {
        targets: Vec<Target>,
        timeout: Duration,
    },
    /// Starts a node without a mount, and returns its address.
    Join(TrialNode),
    /// Returns the round trips from that node to all others.
    Ping,
    /// Returns the rate at which the node with this name can send.
    Bandwidth(String),
    /// Starts the helper again, which frees its ports and threads whatever they are waiting for. Returns the
    /// facts.
    Reset,
    /// Returns a port on which the helper waits for its [tether](super::tether). That brings the [`Assignment`] of
    /// the host's rank, which the helper then runs.
    Tether {
        network: Network,
        key: Key,
        timeout: Duration,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Target {
    pub(super) address: SocketAddr,
    /// Each host has its own key, because several may have the same address, such as that of Docker's bridge.
    pub(super) key: Key,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TrialNode {
    pub(super) name: String,
    pub(super) listen: IpAddr,
    pub(super) network: Network,
    pub(super) options: Vec<String>,
    pub(super) secret: Key,
    pub(super) join: Option<String>,
}

/// All that the supervisor of a rank needs to know.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub(super) place: Place,
    pub(super) network: Network,
    pub(super) options: Vec<String>,
    pub(super) arrangement: Arrangement,
    pub(super) task: Task,
    pub(super) slots: Option<NonZeroUsize>,
    pub(super) surroundings: Surroundings,
}

/// What a rank on another host inherits from the launcher. The rest is that of a login there.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Surroundings {
    /// The candidates for the working directory. A relative one starts at the home.
    directories: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
    pub(super) umask: Option<u32>,
}

impl Surroundings {
    pub(super) fn like_here(further_variables: &[&str]) -> Self {
        let is_inherited = |name: &str| {
            name.starts_with("LC_")
                || ["LANG", "TZ", "SCIFS_LOG"].contains(&name)
                || further_variables.contains(&name)
        };
        let variables = env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)).collect();
        let here = env::current_dir().unwrap_or_default();
        let mut directories = Vec::new();
        if let Some(home) = env::home_dir().and_then(|home| home.canonicalize().ok()) {
            directories.extend(here.strip_prefix(home).map(Into::into));
        }
        directories.push(here.into());
        let umask = Status::from_file("/proc/self/status").ok().and_then(|status| status.umask);
        Self { directories, variables, umask }
    }

    /// Adds lines of the form `NAME=value`.
    pub(super) fn add_variables(&mut self, lines: &str) {
        let pairs = lines.lines().filter_map(|line| line.split_once('='));
        self.variables.extend(pairs.map(|(name, value)| (name.into(), value.into())));
    }

    /// Returns the working directory on this host.
    pub(super) fn directory(&self) -> PathBuf {
        let current = env::current_dir().unwrap_or_default();
        // Looking up "." needs the permission to enter the directory.
        self.directories
            .iter()
            .map(|dir| current.join(dir))
            .find(|dir| dir.join(".").is_dir())
            .unwrap_or(current)
    }

    /// Prepares the supervisor on another host, whose commands must find the copy of SciFS.
    pub(super) fn apply<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let directory = self.directory();
        command.current_dir(&directory).env("PWD", &directory).envs(self.variables.iter().cloned());
        for variable in ["PATH", "LD_LIBRARY_PATH"] {
            command.env(variable, with_own_directory(variable));
        }
        for part in installed::PARTS {
            command.env_remove(part.variable);
        }
        command
    }
}

/// Returns a search path that starts with the directory of this executable.
pub(super) fn with_own_directory(variable: &str) -> OsString {
    prepend(&installed::executable_dir(), variable)
}

/// Lets the commands of rank 0 find `scifs` and `libscifs.so`, as those on the other hosts do.
pub(super) fn offer_own_files(command: &mut Command) {
    if crate::find_program("scifs".as_ref(), env::var_os("PATH").as_deref()).is_none() {
        command.env("PATH", with_own_directory("PATH"));
    }
    if let Ok(library) = installed::LIBSCIFS.find()
        && let Some(dir) = library.parent()
        && !dir.starts_with("/usr")
    {
        command.env("LD_LIBRARY_PATH", prepend(dir, "LD_LIBRARY_PATH"));
    }
}

fn prepend(dir: &Path, variable: &str) -> OsString {
    let mut path = OsString::from(dir);
    if let Some(rest) = env::var_os(variable).filter(|rest| !rest.is_empty()) {
        path.push(":");
        path.push(rest);
    }
    path
}
