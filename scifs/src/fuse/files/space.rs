//! Room in files: fallocate, and where data and holes are.

use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use scios::limits::PAGE_BYTES;

use super::Inner;
use super::answer::{Answer, Outcome, errno};
use super::attributes;
use super::convert;
use super::handles::Handle;
use super::lanes::Lane;
use super::present::{Present, fault, wait};
use super::resizing::{Change, Made, Stop, clear_behind, lengthen, renew_behind};
use crate::fuse::kernel::Reply;
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::namespace::{Command, Inode};

const KEEP_SIZE: u32 = 1;
const PUNCH_HOLE: u32 = 2;
const ZERO_RANGE: u32 = 0x10;

const SEEK_DATA: u32 = 3;
const SEEK_HOLE: u32 = 4;

/// A hole of more pages is made by a new layout, which costs the same whatever its length; a smaller one page by page.
const ZEROED_PAGES_MAX: u64 = 512;

const PAGE: u64 = PAGE_BYTES as u64;

/// fallocate(2): first the bytes, then the size, if that is to change.
pub(super) fn allocate(
    inner: &Arc<Inner>,
    present: Arc<Present>,
    handle: Arc<Handle>,
    (offset, bytes, mode): (u64, u64, u32),
    reply: Reply,
) {
    let Some(end) = offset.checked_add(bytes).filter(|end| *end <= FILE_BYTES_MAX) else {
        return reply.error(Errno::FBIG);
    };
    inner.written.mark(handle.inode);
    inner.later(Lane::Settle, reply, move |inner, reply| {
        match fill(&present, &handle, (offset, end), mode) {
            Ok(()) if mode & KEEP_SIZE == 0 => {
                let change = Change::new(handle.inode, move |_, present, patience| {
                    grow(present, handle.inode, end, patience)
                });
                change.begin(inner, present, reply);
            }
            Ok(()) => reply.empty(),
            Err(errno) => reply.error(errno),
        }
    });
}

fn fill(present: &Present, handle: &Handle, (offset, end): (u64, u64), mode: u32) -> Result<(), Errno> {
    match mode & !KEEP_SIZE {
        0 => room(present, end - offset),
        PUNCH_HOLE | ZERO_RANGE if mode != PUNCH_HOLE => {
            let size = attributes::attr(present, handle.inode)?.size;
            zero(present, handle, offset, end.min(size))
        }
        _ => Err(Errno::OPNOTSUPP),
    }
}

/// Memory isn't set aside; but what can't be there at all is refused now rather than at some later store.
fn room(present: &Present, bytes: u64) -> Result<(), Errno> {
    let (_, free) = attributes::memory(present);
    if bytes > free { Err(Errno::NOSPC) } else { Ok(()) }
}

fn grow(present: &Present, inode: Inode, size: u64, patience: Duration) -> Result<Made, Stop> {
    let (file, info) = present.look(inode)?;
    let old = info.attr.size;
    if size > old {
        clear_behind(present, &file, old, patience)?;
        renew_behind(present, &file, old)?;
    }
    Ok(Made { answer: Answer::Empty, index: lengthen(present, &file, (old, size), None)? })
}

/// Makes bytes zero, and gives back the memory of whole pages of them.
fn zero(present: &Present, handle: &Handle, offset: u64, end: u64) -> Result<(), Errno> {
    if offset >= end {
        return Ok(());
    }
    let (first, last) = (offset.next_multiple_of(PAGE), end / PAGE * PAGE);
    if first > last {
        // Inside one page.
        return write_zeros(present, handle, offset, end);
    }
    write_zeros(present, handle, offset, first)?;
    // Of the page that the file's end is in only what was asked for: somebody may append to it meanwhile.
    write_zeros(present, handle, last, end)?;
    let count = (last - first) / PAGE;
    let (Ok(first_page), Ok(count_32)) = (u32::try_from(first / PAGE), u32::try_from(count)) else {
        return Err(Errno::FBIG);
    };
    if count > ZEROED_PAGES_MAX {
        return punch(present, handle.inode, first_page, count_32);
    }
    if count == 0 {
        return Ok(());
    }
    match wait(|done| present.pages.zero(&handle.file, first_page..first_page + count_32, done)) {
        // Zeros need memory, a new layout none.
        Err(Errno::NOSPC) => punch(present, handle.inode, first_page, count_32),
        zeroed => zeroed,
    }
}

/// As `cut_off`, and waits until it is done everywhere.
fn punch(present: &Present, inode: Inode, first_page: u32, pages: u32) -> Result<(), Errno> {
    let index = cut_off(present, inode, first_page, pages)?;
    present.names.settle(index).map_err(errno)
}

/// Gives pages back on every node, whatever memory there is: so many, or with 0 those behind the file's end. The others have done so when
/// that index of the log is settled.
pub(super) fn cut_off(present: &Present, inode: Inode, first_page: u32, pages: u32) -> Result<u64, Errno> {
    let command = Command::Punch { inode, first_page, pages, now: convert::now() };
    let applied = present.names.run(&command).map_err(errno)?;
    present.relay(inode)?;
    Ok(applied.index)
}

/// Inside one page. However short memory is: room is made this way.
fn write_zeros(present: &Present, handle: &Handle, from: u64, to: u64) -> Result<(), Errno> {
    if from >= to {
        return Ok(());
    }
    wait(|done| {
        present.pages.clear(&handle.file, from, (to - from) as usize, done);
    })
}

pub(super) fn seek(present: &Present, handle: &Handle, offset: u64, whence: u32) -> Outcome {
    let size = attributes::attr(present, handle.inode)?.size;
    if offset >= size {
        return Err(Errno::NXIO);
    }
    let number = |at: u64| u32::try_from(at / PAGE).map_err(|_| Errno::NXIO);
    let (page, last) = (number(offset)?, number(size - 1)?);
    // The page that the offset is in counts from the offset on.
    let at = |page: u64| offset.max(page * PAGE);
    match whence {
        SEEK_DATA => match present.pages.next_data(&handle.file, page, last).map_err(fault)? {
            Some(page) => Ok(Answer::Offset(at(u64::from(page)))),
            None => Err(Errno::NXIO),
        },
        // Behind the end every file has a hole.
        SEEK_HOLE => {
            let hole = present.pages.next_hole(&handle.file, page, last).map_err(fault)?;
            Ok(Answer::Offset(at(hole).min(size)))
        }
        _ => Err(Errno::INVAL),
    }
}
