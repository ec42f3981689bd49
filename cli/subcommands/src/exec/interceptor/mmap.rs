//! Handles mmap(2): replaces a shared mapping of a SciFS file with one on the fast path.

use std::ffi::CString;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use scifs_abi::{MEMFD_START, MemfdId};
use scifs_client::Why;
use scifs_client::program::ProgramKind;
use scifs_client::remote::{self, Connection, File, Permit};
use scifs_client::sys::Request;

use super::filter::Call;
use super::server::{Process, Server};
use super::target::{Memory, Target};
use super::tracee::Tracee;
use super::{attach, layout};

const RESERVATION: i32 = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
/// Applications may rely on low descriptor numbers.
const HIGH_NUMBER_MIN: u64 = 900;

/// A call of mmap that the daemon permits to take the fast path.
struct Mapping {
    request: Request,
    /// The length in whole pages.
    length: u64,
    /// The target's descriptor.
    descriptor: RawFd,
    permit: Permit,
    file: File,
}

pub(super) fn mmap(server: &Server, target: &Target, call: &mut Call) -> Result<(), Errno> {
    let [address, length, protection, flags, descriptor, offset] = call.arguments;
    let protection = protection as i32;
    let flags = flags as i32;
    let descriptor = descriptor as RawFd;
    let request = Request { address: address as usize, length: length as usize, protection, flags, offset };
    let mut old_shadows = Vec::new();
    if let Some(pages) = replaced_pages(&request)
        && !layout::shadows_of(&pages).is_empty()
    {
        old_shadows = target.areas()?.shadows(&pages);
    }

    let link = target.path(&format!("fd/{descriptor}"));
    let is_shared_file = flags & libc::MAP_SHARED != 0 && flags & libc::MAP_ANONYMOUS == 0;
    if !is_shared_file || !is_scifs_file(server, target, &link) {
        if !old_shadows.is_empty() {
            let mut tracee = Tracee::seize(target, call)?;
            let result = call_and_unmap(&mut tracee, &old_shadows);
            tracee.finish(result);
        }
        return Ok(());
    }

    // Requests to the mount have no timeout, so they come before the thread is traced.
    let mapping = Mapping::request(server, target, request, descriptor);
    let process = server.process(target)?;
    let mut process = process.lock().map_err(|_| Errno::IO)?;
    let mut tracee = match Tracee::seize(target, call) {
        Ok(tracee) => tracee,
        Err(errno) => {
            // The thread may have been killed, for example by another one's execve.
            if call.check_waiting().is_ok() {
                let why = mapping.err().unwrap_or(Why::Traced(errno));
                server.report(target, &mut process, &link, &request, Err(why));
            }
            return Ok(());
        }
    };
    let outcome =
        mapping.and_then(|mapping| mapping.create(server, target, &mut tracee, &mut process, &old_shadows));
    if outcome.is_err() {
        // The daemon may have timed out because it is stopped. The mount guard cannot suspend a thread that is
        // traced here, so keep it until the mount answers again.
        is_scifs_file(server, target, &link);
    }
    let result = outcome.or_else(|_| call_and_unmap(&mut tracee, &old_shadows));
    if result.is_ok() {
        server.report(target, &mut process, &link, &request, outcome);
    }
    tracee.finish(result);
    Ok(())
}

/// Performs the intercepted call, and removes the shadows of what it has unmapped.
pub(super) fn call_and_unmap(tracee: &mut Tracee<'_>, shadows: &[Range<u64>]) -> Result<u64, Errno> {
    let result = tracee.call_original()?;
    unmap_all(tracee, shadows);
    Ok(result)
}

pub(super) fn unmap_all(tracee: &mut Tracee<'_>, ranges: &[Range<u64>]) {
    for range in ranges {
        tracee.unmap(range.start, range.end - range.start);
    }
}

/// Reserves addresses, unless some of them are in use.
pub(super) fn reserve_at(tracee: &mut Tracee<'_>, address: u64, length: u64) -> Result<u64, Errno> {
    tracee.map(address, length, libc::PROT_NONE, RESERVATION | libc::MAP_FIXED_NOREPLACE, -1, 0)
}

/// Reserves addresses in a window. Fails with ENOMEM if it has no room.
pub(super) fn reserve_in(
    tracee: &mut Tracee<'_>,
    window: Range<u64>,
    length: u64,
    offset: u64,
) -> Result<u64, Errno> {
    for address in layout::candidates(window, length, offset) {
        match reserve_at(tracee, address, length) {
            Err(Errno::EXIST) => {}
            result => return result,
        }
    }
    Err(Errno::NOMEM)
}

fn replaced_pages(request: &Request) -> Option<Range<u64>> {
    let replaces = request.flags & (libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE) == libc::MAP_FIXED;
    if replaces { layout::pages(request.address as u64, request.length as u64) } else { None }
}

/// Examines a link in `/proc/PID/fd`, which works even where ptrace(2) does not.
fn is_scifs_file(server: &Server, target: &Target, link: &Path) -> bool {
    let Ok(file) = rustix::fs::open(link, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()) else {
        return false;
    };
    // A mount without allow_other answers only its owner.
    let examine = || {
        let is_fuse = rustix::fs::fstatfs(&file).is_ok_and(|stat| stat.f_type == libc::FUSE_SUPER_MAGIC);
        let own_link = format!("/proc/self/fd/{}", file.as_raw_fd());
        is_fuse && rustix::fs::getxattr(own_link, "user.scifs.address", &mut [0; 32]).is_ok()
    };
    target.impersonate(&server.own, examine).unwrap_or(false)
}

impl Mapping {
    fn request(server: &Server, target: &Target, request: Request, descriptor: RawFd) -> Result<Self, Why> {
        // The program's filter could punish the injected calls with SIGSYS.
        if server.has_own_filter(target) {
            return Err(Why::Sandboxed("a seccomp filter"));
        }
        let length = (request.length as u64).checked_next_multiple_of(layout::PAGE);
        let length = length.ok_or(Why::Asked("an overflowing length"))?;
        let open = target.duplicate(descriptor).map_err(Why::Traced)?;
        let ask = || {
            let file = File::of(open.as_fd()).map_err(Why::NotOffered)?;
            if !file.is_writable() && server.may_be_denied_access(target) {
                return Err(Why::Sandboxed("a security module, and has not opened the file with O_RDWR"));
            }
            let permit = Permit::request(open.as_fd(), &request)?;
            Ok(Self { request, length, descriptor, permit, file })
        };
        target.impersonate(&server.own, ask).map_err(Why::failed("act as the program's user"))?
    }

    fn create(
        self,
        server: &Server,
        target: &Target,
        tracee: &mut Tracee<'_>,
        process: &mut Process,
        old_shadows: &[Range<u64>],
    ) -> Result<u64, Why> {
        let space = AddressSpace::current(&mut process.space, target, tracee)
            .map_err(Why::failed("access the program's memory"))?;
        let connection = space.connection(target, tracee, &self)?;
        if !connection.follows_forks() && !is_go(target) {
            return Err(Why::StaticForks);
        }
        let mut address = self.place(tracee)?;
        if let Err(why) = self.map_at(address, server, tracee, connection) {
            tracee.unmap(address, self.length);
            return Err(why);
        }
        if let Some(replaced) = replaced_pages(&self.request) {
            // Other threads may be using the old mapping, so the finished one takes its place in one step.
            let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as u64;
            let moved =
                tracee.call(libc::SYS_mremap, &[address, self.length, self.length, flags, replaced.start]);
            address = moved
                .inspect_err(|_| tracee.unmap(address, self.length))
                .map_err(Why::failed("move the mapping"))?;
        }
        unmap_all(tracee, old_shadows);
        if let Some(shadow) = layout::shadow_of(address) {
            // This fails if a debugger has kept the interceptor from removing an earlier shadow, which then stays.
            let flags = libc::MAP_PRIVATE | libc::MAP_NORESERVE | libc::MAP_FIXED_NOREPLACE;
            let _ = tracee.map(shadow, self.length, libc::PROT_NONE, flags, self.descriptor, 0);
        }
        if self.file.is_lazy() {
            // After a failure, the daemon's periodic release publishes the stores.
            let _ = space.release_on_exit(tracee, self.file);
        }
        Ok(address)
    }

    /// Reserves the address. That of a mapping which is to replace another is only temporary.
    fn place(&self, tracee: &mut Tracee<'_>) -> Result<u64, Why> {
        let Request { address, flags, offset, .. } = self.request;
        let address = address as u64;
        let is_read_only = self.permit.is_read_only();
        let failed = Why::failed("reserve address space");
        let demands = flags & (libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE | libc::MAP_32BIT);
        if address == 0 && demands == 0 {
            return reserve_in(tracee, layout::window(is_read_only), self.length, offset).map_err(failed);
        }
        // Elsewhere, the mapping could not keep the file's locks, and munmap would not release lazy stores.
        if layout::shadow_of(address).is_none() {
            return Err(Why::Asked(
                "an address that scifs exec does not watch; pass no address, or the one that scifs stat prints",
            ));
        }
        if layout::READ_ONLY.contains(&address) != is_read_only {
            return Err(Why::Asked("an address and a read-only descriptor; open the file with O_RDWR"));
        }
        if replaced_pages(&self.request).is_some() {
            // The other window does not contain the final address.
            return reserve_in(tracee, layout::window(!is_read_only), self.length, offset).map_err(failed);
        }
        match reserve_at(tracee, address, self.length) {
            // The address was only a hint.
            Err(_) if demands == 0 => reserve_in(tracee, layout::window(is_read_only), self.length, offset),
            result => result,
        }
        .map_err(failed)
    }

    fn map_at(
        &self,
        address: u64,
        server: &Server,
        tracee: &mut Tracee<'_>,
        connection: &mut Connection,
    ) -> Result<(), Why> {
        let Self { length, request, .. } = *self;
        let offset = request.offset.checked_add(MEMFD_START).ok_or(Why::Asked("an overflowing offset"))?;
        let failed = Why::failed("map the memfd");
        let memfd = connection.segment(&self.permit)?;
        server.remember(MemfdId::of(&memfd).map_err(&failed)?, self.file);

        // Keep the range PROT_NONE until it is registered. An earlier access would allocate a zero page that
        // the daemon would mistake for file data.
        let flags = request.flags & !(libc::MAP_POPULATE | libc::MAP_NONBLOCK | libc::MAP_FIXED_NOREPLACE);
        let descriptor = tracee.give(memfd.as_fd()).map_err(&failed)?;
        let mapped =
            tracee.map(address, length, libc::PROT_NONE, flags | libc::MAP_FIXED, descriptor, offset);
        tracee.close(descriptor);
        mapped.map_err(&failed)?;
        connection.register(
            &self.permit,
            &Request { address: address as usize, length: length as usize, ..request },
        )?;

        if !connection.follows_forks() {
            // A child would access the memfd without a userfaultfd, and so bypass the protocol.
            tracee
                .call(libc::SYS_madvise, &[address, length, libc::MADV_DONTFORK as u64])
                .map_err(Why::failed("set MADV_DONTFORK"))?;
        }
        let protected = tracee.call(libc::SYS_mprotect, &[address, length, request.protection as u64]);
        protected.map(drop).map_err(Why::failed("set the mapping's protection"))
    }
}

/// Go forks only to call execve, so its children need no mappings.
fn is_go(target: &Target) -> bool {
    let program = CString::new(target.path("exe").into_os_string().into_vec());
    program.is_ok_and(|program| ProgramKind::inspect(&program) == ProgramKind::Go)
}

/// What the interceptor keeps for a process until its next exec.
pub(super) struct AddressSpace {
    memory: Memory,
    /// One for each daemon.
    connections: Vec<Connection>,
    /// The devices of the mounts on which exit and exec perform a release.
    releasing: Vec<u64>,
}

impl AddressSpace {
    /// Returns the state of the thread's address space, and replaces that of an earlier one.
    fn current<'a>(
        known: &'a mut Option<Self>,
        target: &Target,
        tracee: &mut Tracee<'_>,
    ) -> Result<&'a mut Self, Errno> {
        // No event reports an exec, and the old address space survives it if it was that of a vfork parent.
        let token: [u8; 16] = scifs_command::random().map_err(super::to_errno)?;
        let address = tracee.put(&token)?;
        let space = match known.take() {
            Some(space) if space.memory.read(address) == Ok(token) => space,
            _ => Self { memory: target.memory()?, connections: Vec::new(), releasing: Vec::new() },
        };
        Ok(known.insert(space))
    }

    fn connection(
        &mut self,
        target: &Target,
        tracee: &mut Tracee<'_>,
        mapping: &Mapping,
    ) -> Result<&mut Connection, Why> {
        let name = mapping.permit.socket();
        self.connections.retain(Connection::is_open);
        match self.connections.iter().position(|connection| connection.is_connected_to(name)) {
            Some(index) => Ok(&mut self.connections[index]),
            None => Ok(self.connections.push_mut(attach::connect(tracee, target, name, mapping.descriptor)?)),
        }
    }

    /// Leaves a descriptor in the process whose closing performs a release.
    fn release_on_exit(&mut self, tracee: &mut Tracee<'_>, file: File) -> Result<(), Errno> {
        if self.releasing.contains(&file.device()) {
            return Ok(());
        }
        let descriptor = tracee.give(remote::open_releasing(file)?.as_fd())?;
        if tracee
            .call(libc::SYS_fcntl, &[descriptor as u64, libc::F_DUPFD_CLOEXEC as u64, HIGH_NUMBER_MIN])
            .is_ok()
        {
            tracee.close(descriptor);
        }
        self.releasing.push(file.device());
        Ok(())
    }
}
