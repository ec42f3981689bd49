//! The application processes. Accesses run outside the coordinator because they may hang or raise SIGBUS.
//!
//! Files consist of 8-byte words. Each holds the stamp of the write that stored it and a checksum of that
//! stamp, the file name and the position, which exposes corrupt and misplaced data. A hole has stamp 0.

use std::collections::hash_map::{Entry, HashMap};
use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;
use std::{fmt, iter};

use rustix::process::{Resource, Rlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::Result;
use super::abort::{Abort, POLL_INTERVAL};
use super::cluster::Paths;
use super::network::Host;
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{self, Mapped, Width};
use crate::shared::subprocess::{self, RecvError, Worker};

pub(super) const WORD_BYTES: usize = 8;
pub(super) const PAGE_WORDS: usize = 4096 / WORD_BYTES;

/// Identifies a write.
pub(super) type Stamp = u32;
pub(super) const HOLE: Stamp = 0;

/// How a client reads and writes files of a fixed size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Access {
    /// read and write
    Syscall,
    /// Plain mmap
    Mmap,
    /// mmap under `scifs exec`
    Fast,
}

/// An operation on one file. Positions and lengths are in words.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    Read(Range<usize>),
    Write(Range<usize>, Stamp),
    /// Reads up to EOF.
    ReadAll,
    /// Writes with `O_APPEND`. The range starts at the expected size.
    Append(Range<usize>, Stamp),
    /// Sets the size, creating the file if necessary.
    Truncate(usize),
    /// Calls msync if the file is mapped, and otherwise fsync.
    Sync,
    Close,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = |words: &Range<usize>| words.start * WORD_BYTES..words.end * WORD_BYTES;
        match self {
            Self::Read(words) => write!(f, "reading bytes {:?}", bytes(words)),
            Self::Write(words, _) => write!(f, "writing bytes {:?}", bytes(words)),
            Self::ReadAll => write!(f, "reading to EOF"),
            Self::Append(words, _) => write!(f, "appending bytes {:?}", bytes(words)),
            Self::Truncate(words) => write!(f, "truncating to {} bytes", words * WORD_BYTES),
            Self::Sync => write!(f, "syncing"),
            Self::Close => write!(f, "closing"),
        }
    }
}

#[derive(Serialize, Deserialize)]
enum Reply {
    /// The stamps that were read, each with its number of repetitions.
    Done(Vec<(Stamp, usize)>),
    /// An error that a fault may cause.
    Unavailable(String),
    Invalid(String),
}

/// The coordinator's handle for a client process, which is restarted after SIGBUS.
pub(super) struct Client {
    pub(super) host: Host,
    access: Access,
    process: Option<Worker>,
    /// The phase by which the process had opened each file. SIGBUS clears it.
    pub(super) opened: HashMap<String, usize>,
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.host, self.access)
    }
}

impl Client {
    pub(super) fn new(host: Host, access: Access) -> Self {
        Self { host, access, process: None, opened: HashMap::new() }
    }

    /// Performs an operation and returns the stamps that it read. The inner error is EIO or SIGBUS.
    pub(super) fn call(
        &mut self,
        paths: &Paths,
        abort: &Abort,
        file: &str,
        operation: &Operation,
    ) -> Result<Result<Vec<Stamp>>> {
        let process = match self.process.take() {
            Some(process) => process,
            None => self.spawn(paths)?,
        };
        let process = self.process.insert(process);
        process.send(&serde_json::to_string(&(self.access, file, operation))?);
        let line = abort.retry(|| match process.recv(Instant::now() + POLL_INTERVAL) {
            Err(RecvError::Timeout) => Err("still blocked".into()),
            line => Ok(line),
        })?;
        if matches!(&line, Err(RecvError::Exited(status)) if status.contains("SIGBUS")) {
            self.process = None;
            self.opened.clear();
            return Ok(Err("SIGBUS".into()));
        }
        match serde_json::from_str(&line?)? {
            Reply::Done(runs) => {
                Ok(Ok(runs.into_iter().flat_map(|(stamp, count)| iter::repeat_n(stamp, count)).collect()))
            }
            Reply::Unavailable(error) => Ok(Err(error.into())),
            Reply::Invalid(error) => Err(error.into()),
        }
    }

    fn spawn(&self, paths: &Paths) -> io::Result<Worker> {
        let mut arguments = vec![self.host.nsenter_option()];
        if self.access == Access::Fast {
            arguments.extend([paths.scifs.display().to_string(), "exec".into(), "--".into()]);
        }
        arguments.push(std::env::current_exe()?.display().to_string());
        arguments.push(format!("--client={}", paths.mountpoint(self.host).display()));
        Worker::spawn(Path::new("nsenter"), &arguments)
    }
}

/// Runs a client process on the files in `dir`. Descriptors and mappings stay open across faults.
pub fn serve(dir: &Path) -> io::Result<()> {
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    let mut files = HashMap::new();
    subprocess::serve(|line| {
        let (access, name, operation) = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let result = match (files.entry(name), operation) {
            (Entry::Occupied(entry), Operation::Close) => {
                entry.remove();
                Ok(Vec::new())
            }
            (Entry::Vacant(_), Operation::Close) => Ok(Vec::new()),
            (Entry::Occupied(entry), operation) => OpenFile::perform(entry.into_mut(), access, operation),
            (Entry::Vacant(entry), operation) => OpenFile::open(dir, String::as_str(entry.key()), &operation)
                .and_then(|file| entry.insert(file).perform(access, operation)),
        };
        let reply = match result {
            Ok(stamps) => Reply::Done(stamps.chunk_by(Stamp::eq).map(|run| (run[0], run.len())).collect()),
            // `Other` means that `scifs exec` fell back to the page cache, as it does if attaching fails.
            Err(error) if error.raw_os_error() == Some(libc::EIO) || error.kind() == io::ErrorKind::Other => {
                Reply::Unavailable(error.to_string())
            }
            Err(error) => Reply::Invalid(error.to_string()),
        };
        serde_json::to_string(&reply).map_err(|error| error.to_string())
    })
}

struct OpenFile {
    file: File,
    mapping: Option<Mapped>,
    checksum: Checksum,
}

impl OpenFile {
    fn open(dir: &Path, name: &str, first: &Operation) -> io::Result<Self> {
        let create = matches!(first, Operation::Truncate(_));
        let file = File::options().read(true).write(true).create(create).open(dir.join(name))?;
        Ok(Self { file, mapping: None, checksum: Checksum::new(name) })
    }

    fn perform(&mut self, access: Access, operation: Operation) -> io::Result<Vec<Stamp>> {
        let checksum = self.checksum;
        let offset = |word: usize| (word * WORD_BYTES) as u64;
        match operation {
            Operation::Read(words) if access == Access::Syscall => {
                let mut bytes = vec![0; words.len() * WORD_BYTES];
                self.file.read_exact_at(&mut bytes, offset(words.start))?;
                return checksum.decode_bytes(words.start, &bytes);
            }
            Operation::Read(words) => {
                let mapping = self.mapping(access)?;
                return words
                    .map(|at| checksum.decode(at, mapping.load(at * WORD_BYTES, Width::Eight)))
                    .collect();
            }
            Operation::ReadAll => {
                let mut bytes = Vec::new();
                self.file.seek(SeekFrom::Start(0))?;
                self.file.read_to_end(&mut bytes)?;
                return checksum.decode_bytes(0, &bytes);
            }
            Operation::Write(words, stamp) if access == Access::Syscall => {
                self.file.write_all_at(&checksum.encode_bytes(words.clone(), stamp), offset(words.start))?;
            }
            Operation::Write(words, stamp) => {
                let mapping = self.mapping(access)?;
                for at in words {
                    mapping.store(at * WORD_BYTES, Width::Eight, checksum.encode(at, stamp));
                }
            }
            Operation::Append(words, stamp) => {
                rustix::fs::fcntl_setfl(&self.file, rustix::fs::OFlags::APPEND)?;
                self.file.write_all(&checksum.encode_bytes(words, stamp))?;
            }
            Operation::Truncate(words) => self.file.set_len(offset(words))?,
            Operation::Sync => self.mapping.as_ref().map_or_else(|| self.file.sync_all(), Mapped::sync)?,
            Operation::Close => {}
        }
        Ok(Vec::new())
    }

    fn mapping(&mut self, access: Access) -> io::Result<&Mapped> {
        let mode = if access == Access::Fast { MapMode::Vm } else { MapMode::File };
        let mapping = match self.mapping.take() {
            Some(mapping) => mapping,
            None => {
                let bytes = self.file.metadata()?.len() as usize;
                let mapping = mode.map(&self.file, bytes, mapped::Access::ReadWrite)?;
                // Only the private files end with a folio.
                if mode == MapMode::Vm && bytes == mapped::first_huge_folio().end * PAGE_WORDS * WORD_BYTES {
                    mapped::prefetch_huge_folio(&self.file)?;
                }
                mapping
            }
        };
        Ok(self.mapping.insert(mapping))
    }
}

/// Converts between stamps and the words of one file.
#[derive(Clone, Copy)]
struct Checksum(u64);

impl Checksum {
    fn new(name: &str) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(name))
    }

    fn encode(self, at: usize, stamp: Stamp) -> u64 {
        let hash = crate::cluster::Rng::new(self.0 ^ ((at as u64) << 32) ^ u64::from(stamp)).next_u64();
        if stamp == HOLE { 0 } else { (hash << 32) | u64::from(stamp) }
    }

    fn decode(self, at: usize, word: u64) -> io::Result<Stamp> {
        if word == self.encode(at, word as Stamp) {
            return Ok(word as Stamp);
        }
        let message = format!("bad checksum at byte {}: {word:#018x}", at * WORD_BYTES);
        Err(io::Error::new(io::ErrorKind::InvalidData, message))
    }

    fn encode_bytes(self, words: Range<usize>, stamp: Stamp) -> Vec<u8> {
        words.map(|at| self.encode(at, stamp).to_ne_bytes()).collect::<Vec<_>>().into_flattened()
    }

    fn decode_bytes(self, first: usize, bytes: &[u8]) -> io::Result<Vec<Stamp>> {
        let (words, []) = bytes.as_chunks() else { return Err(io::ErrorKind::UnexpectedEof.into()) };
        (first..).zip(words).map(|(at, word)| self.decode(at, u64::from_ne_bytes(*word))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_and_misplaced_words_are_rejected() {
        let file = Checksum::new("file");
        let other = Checksum::new("other");
        let word = file.encode(5, 7);
        assert_eq!((file.decode(5, word).unwrap(), file.decode(5, 0).unwrap()), (7, HOLE));
        assert!(file.decode(5, word ^ 1).is_err() && file.decode(6, word).is_err());
        assert!(other.decode(5, word).is_err());
    }
}
