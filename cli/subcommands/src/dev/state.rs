//! The state file that tells `dev down` what to clean up.
//!
//! `dev up` writes it before starting any node, so that cleanup works even if `dev up` is killed.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{DevError, IoContext, check_owner};
use scifs_command::Process;
use scifs_control::sockets;

/// The name of the state file in the cluster directory.
const FILE: &str = ".scifs-dev.json";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    /// Whether `dev up` created the cluster directory, in which case `dev down` removes it.
    #[serde(rename = "made_folder")]
    pub(super) made_dir: bool,
    /// The directory holding the nodes' control sockets and logs.
    pub(super) runtime: PathBuf,
    pub(super) nodes: Vec<Node>,
    /// The nodes have `state=`, so `dev down` must save their files.
    #[serde(default)]
    pub(super) is_persistent: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) mountpoint: PathBuf,
    pub(super) made_mountpoint: bool,
    /// Set once the cluster has started.
    pub(super) process: Option<Process>,
}

impl Node {
    pub(super) fn socket(&self, runtime: &Path) -> PathBuf {
        runtime.join(format!("{}.sock", self.name))
    }
}

impl State {
    pub(super) fn exists(dir: &Path) -> bool {
        dir.join(FILE).exists()
    }

    pub(super) fn read(dir: &Path) -> Result<Self, DevError> {
        let path = dir.join(FILE);
        let file = match fs::File::open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(DevError::NotRunning { dir: dir.into() });
            }
            other => other.context("read", &path)?,
        };
        check_owner(&path, &file.metadata().context("read", &path)?)?;
        serde_json::from_reader(BufReader::new(file)).map_err(|source| DevError::State { path, source })
    }

    /// Replaces the state file atomically.
    pub(super) fn write(&self, dir: &Path) -> Result<(), DevError> {
        let path = dir.join(FILE);
        let temp = path.with_extension("json.new");
        let text = serde_json::to_vec_pretty(self)
            .map_err(|source| DevError::State { path: path.clone(), source })?;
        // Never write through an existing name, which may be a symlink. A failed removal makes the open fail.
        let _ = fs::remove_file(&temp);
        let file = fs::File::options().write(true).create_new(true).mode(0o644).open(&temp);
        file.and_then(|mut file| file.write_all(&text)).context("write", &temp)?;
        fs::rename(&temp, &path).context("write", &path)
    }

    pub(super) fn remove(dir: &Path) -> Result<(), DevError> {
        let path = dir.join(FILE);
        fs::remove_file(&path).context("remove", &path)
    }
}

/// Returns the runtime directory for a cluster. The cluster directory's own path may exceed the length limit
/// of a Unix socket address.
pub(super) fn runtime(dir: &Path) -> PathBuf {
    let mut hasher = DefaultHasher::new();
    dir.hash(&mut hasher);
    sockets::runtime_dir().join(format!("dev-{:016x}", hasher.finish()))
}
