//! Writes that may make a file longer: behind its end, and with O_APPEND. First the bytes, then the size: nobody sees the file longer
//! and finds zeros where bytes will be.

use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use scios::limits::PAGE_BYTES;

use super::Inner;
use super::answer::Answer;
use super::authored::Growth;
use super::handles::Handle;
use super::io::{O_APPEND, Write, is_privileged, keep_privileges};
use super::present::{Present, fault, told, wait, wait_or_give_up};
use super::resizing::{Change, Made, Stop, clear_behind, forget_pages, lengthen, renew_behind};
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::pager::File;

const PAGE: u64 = PAGE_BYTES as u64;

/// A hole that is punched into the same pages during every one of so many attempts was there last.
const REWRITES_MAX: u32 = 8;

pub(super) fn write(inner: &Arc<Inner>, present: Arc<Present>, write: Write) {
    if let Some(write) = write_as_author(inner, &present, write) {
        take_turn(inner, present, write);
    }
}

/// Appends to a file whose author this node is. Gives the write back if it isn't, or if there is more to be done.
fn write_as_author(inner: &Arc<Inner>, present: &Arc<Present>, write: Write) -> Option<Write> {
    let (inode, file) = (write.handle.inode, Arc::clone(&write.handle.file));
    if write.kill_privileges && is_privileged(present, inode) {
        return Some(write);
    }
    let Some(growth) = Growth::begin(inner, inode) else { return Some(write) };
    let size = file.size();
    let at = if write.flags & O_APPEND == 0 { write.offset } else { size };
    let end = at.saturating_add(write.data.len() as u64);
    if at > size || end > FILE_BYTES_MAX {
        return Some(write);
    }
    let Write { handle, offset, data, flags, kill_privileges, reply } = write;
    let runs = file.runs(at, data.len());
    let (inner, serves) = (Arc::clone(inner), Arc::clone(present));
    present.pages.write_kept(&file, at, data, move |result, data| {
        if result.is_ok() && handle.file.runs(at, data.len()) == runs {
            handle.file.lengthen(end);
            inner.written.mark(inode);
            drop(growth);
            return reply.written(data.len() as u32);
        }
        drop(growth);
        // There whatever has gone wrong is put right, or taken back.
        take_turn(&inner, serves, Write { handle, offset, data, flags, kill_privileges, reply });
    });
    None
}

/// Writes when it is the file's turn to change its size.
fn take_turn(inner: &Arc<Inner>, present: Arc<Present>, write: Write) {
    let Write { handle, offset, data, flags, kill_privileges, reply } = write;
    let offset = (flags & O_APPEND == 0).then_some(offset);
    let change = Change::new(handle.inode, move |inner, present, patience| {
        keep_privileges(present, &handle, kill_privileges)?;
        let made = write_in_turn(present, &handle, (offset, &data), patience);
        inner.written.mark(handle.inode);
        made
    });
    change.begin(inner, present, reply);
}

/// Without an offset the bytes go to the end.
fn write_in_turn(
    present: &Present,
    handle: &Handle,
    (offset, data): (Option<u64>, &[u8]),
    patience: Duration,
) -> Result<Made, Stop> {
    let (file, info) = present.look(handle.inode)?;
    let old = info.attr.size;
    let at = offset.unwrap_or(old);
    let end = at.checked_add(data.len() as u64).filter(|end| *end <= FILE_BYTES_MAX).ok_or(Errno::FBIG)?;
    if at > old {
        clear_behind(present, &file, old, patience)?;
        renew_behind(present, &file, old)?;
    }
    let mut written = put(present, &file, (old, at), data, patience);
    let behind = old.next_multiple_of(PAGE);
    if matches!(&written, Err(Stop::Failed(errno)) if *errno == Errno::IO) && end > behind {
        // A home that has died took along also what is behind the end. Nothing can be lost there.
        forget_pages(present, &file, behind)?;
        written = put(present, &file, (old, at), data, patience);
    }
    // Of one page all is written or nothing.
    let something = written.is_ok() || at / PAGE != end.saturating_sub(1) / PAGE;
    let author = handle.wants_authorship().then(|| present.names.member()).flatten();
    let longer = written.and_then(|()| Ok(lengthen(present, &file, (old, end), author)?));
    if let Err(Stop::Failed(_)) = &longer
        && something
        && let Err(errno) = forget_behind(present, &file, old, (at, end))
    {
        tracing::warn!(inode = handle.inode, %errno, "bytes of a write that failed stay behind the file's end");
    }
    Ok(Made { answer: Answer::Written(data.len() as u32), index: longer? })
}

/// The bytes of a write at `at`, for a file that ends at `old`.
fn put(
    present: &Present,
    file: &Arc<File>,
    (old, at): (u64, u64),
    data: &[u8],
    patience: Duration,
) -> Result<(), Stop> {
    for _ in 0..REWRITES_MAX {
        let runs = file.runs(at, data.len());
        if at < old {
            put_across(present, file, (at, data), patience)?;
        } else {
            put_behind(present, file, (at, data), patience)?;
        }
        if file.runs(at, data.len()) == runs {
            break;
        }
    }
    Ok(())
}

/// Begins inside of the file: in whichever order it gets there, the bytes belong there.
fn put_across(
    present: &Present,
    file: &Arc<File>,
    (at, data): (u64, &[u8]),
    patience: Duration,
) -> Result<(), Stop> {
    let landing = told(|done| present.pages.write(file, at, data.to_vec(), done));
    match landing.recv_timeout(patience) {
        Ok(result) => result.map_err(|error| Stop::Failed(fault(error))),
        Err(_) => Err(Stop::HeldUp(Some(landing))),
    }
}

/// What is in the last page of the file is given up if it takes long: the end may be elsewhere by the next try. The pages behind can't be
/// held up, since nobody has them.
fn put_behind(
    present: &Present,
    file: &Arc<File>,
    (at, data): (u64, &[u8]),
    patience: Duration,
) -> Result<(), Stop> {
    let in_last = at.next_multiple_of(PAGE) - at;
    let (first, rest) = data.split_at_checked(in_last as usize).unwrap_or((data, &[]));
    if !first.is_empty() {
        let first = |done| present.pages.begin_write(file, at, first.to_vec(), done);
        match wait_or_give_up(patience, first) {
            Some(result) => result.map_err(|error| Stop::Failed(fault(error)))?,
            None => return Err(Stop::HeldUp(None)),
        }
    }
    if !rest.is_empty() {
        wait(|done| present.pages.write(file, at + in_last, rest.to_vec(), done))?;
    }
    Ok(())
}

/// Takes back bytes by which the file did not grow beyond `size`: behind the end there are only zeros, and whoever makes the file longer
/// finds them. Whole pages are cut off, since overwriting them may need the very room that was missing.
fn forget_behind(
    present: &Present,
    file: &Arc<File>,
    size: u64,
    (from, to): (u64, u64),
) -> Result<(), Errno> {
    let end = size.next_multiple_of(PAGE);
    if to > end {
        forget_pages(present, file, end)?;
    }
    let tail = from.max(size)..to.min(end);
    if tail.is_empty() {
        return Ok(());
    }
    wait(|done| {
        present.pages.clear(file, tail.start, (tail.end - tail.start) as usize, done);
    })
}
