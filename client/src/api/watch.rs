//! Reports the changes to a file or a directory from all nodes, in one order. See `docs/guides/events.md`.
//!
//! ```no_run
//! use scifs_client::watch::{Options, Watch};
//!
//! let watch = Watch::open("/dsm/inbox", Options { recursive: true, since: None })?;
//! while let Some(event) = watch.next(None)? {
//!     println!("{} {}", event.kind.name(), event.path.display());
//! }
//! # Ok::<(), scifs_client::Error>(())
//! ```

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, open, openat};
use rustix::io::Errno;
use scifs_abi::{self as abi, event_kind};

use super::node::is_on_mount;
use crate::error::Error;
use crate::sys::ioctl;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Includes the subdirectories.
    pub recursive: bool,
    /// Begins with the changes after this revision, or with 0 after the oldest that has not expired.
    pub since: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The path is new or refers to another file now. A directory that was moved here may have entries.
    Create,
    /// The path was removed, or moved out of sight with everything below it.
    Remove,
    Rename,
    /// Two paths have swapped their files.
    Exchange,
    /// The mode, owner, times or extended attributes were set, or the file was truncated.
    Attrib,
    /// The file was written and closed.
    Write,
    /// Events are missing. List the files again.
    Gap,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Remove => "remove",
            Self::Rename => "rename",
            Self::Exchange => "exchange",
            Self::Attrib => "attrib",
            Self::Write => "write",
            Self::Gap => "gap",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Identifies the change on all nodes. Later changes have higher revisions.
    pub revision: u64,
    pub kind: Kind,
    /// Begins with the path that was passed to [`Watch::open`].
    pub path: PathBuf,
    /// The second path of a rename or an exchange.
    pub new_path: Option<PathBuf>,
    pub inode: u64,
    pub is_directory: bool,
    /// The directory of the watch has been removed, so no other event follows.
    pub is_last: bool,
}

/// A watch. poll(2) reports its descriptor as readable while there is an event.
#[derive(Debug)]
pub struct Watch {
    descriptor: OwnedFd,
    path: PathBuf,
    since: u64,
}

impl Watch {
    /// Watches a directory, or the name of a file in its directory.
    pub fn open(path: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        let path = path.as_ref();
        let cannot_open = |errno| Error::Open { path: path.into(), errno };
        let real = path
            .canonicalize()
            .map_err(|error| cannot_open(Errno::from_io_error(&error).unwrap_or(Errno::IO)))?;
        let (directory, entry) = match (real.parent(), real.file_name()) {
            (Some(parent), Some(name)) if !real.is_dir() => (parent, name.as_bytes()),
            _ => (real.as_path(), &b""[..]),
        };
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let directory = open(directory, flags | OFlags::DIRECTORY, Mode::empty())
            .map_err(|errno| Error::Open { path: directory.into(), errno })?;
        if !is_on_mount(directory.as_fd()) {
            return Err(Error::NotOurs { path: path.into() });
        }

        let key = ioctl::watch_key(directory.as_fd()).map_err(Error::ioctl("watching"))?.data;
        let descriptor = openat(&directory, abi::CONTROL_NAME, flags, Mode::empty()).map_err(cannot_open)?;
        let revision = options.since.unwrap_or(abi::SINCE_NOW);
        let flags = if options.recursive { abi::WATCH_RECURSIVE } else { 0 };
        let mut request = abi::Watch { key, since: revision, flags, reserved: 0, name: [0; _] };
        request
            .name
            .get_mut(..entry.len())
            .ok_or_else(|| cannot_open(Errno::NAMETOOLONG))?
            .copy_from_slice(entry);
        ioctl::watch(descriptor.as_fd(), &mut request).map_err(|errno| match errno {
            Errno::RANGE => Error::RevisionExpired { revision },
            Errno::OVERFLOW => Error::RevisionAhead { revision },
            Errno::NOSPC => Error::TooManyWatches,
            errno => cannot_open(errno),
        })?;
        Ok(Self { descriptor, path: path.into(), since: request.since })
    }

    /// Returns the revision after which the watch began.
    pub fn since(&self) -> u64 {
        self.since
    }

    /// Waits for the next event. Returns `None` if the timeout expires first.
    pub fn next(&self, timeout: Option<Duration>) -> Result<Option<Event>, Error> {
        let Some(event) = read(self.as_fd(), timeout)? else { return Ok(None) };
        let kind = match event.kind {
            event_kind::CREATE => Kind::Create,
            event_kind::REMOVE => Kind::Remove,
            event_kind::RENAME => Kind::Rename,
            event_kind::EXCHANGE => Kind::Exchange,
            event_kind::ATTRIB => Kind::Attrib,
            event_kind::WRITE => Kind::Write,
            event_kind::GAP => Kind::Gap,
            _ => return Err(Error::Version),
        };
        Ok(Some(Event {
            revision: event.revision,
            kind,
            path: self.join(&event.path),
            new_path: matches!(kind, Kind::Rename | Kind::Exchange).then(|| self.join(&event.new_path)),
            inode: event.inode,
            is_directory: event.flags & abi::EVENT_DIRECTORY != 0,
            is_last: event.flags & abi::EVENT_LAST != 0,
        }))
    }

    fn join(&self, padded: &[u8]) -> PathBuf {
        match abi::until_nul(padded) {
            // Joining an empty path would append a slash.
            [] => self.path.clone(),
            relative => self.path.join(OsStr::from_bytes(relative)),
        }
    }
}

impl AsFd for Watch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl From<Watch> for OwnedFd {
    fn from(watch: Watch) -> Self {
        watch.descriptor
    }
}

/// Works like [`Watch::next`] on the descriptor of a watch, and returns the event as C programs get it.
pub fn read(watch: BorrowedFd<'_>, timeout: Option<Duration>) -> Result<Option<abi::WatchEvent>, Error> {
    let start = Instant::now();
    loop {
        match ioctl::watch_read(watch) {
            Ok(reply) => return Ok(Some(reply.data)),
            Err(Errno::AGAIN) => {}
            Err(Errno::NOTTY | Errno::BADF) => {
                return Err(Error::Argument { what: "the descriptor is not a watch" });
            }
            Err(errno) => return Err(Error::ioctl("reading an event")(errno)),
        }
        let left = timeout.map(|timeout| timeout.saturating_sub(start.elapsed()));
        if left == Some(Duration::ZERO) {
            return Ok(None);
        }
        let left = left.and_then(|left| Timespec::try_from(left).ok());
        poll(&mut [PollFd::new(&watch, PollFlags::IN)], left.as_ref())
            .map_err(Error::ioctl("waiting for an event"))?;
    }
}
