//! The shared secret, loaded from a file that only its owner can access.

use std::fmt;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use thiserror::Error;

use crate::limits::{SECRET_BYTES_MAX, SECRET_BYTES_MIN};

#[derive(Debug, Error)]
pub enum SecretError {
    #[error(
        "secret={path} does not exist; copy the cluster's secret there, or create one with: \
         head -c 32 /dev/urandom > {path}; chmod 600 {path}"
    )]
    Missing { path: PathBuf },
    #[error("cannot read secret={path}: {source}; it must be owned by the user that runs the node")]
    Read { path: PathBuf, source: std::io::Error },
    #[error(
        "secret={path} is not a regular file; use a file of {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX} bytes"
    )]
    Kind { path: PathBuf },
    #[error("secret={path} is accessible to other users (mode {mode:03o}); run: chmod 600 {path}")]
    Exposed { path: PathBuf, mode: u32 },
    #[error(
        "secret={path} has {bytes} bytes but must have {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX}; \
         create one with: head -c 32 /dev/urandom > {path}"
    )]
    Length { path: PathBuf, bytes: u64 },
}

/// The secret shared by all nodes of a cluster. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: Vec<u8>,
    path: Option<PathBuf>,
}

impl Secret {
    /// Creates a secret from memory. Unlike [`Secret::load`], this leaves checking the length to the caller.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self { bytes: bytes.to_vec(), path: None }
    }

    pub fn load(path: &Path) -> Result<Self, SecretError> {
        let read_error = |source: std::io::Error| match source.kind() {
            ErrorKind::NotFound => SecretError::Missing { path: path.into() },
            _ => SecretError::Read { path: path.into(), source },
        };
        // O_NONBLOCK prevents open from blocking if the path is a FIFO.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = rustix::fs::open(path, flags, Mode::empty()).map_err(|errno| read_error(errno.into()))?;
        let file = File::from(file);
        // Check the descriptor rather than the path to avoid a TOCTOU race.
        let metadata = file.metadata().map_err(read_error)?;
        if !metadata.is_file() {
            return Err(SecretError::Kind { path: path.into() });
        }
        let mode = metadata.mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(SecretError::Exposed { path: path.into(), mode });
        }
        let mut bytes = Vec::new();
        file.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(read_error)?;
        if !(SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&bytes.len()) {
            return Err(SecretError::Length { path: path.into(), bytes: bytes.len() as u64 });
        }
        Ok(Self { bytes, path: Some(path.into()) })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the file that the secret was loaded from.
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}
