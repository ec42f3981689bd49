//! Recreates fast-path mappings in a forked child, without descriptors for their files.
//!
//! If the daemon cannot track forks, mappings are MADV_DONTFORK: a child would otherwise access the memfd
//! without a userfaultfd. Before the fork, the parent lists its mappings and obtains a connection that keeps
//! their files open, even if the parent exits at once. The child attaches through that connection.

#![allow(unsafe_code)]

use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::MemfdFlags;
use rustix::io::Errno;
use scifs_abi::{MEMFD_START, MemfdId};

use super::session::{ChildConnection, Session};
use crate::error::Why;
use crate::sys::{self, Range, Request};

/// Unlike `/proc/self/maps`, this is not empty after the main thread has exited.
const MAPS: &str = "/proc/thread-self/maps";

static ENABLED: AtomicBool = AtomicBool::new(false);

/// Returns whether this process has relied on its children to recreate mappings made with mmap(2).
pub fn recreates_mappings() -> bool {
    ENABLED.load(Ordering::Relaxed)
}

/// Makes children recreate the session's mappings. This is opt-in, because a child that is created without
/// the fork handlers loses them. The runtime of `scifs exec` sees every fork, and so needs no consent.
pub(crate) fn enable(session: &mut Session) -> Result<(), Why> {
    if session.has_fork_key() {
        return Ok(());
    }
    let is_allowed = sys::allows_user_mode_only() || std::env::var_os(sys::TARGET_VARIABLE).is_some();
    if !is_allowed || rustix::fs::stat(MAPS).is_err() {
        return Err(Why::Forks);
    }
    ENABLED.store(true, Ordering::Relaxed);
    session.register_fork_key()
}

/// One of the parent's mappings of a SciFS memfd.
#[derive(Debug)]
struct Area {
    request: Request,
    memfd: MemfdId,
    /// Holds the addresses in the child until the mapping is recreated.
    reservation: Option<Range>,
}

impl Area {
    /// Parses a line such as `7f00000-7f10000 rw-s 00002000 00:01 1234 /memfd:scifs-7 (deleted)`.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let permissions = fields.next()?;
        let offset = fields.next()?;
        let memfd = MemfdId::of_mapping(line)?;
        let mut protection = libc::PROT_NONE;
        for (letter, bit) in [('r', libc::PROT_READ), ('w', libc::PROT_WRITE), ('x', libc::PROT_EXEC)] {
            if permissions.contains(letter) {
                protection |= bit;
            }
        }
        let address = usize::from_str_radix(start, 16).ok()?;
        let request = Request {
            address,
            length: usize::from_str_radix(end, 16).ok()?.checked_sub(address)?,
            protection,
            flags: libc::MAP_SHARED | libc::MAP_FIXED,
            offset: u64::from_str_radix(offset, 16).ok()?.checked_sub(MEMFD_START)?,
        };
        Some(Self { request, memfd, reservation: None })
    }

    /// Replaces the reservation with a mapping of an empty file, so that accesses raise SIGBUS. The addresses
    /// must not be reused, since the application still refers to them.
    fn poison(self) {
        let Some(reservation) = self.reservation else { return };
        if let Ok(empty) = rustix::fs::memfd_create("scifs.lost", MemfdFlags::CLOEXEC) {
            // SAFETY: the range is our reservation. On failure it stays inaccessible.
            let _ = unsafe { sys::map(&self.request, empty.as_fd()) };
        }
        reservation.leak();
    }
}

/// What a child needs to recreate its parent's mappings.
#[derive(Debug, Default)]
pub(crate) struct Inheritance {
    areas: Vec<Area>,
    connections: Vec<Result<ChildConnection, Why>>,
}

impl Inheritance {
    /// Runs in the parent, before the fork. The kernel's list reflects munmap, mremap and mprotect.
    pub(crate) fn prepare(sessions: &mut [Session]) -> Self {
        if !sessions.iter().any(Session::has_fork_key) {
            return Self::default();
        }
        let maps = match std::fs::read(MAPS) {
            Ok(maps) => maps,
            Err(error) => {
                let errno = Errno::from_io_error(&error).unwrap_or(Errno::IO);
                let failure = Err(Why::Failed { doing: "read /proc/thread-self/maps", errno });
                return Self { areas: Vec::new(), connections: vec![failure] };
            }
        };
        let areas: Vec<_> = String::from_utf8_lossy(&maps).lines().filter_map(Area::parse).collect();
        let mut connections = Vec::new();
        for session in sessions {
            if session.has_fork_key() && !areas.is_empty() {
                connections.push(session.prepare_fork());
            }
        }
        Self { areas, connections }
    }

    /// Runs in the child, and adds its sessions to `sessions`.
    pub(crate) fn restore(mut self, sessions: &mut Vec<Session>) {
        // Reserve first, because an allocation could take the addresses. A range that is in use was inherited
        // normally.
        for area in &mut self.areas {
            let request = Request { flags: libc::MAP_FIXED_NOREPLACE, ..area.request };
            area.reservation = Range::reserve(&request).ok();
        }
        let mut failure = None;
        for connection in self.connections {
            let restored = restore_session(connection, &mut self.areas, sessions);
            failure = failure.or(restored.err());
        }
        // Without a failure, the remaining areas belong to libscifs, which remaps them itself.
        let Some(why) = failure else { return };
        for area in self.areas {
            area.poison();
        }
        if std::env::var_os(super::report::VERBOSE_VARIABLE).is_some() {
            let line = format!("scifs[{}]: mappings were lost in fork, since {why}\n", std::process::id());
            // Standard error may be closed.
            let _ = rustix::io::write(rustix::stdio::stderr(), line.as_bytes());
        }
    }
}

fn restore_session(
    connection: Result<ChildConnection, Why>,
    areas: &mut [Area],
    sessions: &mut Vec<Session>,
) -> Result<(), Why> {
    let mut session = connection?.open()?;
    let result = remap(&mut session, areas);
    // Even after a failure, the session serves the areas that it has recreated.
    sessions.push(session);
    result
}

/// Recreates the areas of every file that the session inherits.
fn remap(session: &mut Session, areas: &mut [Area]) -> Result<(), Why> {
    let failed = Why::failed("map the memfd");
    while let Some(file) = session.inherit()? {
        let memfd = MemfdId::of(&file.memfd).map_err(&failed)?;
        for area in areas.iter_mut() {
            if area.memfd != memfd || area.reservation.is_none() {
                continue;
            }
            let offset = MEMFD_START + area.request.offset;
            let inaccessible = Request { protection: libc::PROT_NONE, offset, ..area.request };
            // SAFETY: the range is our reservation.
            unsafe { sys::map(&inaccessible, file.memfd.as_fd()) }.map_err(&failed)?;
            // SAFETY: as above. The application does not run until fork returns.
            unsafe { session.activate(file.inode, &area.request) }?;
            if let Some(reservation) = area.reservation.take() {
                reservation.leak();
            }
        }
    }
    Ok(())
}
