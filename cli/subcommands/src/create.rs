//! `scifs create`: atomically creates a file with a given size, consistency model, replicas and address.
//!
//! The file is prepared under a temporary name in the target directory, then renamed with `RENAME_NOREPLACE`.
//! Everything goes through the mount, so the control socket is not needed.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{CWD, RenameFlags, XattrFlags};
use rustix::io::Errno;
use serde_json::json;

use super::stat;
use scifs_command::{CliError, CommandError, print};
use scifs_control::exit::Exit;
use scifs_control::files::REPLICAS_MAX;
use scifs_control::mounts;
use scifs_control::options::{Amount, Size};

/// Create a file of a given size, consistency, replicas or address
///
/// Files are sparse and use no memory until their pages are touched, so a size of 1T is fine. Processes on
/// all nodes can map the file at the same virtual address; without --address, the cluster assigns one.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The file to create, on a SciFS mount
    file: PathBuf,
    /// File size, such as 4096, 512M or 1T
    #[arg(long)]
    size: String,
    /// Consistency model: strict or lazy (default: the directory's setting, or else the mount's)
    #[arg(long)]
    consistency: Option<String>,
    /// Number of nodes that keep the data (default: the directory's setting, or else the mount's)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(REPLICAS_MAX)))]
    replicas: Option<u8>,
    /// What a replicated file returns to after a crash: a mixture of pages, or a state that existed (default:
    /// the directory's setting, or else the mount's)
    #[arg(long, value_name = "KIND", value_parser = ["pages", "consistent"])]
    rollback: Option<String>,
    /// Virtual address, decimal or 0x hex: a multiple of 2 MiB in [0x200000000000, 0x400000000000)
    #[arg(long)]
    address: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateError {
    #[error("invalid --size {text}: {reason} (for example --size 512M)")]
    Size { text: String, reason: String },
    #[error("invalid --address {text}; use a number, for example --address 0x200000000000")]
    Address { text: String },
    #[error("{path} does not end in a file name")]
    NoName { path: PathBuf },
    #[error("{dir} is not on a SciFS mount")]
    NotScifs { dir: PathBuf },
    #[error("{path} already exists; remove it or choose another name")]
    Exists { path: PathBuf },
    #[error("cannot create {path}: {source}")]
    Create { path: PathBuf, source: io::Error },
    #[error("cannot set consistency {value:?}: {source}; use strict or lazy")]
    Consistency { value: String, source: io::Error },
    #[error("cannot set the number of replicas: {source}")]
    Replicas { source: io::Error },
    #[error("cannot set the kind of rollback: {source}")]
    Rollback { source: io::Error },
    #[error(
        "the range at {value} overlaps another file (see its user.scifs.address); choose another \
         address or omit --address"
    )]
    Overlaps { value: String },
    #[error(
        "cannot set address {value}: {source}; use a multiple of 2 MiB in [0x200000000000, 0x400000000000)"
    )]
    BadAddress { value: String, source: io::Error },
    #[error("cannot allocate {text} of address space: {source}; remove a large file or use a smaller size")]
    NoAddress { text: String, source: io::Error },
    #[error("cannot set the size to {text}: {source}")]
    Resize { text: String, source: io::Error },
}

impl CommandError for CreateError {
    fn exit(&self) -> Exit {
        match self {
            Self::Size { .. } | Self::Address { .. } | Self::NoName { .. } | Self::NotScifs { .. } => {
                Exit::Usage
            }
            _ => Exit::Failed,
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let spec = FileSpec::from_args(args)?;
    let start_time = Instant::now();
    let address = loop {
        match create(&args.file, &spec) {
            // The range may belong to a file that was just unlinked and is not yet reclaimed.
            Err(CreateError::Overlaps { .. }) if start_time.elapsed() < RECLAIM_TIMEOUT => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => break result?,
        }
    };
    let path = args.file.display().to_string();
    if args.json {
        print(&format!("{:#}", json!({ "path": path, "size_bytes": spec.size_bytes, "address": address })));
    } else {
        print(&format!("{path} at {address}"));
    }
    Ok(())
}

/// Longer than the cluster takes to reclaim the address range of an unlinked file.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

const ADDRESS: &str = "user.scifs.address";
const CONSISTENCY: &str = "user.scifs.consistency";
const REPLICAS: &str = "user.scifs.replicas";
const ROLLBACK: &str = "user.scifs.rollback";

struct FileSpec {
    size: String,
    size_bytes: u64,
    consistency: Option<String>,
    replicas: Option<u8>,
    rollback: Option<String>,
    address: Option<u64>,
}

impl FileSpec {
    fn from_args(args: &Args) -> Result<Self, CreateError> {
        let size_error = |reason: String| CreateError::Size { text: args.size.clone(), reason };
        let size = Size::parse(&args.size).map_err(|error| size_error(error.to_string()))?;
        let Amount::Bytes(size_bytes) = size.amount() else {
            return Err(size_error("a file size cannot be a percentage".into()));
        };
        let address = args.address.as_deref().map(address).transpose()?;
        Ok(Self {
            size: args.size.clone(),
            size_bytes,
            consistency: args.consistency.clone(),
            replicas: args.replicas,
            rollback: args.rollback.clone(),
            address,
        })
    }
}

fn address(text: &str) -> Result<u64, CreateError> {
    let number = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => u64::from_str_radix(digits, 16),
        None => text.parse(),
    };
    // `parse` alone would accept a leading plus sign.
    match number {
        Ok(address) if !text.contains('+') => Ok(address),
        _ => Err(CreateError::Address { text: text.into() }),
    }
}

/// Creates the file and returns its address.
fn create(path: &Path, spec: &FileSpec) -> Result<String, CreateError> {
    let (Some(name), Some(dir)) = (path.file_name(), path.parent()) else {
        return Err(CreateError::NoName { path: path.into() });
    };
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    let create_error = |source| CreateError::Create { path: path.into(), source };
    let mounted = dir.canonicalize().and_then(|dir| mounts::containing(&dir)).map_err(create_error)?;
    if mounted.is_none() {
        return Err(CreateError::NotScifs { dir: dir.into() });
    }
    if path.symlink_metadata().is_ok() {
        return Err(CreateError::Exists { path: path.into() });
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(create_error(Errno::NAMETOOLONG.into()));
    }
    let temp = TempFile::new(dir).map_err(create_error)?;
    apply_spec(&temp, spec)?;
    let no_address = |errno: Errno| CreateError::NoAddress { text: spec.size.clone(), source: errno.into() };
    let address = stat::attribute(&temp.path, ADDRESS).map_err(no_address)?;
    temp.persist(path).map_err(|errno| match errno {
        Errno::EXIST => CreateError::Exists { path: path.into() },
        errno => create_error(errno.into()),
    })?;
    Ok(address)
}

/// `NAME_MAX`. Checked up front, because the final name is not used until the rename.
const NAME_BYTES_MAX: usize = 255;

/// A file that is unlinked on drop unless it has been persisted.
struct TempFile {
    path: PathBuf,
    file: File,
    persisted: bool,
}

impl TempFile {
    fn new(dir: &Path) -> io::Result<Self> {
        let path = dir.join(format!(".scifs-create-{:016x}", random_suffix()?));
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
        Ok(Self { path, file, persisted: false })
    }

    fn persist(mut self, path: &Path) -> Result<(), Errno> {
        rustix::fs::renameat_with(CWD, &self.path, CWD, path, RenameFlags::NOREPLACE)?;
        self.persisted = true;
        Ok(())
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if !self.persisted
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            eprintln!("scifs: cannot remove {}: {error}", self.path.display());
        }
    }
}

/// Returns a random suffix for the temporary name. A PID would not be unique across nodes.
fn random_suffix() -> io::Result<u64> {
    let mut bytes = [0; 8];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(u64::from_ne_bytes(bytes))
}

/// Sets the attributes and then the size. An open file accepts the attributes only while it is empty.
fn apply_spec(temp: &TempFile, spec: &FileSpec) -> Result<(), CreateError> {
    let set = |name: &str, value: &str| {
        rustix::fs::fsetxattr(&temp.file, name, value.as_bytes(), XattrFlags::empty())
    };
    if let Some(value) = &spec.rollback {
        set(ROLLBACK, value).map_err(|errno| CreateError::Rollback { source: errno.into() })?;
    }
    if let Some(value) = &spec.consistency {
        set(CONSISTENCY, value)
            .map_err(|errno| CreateError::Consistency { value: value.clone(), source: errno.into() })?;
    }
    if let Some(replicas) = spec.replicas {
        set(REPLICAS, &replicas.to_string())
            .map_err(|errno| CreateError::Replicas { source: errno.into() })?;
    }
    let address = spec.address.map(|address| format!("{address:#x}"));
    if let Some(value) = &address {
        set(ADDRESS, value).map_err(|errno| address_error(value, errno))?;
    }
    temp.file.set_len(spec.size_bytes).map_err(|source| match (&address, Errno::from_io_error(&source)) {
        (Some(value), Some(Errno::ADDRINUSE | Errno::FBIG)) => CreateError::Overlaps { value: value.clone() },
        _ => CreateError::Resize { text: spec.size.clone(), source },
    })
}

fn address_error(value: &str, errno: Errno) -> CreateError {
    match errno {
        Errno::ADDRINUSE => CreateError::Overlaps { value: value.into() },
        errno => CreateError::BadAddress { value: value.into(), source: errno.into() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_hexadecimal_and_decimal_addresses() {
        assert_eq!(address("0x200000000000").unwrap(), 0x2000_0000_0000);
        assert_eq!(address("35184372088832").unwrap(), 0x2000_0000_0000);
        for text in ["", "0x", "+5", "-1", "0x+5", "2000g", "0x1ffffffffffffffff"] {
            assert!(address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn rejects_other_file_systems_without_leaving_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let spec = FileSpec {
            size: "4K".into(),
            size_bytes: 4096,
            consistency: None,
            replicas: None,
            rollback: None,
            address: None,
        };
        assert!(matches!(create(&dir.path().join("file"), &spec), Err(CreateError::NotScifs { .. })));
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
    }
}
