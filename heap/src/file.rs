//! Creates, validates and maps a heap file.

use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{FileType, FlockOperation, Mode, OFlags, XattrFlags};
use scifs_client::primitives::{Host, ThreadId};
use scifs_client::sys::{Kind, set_lock};
use scifs_client::threads::Context;
use scifs_client::{Access, Errno, Segment};
use serde::Deserialize;

use crate::Error;
use crate::memory::Memory;
use crate::region::{LAZY_ZONES, MAGIC, PAGE_BYTES, Platform, Region, SIZE_MAX, SIZE_MIN, VERSION, offset};

/// The magic number, the version and the size.
const HEADER_BYTES: usize = 24;
const CONSISTENCY: &str = "user.scifs.consistency";
const REPLICAS: &str = "user.scifs.replicas";
const ROLLBACK: &str = "user.scifs.rollback";
const STATS: &str = "user.scifs.stats";
const TORN: &str = "user.scifs.torn";
/// The kernel's limit on the size of an attribute value, and on that of the list of names.
pub(crate) const ATTRIBUTE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
struct Mounted {
    segment: Segment,
    context: Context,
}

impl Platform for Mounted {
    fn host(&self) -> &dyn Host {
        &self.context
    }

    fn thread(&self) -> Result<ThreadId, scifs_client::Error> {
        self.context.thread()
    }

    fn punch_hole(&self, offset: usize, bytes: usize) -> Result<(), Errno> {
        self.segment.punch_hole(offset, bytes).map_err(|error| error.errno())
    }

    fn make_strict(&self, offset: usize, bytes: usize) -> Result<(), scifs_client::Error> {
        self.segment.make_strict(offset, bytes)
    }

    fn set_diff_unit(&self, offset: usize, bytes: usize, unit: u32) -> Result<(), scifs_client::Error> {
        self.segment.set_diff_unit(offset, bytes, unit)
    }

    fn replicas(&self) -> Result<u32, Error> {
        Ok(self.segment.replicas()?)
    }

    fn sync(&self) -> Result<(), scifs_client::Error> {
        self.segment.sync()
    }
}

/// Who may be able to write a heap's file. A heap holds pointers, so its writers control its users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writers {
    /// The file must belong to this process's user, and be writable by neither its group nor others.
    OnlyThisUser,
    /// The caller trusts everyone whom the file's permissions let write it.
    Any,
}

/// How [`crate::Heap::open_with`] opens a heap.
#[derive(Clone, Copy, Debug)]
pub struct OpenOptions {
    /// The size of a new heap. Zero only opens.
    pub size_max: u64,
    /// A new heap keeps its pointer-free arrays on lazily consistent pages.
    pub is_lazy: bool,
    pub writers: Writers,
}

impl OpenOptions {
    /// Returns the format version of a new heap.
    fn version(self) -> u64 {
        if self.is_lazy { VERSION } else { 1 }
    }
}

/// Whether other processes may have a heap open too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    Shared,
    Exclusive,
}

/// Locks a byte far beyond the end of the file for as long as the descriptor is open or mapped.
fn declare_use(file: &OwnedFd, path: &Path, how: Use) -> Result<(), Error> {
    const OFFSET: u64 = 1 << 60;
    // The kernel closes the files of a process that has exited asynchronously.
    const PAUSES: u32 = 20;
    const PAUSE: Duration = Duration::from_millis(50);
    let failed = |errno| scifs_client::Error::Open { path: path.into(), errno }.into();
    if how == Use::Shared {
        return rustix::io::retry_on_intr(|| set_lock(file.as_fd(), Kind::Read, OFFSET, 1, true))
            .map_err(failed);
    }
    for _ in 0..PAUSES {
        match set_lock(file.as_fd(), Kind::Write, OFFSET, 1, false) {
            Err(Errno::AGAIN | Errno::ACCESS) => std::thread::sleep(PAUSE),
            result => return result.map_err(failed),
        }
    }
    Err(Error::InUse { path: path.into() })
}

/// Opens the file that the path names once no compaction is about to replace it.
pub(crate) fn open_current(path: &Path, options: OpenOptions, how: Use) -> Result<OwnedFd, Error> {
    loop {
        let file = open_file(path, options).map_err(explain)?;
        declare_use(&file, path, how)?;
        match (rustix::fs::fstat(&file), rustix::fs::stat(path)) {
            (Ok(opened), Ok(named)) if opened.st_ino != named.st_ino => {}
            _ => return Ok(file),
        }
    }
}

/// Maps a heap. If the file is absent or empty and the size is not zero, it creates one of that size.
pub(crate) fn open(path: &Path, options: OpenOptions) -> Result<Region, Error> {
    let size = options.size_max;
    if size != 0 && !is_valid(size, options.version()) && !path.exists() {
        return Err(Error::Size { size });
    }
    map(open_current(path, options, Use::Shared)?, path, options)
}

/// Maps the heap in an open file. The path is only for messages, because another user may be able to replace
/// it.
pub(crate) fn map(file: OwnedFd, path: &Path, options: OpenOptions) -> Result<Region, Error> {
    if options.writers == Writers::OnlyThisUser {
        check_sole_writer(&file, path)?;
    }
    check_intact(&file, path)?;
    let failed = |errno| Error::Create { path: path.into(), errno };
    rustix::io::retry_on_intr(|| rustix::fs::flock(&file, FlockOperation::LockExclusive)).map_err(failed)?;
    let prepared = prepare(&file, path, options.size_max, options.version());
    // Closing is not enough, because a forked child may have inherited the descriptor.
    rustix::fs::flock(&file, FlockOperation::Unlock).map_err(failed)?;
    let (size, zones) = prepared?;
    warn_if_rolled_back_by_pages(&file, path)?;
    let segment = Segment::map_file(path, file, Access::ReadWrite).map_err(explain)?;
    let bytes = zones * size;
    if segment.length() < bytes {
        return Err(Error::Truncated {
            path: path.into(),
            expected: bytes as u64,
            actual: segment.length() as u64,
        });
    }
    let address = segment.address();
    let node = segment.info()?.node;
    let platform = Box::new(Mounted { context: Context::of(segment.as_ptr())?, segment });
    // SAFETY: the range is mapped until the platform is dropped, and the region owns both.
    #[allow(unsafe_code)]
    let region = Region::new(unsafe { Memory::new(address, bytes) }, size, zones, node, platform);
    region.configure_zones()?;
    let created = region.fixed(offset::ADDRESS);
    let created = crate::fault::catch(&region.memory, || {
        if created.get() == 0 {
            created.replace(0, address as u64);
        }
        created.get()
    });
    let created = created.ok_or(Error::Faulted)?;
    if created != address as u64 {
        return Err(Error::Moved { path: path.into(), created, actual: address });
    }
    Ok(region)
}

fn check_sole_writer(file: &OwnedFd, path: &Path) -> Result<(), Error> {
    let failed = |errno| scifs_client::Error::Open { path: path.into(), errno };
    let stat = rustix::fs::fstat(file).map_err(failed)?;
    if stat.st_uid != rustix::process::geteuid().as_raw() || stat.st_mode & 0o022 != 0 {
        return Err(Error::OtherWriters {
            path: path.into(),
            owner: stat.st_uid,
            mode: stat.st_mode & 0o777,
        });
    }
    Ok(())
}

/// The part of `user.scifs.stats` that concerns a heap.
#[derive(Deserialize)]
struct Stats {
    unavailable_pages: u64,
}

fn attribute(file: &OwnedFd, path: &Path, name: &str) -> Result<Vec<u8>, Error> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = rustix::fs::fgetxattr(file, name, &mut value)
        .map_err(|errno| scifs_client::Error::Open { path: path.into(), errno })?;
    value.truncate(length);
    Ok(value)
}

/// Refuses a heap that the failure of a node has damaged. Its metadata may look correct all the same.
fn check_intact(file: &OwnedFd, path: &Path) -> Result<(), Error> {
    if attribute(file, path, TORN)? == b"1" {
        return Err(Error::Torn { path: path.into() });
    }
    match serde_json::from_slice(&attribute(file, path, STATS)?) {
        Ok(Stats { unavailable_pages: 0 }) => Ok(()),
        Ok(Stats { unavailable_pages: pages }) => Err(Error::Unavailable { path: path.into(), pages }),
        Err(_) => Err(scifs_client::Error::Open { path: path.into(), errno: Errno::PROTO }.into()),
    }
}

/// Warns about a heap that its replicas do not protect, such as a copy that has lost its attributes.
fn warn_if_rolled_back_by_pages(file: &OwnedFd, path: &Path) -> Result<(), Error> {
    if attribute(file, path, ROLLBACK)? == b"pages" && attribute(file, path, REPLICAS)? != b"1" {
        let path = path.display();
        let warning = format!(
            "scifs: warning: the failure of a node would damage the heap {path} despite its replicas; run: \
             setfattr -n {ROLLBACK} -v consistent {path}\n"
        );
        // The heap is usable without a standard error.
        let _ = std::io::stderr().write_all(warning.as_bytes());
    }
    Ok(())
}

pub(crate) fn zones_of(version: u64) -> u64 {
    if version == VERSION { LAZY_ZONES as u64 } else { 1 }
}

pub(crate) fn is_valid(size: u64, version: u64) -> bool {
    (SIZE_MIN..=SIZE_MAX / zones_of(version)).contains(&size)
}

/// Replaces the errors whose advice does not apply to heaps.
fn explain(error: scifs_client::Error) -> Error {
    match error {
        scifs_client::Error::Open { path, errno: Errno::NOENT } => Error::Missing { path },
        scifs_client::Error::Taken { path, .. } => Error::Mapped { path },
        error => error.into(),
    }
}

fn open_file(path: &Path, options: OpenOptions) -> Result<OwnedFd, scifs_client::Error> {
    use scifs_client::Error::{Folder, NotOurs, Open};
    // A permissive umask must not produce a file that the caller then refuses.
    let mode = Mode::from(if options.writers == Writers::Any { 0o666 } else { 0o644 });
    let open = |path, flags| rustix::fs::open(path, flags | OFlags::CLOEXEC | OFlags::NONBLOCK, mode);
    let is_ours = |file: &OwnedFd| scifs_client::is_on_mount(file.as_fd());
    let file = match open(path, OFlags::RDWR) {
        Err(Errno::NOENT) if options.size_max != 0 => {
            // Leave no file behind on another file system.
            let parent =
                path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
            if open(parent, OFlags::RDONLY).is_ok_and(|directory| !is_ours(&directory)) {
                return Err(NotOurs { path: path.into() });
            }
            let file = open(path, OFlags::RDWR | OFlags::CREATE);
            file.and_then(|file| if options.is_lazy { make_lazy(file) } else { Ok(file) })
        }
        result => result,
    };
    let is_regular =
        |file| rustix::fs::fstat(file).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file());
    match file {
        Ok(file) if is_regular(&file) && is_ours(&file) => Ok(file),
        Ok(_) => Err(NotOurs { path: path.into() }),
        Err(Errno::ISDIR) => Err(Folder { path: path.into() }),
        Err(errno) => Err(Open { path: path.into(), errno }),
    }
}

fn make_lazy(file: OwnedFd) -> Result<OwnedFd, Errno> {
    match rustix::fs::fsetxattr(&file, CONSISTENCY, b"lazy", XattrFlags::empty()) {
        // A racing creator uses the file already. A lazy heap also works in a strict file.
        Ok(()) | Err(Errno::BUSY) => Ok(file),
        Err(errno) => Err(errno),
    }
}

/// Returns the heap's size and number of zones, after creating it or finishing the work of a creator that
/// died.
fn prepare(file: &OwnedFd, path: &Path, wanted: u64, version: u64) -> Result<(usize, usize), Error> {
    let failed = |errno| Error::Create { path: path.into(), errno };
    let length = || rustix::fs::fstat(file).map(|stat| stat.st_size as u64).map_err(failed);
    if length()? == 0 && wanted != 0 {
        if !is_valid(wanted, version) {
            return Err(Error::Size { size: wanted });
        }
        // A cut looks as if all processes had been killed, which a heap survives. This is free without
        // replicas.
        rustix::fs::fsetxattr(file, ROLLBACK, b"consistent", XattrFlags::empty()).map_err(failed)?;
        let header = [MAGIC, version.to_ne_bytes(), (wanted - wanted % PAGE_BYTES as u64).to_ne_bytes()];
        rustix::io::pwrite(file, header.as_flattened(), 0).map_err(failed)?;
    }
    let mut header = [[0; 8]; HEADER_BYTES / 8];
    let bytes = rustix::io::pread(file, header.as_flattened_mut(), 0).map_err(failed)?;
    let [_, version, size] = header.map(u64::from_ne_bytes);
    if bytes < HEADER_BYTES || header[0] != MAGIC {
        return Err(Error::NotAHeap { path: path.into() });
    }
    if !(1..=VERSION).contains(&version) {
        return Err(Error::Version { path: path.into(), found: version });
    }
    if !is_valid(size, version) {
        return Err(Error::NotAHeap { path: path.into() });
    }
    if length()? == HEADER_BYTES as u64 {
        rustix::fs::ftruncate(file, zones_of(version) * size).map_err(failed)?;
    }
    Ok((size as usize, zones_of(version) as usize))
}
