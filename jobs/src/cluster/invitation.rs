//! The file through which the ranks find the hub, and prove that they belong to the job's user.
//!
//! No launcher offers a private channel that leaves the command's own use of MPI intact, but the hosts of a
//! job share the user's home directory. The file exists only until all ranks have arrived. One that a killed
//! job has left is harmless: its key opens no hub, so the ranks keep looking until rank 0 replaces it.

use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::channel::Channel;
use super::error::ClusterError;
use super::messages::Key;
use super::{Config, Meeting, random};
use crate::rendezvous::{Gathering, Place};

/// The interval grows, to spare the file server when many ranks wait.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Invitation {
    /// The name of the job. Another user could rename the invitation of another job, or link to it.
    pub(super) job: String,
    /// The addresses of the hub, in order of preference.
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) key: Key,
}

/// An invitation in the shared directory. Dropping it removes the file.
#[derive(Debug)]
pub(super) struct Published(PathBuf);

impl Drop for Published {
    fn drop(&mut self) {
        // A file that remains is harmless.
        let _ = fs::remove_file(&self.0);
    }
}

impl Invitation {
    pub(super) fn publish(&self, config: &Config) -> Result<Published, ClusterError> {
        let dir = shared_dir(config)?;
        let path = dir.join(file_name(config));
        // Readers must never see a partial file.
        let draft = Published(path.with_added_extension(format!("{:016x}", u64::from_ne_bytes(random()?))));
        let write = || {
            let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft.0)?;
            // Some file systems ignore the mode.
            if !is_private(&file)? {
                return Err(io::Error::other("other users could read the files in it"));
            }
            file.write_all(&serde_json::to_vec(self)?)?;
            file.sync_all()?;
            fs::rename(&draft.0, &path)
        };
        write().map_err(|source| ClusterError::SharedDir { path: dir.into(), source })?;
        Ok(Published(path))
    }

    fn read(dir: &Path, name: &str) -> Result<Option<Self>, ClusterError> {
        // Opening the directory makes an NFS client revalidate it, and forget that the name did not exist.
        File::open(dir).map_err(|source| ClusterError::SharedDir { path: dir.into(), source })?;
        let path = dir.join(name);
        let read = || {
            // Another user may have put a FIFO there.
            let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(&path)?;
            if !is_private(&file)? {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            io::Result::Ok(serde_json::from_reader(BufReader::new(file))?)
        };
        match read() {
            Ok(invitation) => Ok(Some(invitation)),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle => Ok(None),
                io::ErrorKind::PermissionDenied => Err(ClusterError::ForeignInvitation(path)),
                _ => Err(ClusterError::SharedDir { path, source: error }),
            },
        }
    }

    /// Returns the first connection that succeeds, or else describes all attempts.
    fn connect(&self) -> Result<Channel, String> {
        let mut attempts = Vec::new();
        for address in &self.addresses {
            match Channel::connect(*address, &self.key) {
                Ok(channel) => return Ok(channel),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    attempts.push(format!("{address}: not this job, or another version of SciFS"));
                }
                Err(error) => attempts.push(format!("{address}: {error}")),
            }
        }
        Err(attempts.join(", "))
    }
}

/// Waits for the invitation unless the meeting is arranged, and connects to the hub.
pub(super) fn accept(config: &Config) -> Result<Channel, ClusterError> {
    if let Some(arrangement) = config.arrangement() {
        let Place { name, timeout, .. } = config.place.clone();
        return Channel::connect_within(arrangement.hub, &arrangement.key, timeout).map_err(|error| {
            ClusterError::Unreachable { name, seconds: timeout.as_secs(), attempts: error.to_string() }
        });
    }
    let dir = shared_dir(config)?;
    let gathering = Gathering::new(&config.place);
    let mut interval = POLL_INTERVAL_MIN;
    let mut failed_attempts = None;
    let absence = loop {
        if let Some(invitation) = Invitation::read(dir, &file_name(config))? {
            if invitation.job != config.place.name {
                return Err(ClusterError::ForeignInvitation(dir.join(file_name(config))));
            }
            match invitation.connect() {
                Ok(channel) => return Ok(channel),
                Err(attempts) => failed_attempts = Some(attempts),
            }
        }
        if let Err(absence) = gathering.keep_waiting_for([0]) {
            break absence;
        }
        thread::sleep(interval);
        interval = POLL_INTERVAL_MAX.min(2 * interval);
    };
    let name = config.place.name.clone();
    let seconds = config.place.timeout.as_secs();
    Err(match failed_attempts {
        Some(attempts) => ClusterError::Unreachable { name, seconds, attempts },
        None => ClusterError::NoInvitation { absence, dir: dir.into() },
    })
}

fn shared_dir(config: &Config) -> Result<&Path, ClusterError> {
    match &config.meeting {
        Meeting::SharedDir(Some(dir)) => Ok(dir),
        _ => Err(ClusterError::NoSharedDir),
    }
}

fn file_name(config: &Config) -> String {
    format!(".scifs-invitation-{}-{}", rustix::process::getuid().as_raw(), config.place.name)
}

fn is_private(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    let is_own = metadata.uid() == rustix::process::getuid().as_raw();
    Ok(metadata.is_file() && is_own && metadata.mode() & 0o077 == 0)
}
