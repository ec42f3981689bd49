//! Creates fast-path mappings, or reports why a mapping must fall back to the FUSE path.

#![allow(unsafe_code)]

use std::os::fd::{AsFd, BorrowedFd};

use rustix::io::Errno;
use scifs_abi::{self as abi, Attach};

use super::permit::Permit;
use super::session::{COMMUNICATING, Session};
use super::{inherit, reentry};
use crate::error::Why;
use crate::sys::{self, Lock, Range, Request, page_bytes};

/// The process's connections, one per daemon.
pub(crate) type Sessions = Lock<Vec<Session>>;

/// Whether the mapping depends on the daemon tracking forks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forks {
    /// Children must inherit the mapping, or, if the user has opted in, get it back from the daemon.
    Needed,
    /// If the daemon cannot track forks, children recreate the mapping themselves.
    NotNeeded,
}

/// A fast-path mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FastMapping {
    pub address: usize,
    /// Forked children inherit the mapping.
    pub is_inherited: bool,
}

/// Implements [`crate::attach::map`].
///
/// # Safety
/// With `MAP_FIXED`, the target range must not be in use.
pub(crate) unsafe fn map(
    sessions: &Sessions,
    file: BorrowedFd<'_>,
    request: &Request,
    forks: Forks,
) -> Result<FastMapping, Why> {
    if sys::is_vfork_child() {
        return Err(Why::Borrowed);
    }
    let Some(_guard) = reentry::enter() else { return Err(Why::Interrupted) };
    // SAFETY: guaranteed by the caller.
    match unsafe { try_map(sessions, file, request, forks) } {
        // The cached connection was stale. Retry with a new ticket and connection.
        // SAFETY: guaranteed by the caller.
        Err(Why::Lost) => unsafe { try_map(sessions, file, request, forks) },
        other => other,
    }
}

/// # Safety
/// Same as [`map`].
unsafe fn try_map(
    sessions: &Sessions,
    file: BorrowedFd<'_>,
    request: &Request,
    forks: Forks,
) -> Result<FastMapping, Why> {
    // Unlike requests on the socket, the ioctl has no timeout, so it runs before the lock is taken.
    let permit = Permit::request(file, request)?;
    let attach = permit.attach;
    let mut sessions = sessions.lock();
    let index = match sessions.iter().position(|session| session.is_connected_to(&attach.socket)) {
        Some(index) => index,
        None => {
            sessions.push(Session::open(&attach.socket, file)?);
            sessions.len() - 1
        }
    };
    let session = &mut sessions[index];
    // SAFETY: guaranteed by the caller.
    let result = unsafe { map_in_session(session, &attach, request, forks) };
    let is_broken =
        matches!(result, Err(Why::Lost | Why::Version | Why::Failed { doing: COMMUNICATING, .. }));
    // Children need the fork key to recreate the session's earlier mappings.
    if is_broken && !session.has_fork_key() {
        sessions.remove(index);
    }
    result
}

/// # Safety
/// Same as [`map`].
unsafe fn map_in_session(
    session: &mut Session,
    attach: &Attach,
    request: &Request,
    forks: Forks,
) -> Result<FastMapping, Why> {
    if !session.follows_forks && forks == Forks::Needed {
        inherit::enable(session)?;
    }
    let length =
        request.length.checked_next_multiple_of(page_bytes()).ok_or(Why::Asked("an overflowing length"))?;
    let request = Request { length, ..*request };
    let offset = request.offset.checked_add(abi::MEMFD_START).ok_or(Why::Asked("an overflowing offset"))?;
    // Reserve addresses first: once a ticket is redeemed, the daemon keeps the file open even if mmap fails.
    let replaces = request.flags & (libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE) == libc::MAP_FIXED;
    let range = if replaces { reserve_elsewhere(&request) } else { Range::reserve_for_file(&request) };
    let range = range.map_err(Why::failed("reserve address space"))?;
    let memfd = session.segment(attach.ticket)?;
    // Keep the range PROT_NONE until it is registered. An earlier access would allocate a zero page that the
    // daemon would mistake for file data.
    let flags = request.flags & !(libc::MAP_POPULATE | libc::MAP_NONBLOCK | libc::MAP_FIXED_NOREPLACE);
    let inaccessible = Request {
        address: range.address(),
        protection: libc::PROT_NONE,
        flags: flags | libc::MAP_FIXED,
        offset,
        ..request
    };
    // SAFETY: the range is our reservation.
    let mut address =
        unsafe { sys::map(&inaccessible, memfd.as_fd()) }.map_err(Why::failed("map the memfd"))?;
    // SAFETY: the range was just mapped and its address has not been published.
    unsafe { session.activate(attach.inode, &Request { address, ..request }) }?;
    if replaces {
        // Other threads may be using the old mapping, so the finished one takes its place in one step.
        address = request.address;
        // SAFETY: the caller has asked to replace that range.
        unsafe { range.move_to(address) }.map_err(Why::failed("move the mapping"))?;
    } else {
        range.leak();
    }
    Ok(FastMapping { address, is_inherited: session.follows_forks })
}

/// Reserves as many addresses as the request names, but none of those.
fn reserve_elsewhere(request: &Request) -> Result<Range, Errno> {
    // The kernel may choose a gap in the requested range. Holding that makes it choose another.
    let mut overlapping = Vec::new();
    loop {
        let range = Range::reserve_for_file(&Request { address: 0, flags: 0, ..*request })?;
        if range.address().abs_diff(request.address) >= request.length {
            return Ok(range);
        }
        overlapping.push(range);
    }
}
