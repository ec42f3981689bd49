//! Attributes: asking for them, setting them, cutting files off; how full the cluster is.

use std::time::{Duration, Instant};

use rustix::io::Errno;
use scios::limits::PAGE_BYTES;

use super::Inner;
use super::answer::{Answer, Outcome, errno, mismatch};
use super::convert;
use super::present::Present;
use crate::fuse::kernel::{Header, SetAttr, StatFs};
use crate::namespace::limits::NAME_BYTES_MAX;
use crate::namespace::{self, Attr, Changes, Command, Found, Inode, Query};
use crate::pager::File;

pub(super) fn attr(present: &Present, inode: Inode) -> Result<Attr, Errno> {
    present.names.ask(&Query::GetAttr { inode }).map_err(errno).and_then(of)
}

pub(super) fn of(found: Found) -> Result<Attr, Errno> {
    match found {
        Found::Attr(attr) => Ok(attr),
        _ => Err(mismatch("attributes")),
    }
}

/// Whether the caller could open the file for writing, by its mode. Further groups of the caller aren't known here.
pub(super) fn may_write(attr: &Attr, header: &Header) -> bool {
    let class = match () {
        () if header.uid == 0 => return true,
        () if header.uid == attr.uid => 6,
        () if header.gid == attr.gid => 3,
        () => 0,
    };
    attr.mode >> class & 2 != 0
}

/// Of everything but the size.
pub(super) fn set_attr(inner: &Inner, present: &Present, inode: Inode, set: &SetAttr) -> Outcome {
    // What was written before is older than what is set now, and so is what was stored.
    if set.mtime.is_some()
        && let Some(file) = inner.files.get(inode).filter(|file| file.has_writers())
    {
        present.pages.write_stores_back(&file);
    }
    let written = inner.written.get(inode).filter(|_| set.mtime.is_some());
    let (attr, _) = run(present, inode, changes(set))?;
    if let Some(written) = written {
        inner.written.told(inode, written);
    }
    Ok(Answer::Attr(attr))
}

/// What is asked for, as the cluster is told it.
pub(super) fn changes(set: &SetAttr) -> Changes {
    let mode = set.mode.map(|mode| mode & 0o7777);
    Changes {
        mode,
        uid: set.uid,
        gid: set.gid,
        size: set.size,
        atime: set.atime.map(convert::time),
        mtime: set.mtime.map(convert::time),
        drop_privileges: false,
    }
}

/// Longer than a page takes to be taken from the kernel when nothing holds that up.
const TAKING_MAX: Duration = Duration::from_millis(20);

/// A thread that takes pages of the file from the kernel, and that began before it was known that a process truncates the file,
/// may be stuck until this is answered; and this may need it to be answered. Then the process is told to try again, which
/// happens to one truncation of a file at most: the next finds no such thread.
pub(super) fn wait_for_takers(file: Option<&File>) -> Result<(), Errno> {
    let Some(file) = file else { return Ok(()) };
    let began = Instant::now();
    while !file.is_resizable() {
        if began.elapsed() > TAKING_MAX {
            return Err(Errno::INTR);
        }
        std::thread::sleep(Duration::from_micros(100));
    }
    Ok(())
}

pub(super) fn run(present: &Present, inode: Inode, changes: Changes) -> Result<(Attr, u64), Errno> {
    let command = Command::SetAttr { inode, changes, now: convert::now() };
    let applied = present.names.run(&command).map_err(errno)?;
    match applied.answer {
        namespace::Answer::Attr(attr) => Ok((attr, applied.index)),
        _ => Err(mismatch("setattr")),
    }
}

/// What all members donate together, and what of it is free as they last said.
pub(super) fn stat_fs(present: &Present) -> Outcome {
    let totals = match present.names.ask(&Query::StatFs).map_err(errno)? {
        Found::Totals(totals) => totals,
        _ => return Err(mismatch("statfs")),
    };
    let (all, free) = memory(present);
    Ok(Answer::StatFs(StatFs {
        blocks: all / PAGE_BYTES as u64,
        blocks_free: free / PAGE_BYTES as u64,
        files: totals.inodes_max,
        files_free: totals.inodes_max.saturating_sub(totals.inodes),
        block_bytes: PAGE_BYTES as u32,
        name_bytes_max: NAME_BYTES_MAX as u32,
    }))
}

/// Bytes that the members donate, and how many are free.
pub(super) fn memory(present: &Present) -> (u64, u64) {
    let status = present.cluster.status();
    let announced = |id| status.announcements.iter().find(|said| said.member == id).map(|said| said.free);
    status.view.members().fold((0, 0), |(all, free), member| {
        let left = if member.id == status.id {
            present.memory.status().free_bytes
        } else {
            announced(member.id).unwrap_or(member.memory)
        };
        (all + member.memory, free + left)
    })
}
