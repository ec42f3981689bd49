//! Opening and closing files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};

use rustix::io::Errno;

use super::Inner;
use super::answer::{Answer, Outcome};
use super::handles::Handle;
use super::lanes::Lane;
use super::naming;
use super::present::Present;
use crate::fuse::kernel::Header;
use crate::namespace::{Attr, FileInfo, Inode, Make, Refusal};
use crate::pager::File;
use crate::sync::locks::Space;

const O_ACCESS_MODE: u32 = 3;
const O_RDONLY: u32 = 0;
const O_WRONLY: u32 = 1;
const O_EXCL: u32 = 0o200;

#[derive(Clone, Copy, Debug)]
pub(super) struct Access {
    readable: bool,
    writable: bool,
}

impl Access {
    pub(super) fn of_flags(flags: u32) -> Self {
        let mode = flags & O_ACCESS_MODE;
        Self { readable: mode != O_WRONLY, writable: mode != O_RDONLY }
    }

    pub(super) fn is_readable(self) -> bool {
        self.readable
    }

    pub(super) fn is_writable(self) -> bool {
        self.writable
    }

    /// Whether a mapping can write: a shared writable mapping needs a file that can be read as well.
    pub(super) fn maps_for_writing(self) -> bool {
        self.readable && self.writable
    }
}

/// Whoever opens a file in a way that maps for writing may have to wait for the kernel.
pub(super) fn lane(flags: u32) -> Lane {
    if Access::of_flags(flags).maps_for_writing() { Lane::Settle } else { Lane::Ask }
}

/// Waits for the kernel if it is the first open that can map for writing: pages that are mapped for reading are
/// dropped, since the kernel wouldn't tell when one is written to.
pub(super) fn open(inner: &Inner, present: &Present, inode: Inode, flags: u32) -> Outcome {
    open_handle(inner, present, inode, Access::of_flags(flags), Present::look)
        .map(|(_, handle)| Answer::Opened(handle))
}

/// How to find out about the file.
type Look = fn(&Present, Inode) -> Result<(Arc<File>, FileInfo), Errno>;

fn open_handle(
    inner: &Inner,
    present: &Present,
    inode: Inode,
    access: Access,
    look: Look,
) -> Result<(Attr, u64), Errno> {
    inner.opens.count(inode)?;
    let (file, info) = look(present, inode).inspect_err(|_| {
        if inner.opens.close(inode) {
            inner.let_go(inode);
        }
    })?;
    if access.maps_for_writing() {
        present.pages.begin_writing(&file);
    }
    let handle = Handle {
        inode,
        file,
        maps_for_writing: access.maps_for_writing(),
        readable: access.is_readable(),
        writable: access.is_writable(),
        has_lost_lock: AtomicBool::new(false),
        growths: AtomicU32::new(0),
    };
    Ok((info.attr, inner.opens.insert(handle)))
}

/// Makes and opens a file. If somebody else has made it meanwhile, and it needn't be new, the kernel looks again: it asks nobody whether
/// a process may open what it has just made.
pub(super) fn create(
    inner: &Inner,
    present: &Present,
    header: &Header,
    name: Vec<u8>,
    (flags, mode): (u32, u32),
) -> Outcome {
    let access = Access::of_flags(flags);
    let author = access.is_writable().then(|| present.names.member()).flatten();
    let what = Make::File { consistency: inner.consistency, address: None, size: 0, author };
    let inode = match naming::make(present, header, name.clone(), mode, what) {
        Ok(attr) => attr.inode,
        Err(errno) if errno == Refusal::Exists.errno() && flags & O_EXCL == 0 => return Err(Errno::STALE),
        Err(errno) => return Err(errno),
    };
    // What others have made of it since has come after this.
    let opened = open_handle(inner, present, inode, access, Present::look_here);
    if opened.is_ok() && author.is_some() {
        inner.authored.begin(inode, || present.names.is_author(inode));
    }
    if let Err(errno) = opened
        && let Err(why) = naming::unlink(present, header.inode, name)
    {
        tracing::warn!(inode, %errno, %why, "a file that could not be opened stays");
    }
    opened.map(|(attr, handle)| Answer::Created(attr, handle))
}

/// The last close of a handle. Nobody waits for it. `flock`: it may have locked the file.
pub(super) fn release(inner: &Inner, (number, inode): (u64, Inode), flock: bool) {
    let Some(handle) = inner.opens.remove(number) else { return };
    if let Some(attaching) = inner.attaching.get() {
        attaching.released(number);
    }
    if handle.maps_for_writing {
        inner.cache.end_writing(&handle.file);
    }
    if let Ok(present) = inner.present()
        && let Ok(locks) = present.locks()
    {
        if flock {
            locks.release_owner(inode, Space::Flock, number, || {});
        }
        // Record locks of the open file itself: the kernel doesn't say that they end.
        locks.release_handle(inode, number);
    }
    inner.opens.end_close(inode, number);
    if inner.opens.close(inode) {
        inner.let_go(inode);
    }
}
