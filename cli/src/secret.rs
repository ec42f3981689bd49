//! The per-user secret that authenticates nodes started without `secret=`.
//!
//! Its location follows from the user ID. `HOME` and the XDG variables are unreliable: mount(8) and systemd
//! unset them, and sudo may keep those of another user.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::unistd::{User, getuid};
use scifs_command::random;
use scios::auth::Secret;

use scifs_command::CliError;
use scifs_control::sockets;

const FILE: &str = "secret";
const SECRET_BYTES: usize = 32;

/// Loads the current user's secret, and generates it on first use.
pub(crate) fn load_default() -> Result<Secret, CliError> {
    load_or_create(&directories())
}

/// Lists the directories that may hold the secret, in order of preference.
fn directories() -> Vec<PathBuf> {
    let uid = getuid();
    let mut dirs = if uid.is_root() {
        vec!["/var/lib/scifs".into(), "/run/scifs".into()]
    } else {
        let home = User::from_uid(uid).ok().flatten().map(|user| user.dir).filter(|home| home.is_absolute());
        Vec::from_iter(home.map(|home| home.join(".local/state/scifs")))
    };
    dirs.extend([format!("/tmp/scifs-{uid}").into(), sockets::runtime_dir()]);
    dirs.dedup();
    dirs
}

/// Skips directories that another user controls. An existing secret takes precedence over a better location,
/// which may have been read-only for the node that generated it.
fn load_or_create(dirs: &[PathBuf]) -> Result<Secret, CliError> {
    if let Some(dir) = dirs.iter().find(|dir| sockets::is_private_dir(dir) && dir.join(FILE).exists()) {
        return Ok(Secret::load(&dir.join(FILE))?);
    }
    let mut failures = Vec::new();
    for dir in dirs {
        match create(dir) {
            Ok(()) => return Ok(Secret::load(&dir.join(FILE))?),
            Err(error) => failures.push(format!("{}: {error}", dir.display())),
        }
    }
    Err(CliError::GenerateSecret(failures.join("; ")))
}

/// Publishes a complete secret with link(2), which never replaces the secret of a concurrent node.
fn create(dir: &Path) -> io::Result<()> {
    sockets::ensure_private_dir(dir).map_err(|error| match error {
        scifs_control::ControlError::Listen { source, .. } => source,
        _ => io::Error::other("owned or writable by another user"),
    })?;
    let temp = dir.join(format!("{FILE}.{:016x}", u64::from_ne_bytes(random()?)));
    let secret: [u8; SECRET_BYTES] = random()?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp)?;
    let written = file.write_all(&secret).and_then(|()| file.sync_all());
    let linked = written.and_then(|()| fs::hard_link(&temp, dir.join(FILE)));
    fs::remove_file(&temp)?;
    match linked {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_nodes_generate_one_secret() {
        let temp = tempfile::tempdir().unwrap();
        let dirs = [temp.path().join("state")];
        let start = std::sync::Barrier::new(8);
        let load = || {
            start.wait();
            load_or_create(&dirs).unwrap()
        };
        let secrets = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(load)).map(|thread| thread.join().unwrap())
        });
        assert!(secrets.iter().all(|secret| *secret == secrets[0]));
        assert_eq!(fs::read_dir(&dirs[0]).unwrap().count(), 1);
    }

    #[test]
    fn a_fallback_secret_stays_in_use() {
        let temp = tempfile::tempdir().unwrap();
        let dirs = ["preferred", "fallback"].map(|name| temp.path().join(name));
        std::os::unix::fs::symlink(temp.path(), &dirs[0]).unwrap();
        let message = load_or_create(&dirs[..1]).unwrap_err().to_string();
        assert!(message.contains("preferred") && message.contains("secret=FILE"), "{message}");
        let first = load_or_create(&dirs).unwrap();
        fs::remove_file(&dirs[0]).unwrap();
        assert_eq!(load_or_create(&dirs).unwrap(), first);
    }
}
