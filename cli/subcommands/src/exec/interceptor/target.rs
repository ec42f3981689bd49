//! A thread that waits for the interceptor, as `/proc` shows it.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use rustix::io::Errno;
use rustix::process::{Gid, Pid, PidfdFlags, PidfdGetfdFlags, Uid, pidfd_getfd, pidfd_open};
use rustix::thread::{self, CapabilitySet};
use scifs_abi::MemfdId;

use super::layout::{self, PAGE};
use super::to_errno;

/// MAX_ARG_STRLEN, the kernel's limit on one argument of execve(2).
const STRING_BYTES_MAX: usize = 32 * PAGE as usize;
/// The kernel's limit on all arguments together.
const STRINGS_BYTES_MAX: usize = 6 << 20;

pub(super) struct Target {
    pub(super) thread: Pid,
    pub(super) process: Pid,
    status: String,
}

/// One of a process's mappings.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Area {
    pub(super) range: Range<u64>,
    pub(super) kind: AreaKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AreaKind {
    /// On the fast path.
    Fast(MemfdId),
    /// A private mapping of a file without any access, such as a shadow.
    InaccessibleFile,
    Other,
}

impl Area {
    /// Parses a line such as `7f00000-7f10000 rw-s 00002000 00:01 1234 /memfd:scifs-7 (deleted)`.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<_> = line.split_ascii_whitespace().take(6).collect();
        let (start, end) = fields.first()?.split_once('-')?;
        let range = u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?;
        if let Some(memfd) = MemfdId::of_mapping(line) {
            return Some(Self { range, kind: AreaKind::Fast(memfd) });
        }
        let kind = match fields[..] {
            [_, "---p", _, _, _, name] if name.starts_with('/') => AreaKind::InaccessibleFile,
            _ => AreaKind::Other,
        };
        Some(Self { range, kind })
    }
}

/// The mappings of a process.
pub(super) struct Areas(Vec<Area>);

impl Areas {
    /// Returns the parts of mappings that lie in a range.
    pub(super) fn within(&self, range: &Range<u64>) -> Vec<Area> {
        let clip =
            |area: &Area| Some(Area { range: layout::intersection(&area.range, range)?, kind: area.kind });
        self.0.iter().filter_map(clip).collect()
    }

    /// Returns the whole mapping that contains an address.
    pub(super) fn around(&self, address: u64) -> Option<Range<u64>> {
        self.0.iter().map(|area| area.range.clone()).find(|range| range.contains(&address))
    }

    /// Returns the memfds that are mapped in a range.
    pub(super) fn memfds(&self, range: &Range<u64>) -> Vec<MemfdId> {
        let mut memfds = Vec::new();
        for area in self.within(range) {
            if let AreaKind::Fast(memfd) = area.kind
                && !memfds.contains(&memfd)
            {
                memfds.push(memfd);
            }
        }
        memfds
    }

    /// Returns the shadows of a range.
    pub(super) fn shadows(&self, range: &Range<u64>) -> Vec<Range<u64>> {
        layout::shadows_of(range)
            .iter()
            .flat_map(|shadows| self.within(shadows))
            .filter(|area| area.kind == AreaKind::InaccessibleFile)
            .map(|area| area.range)
            .collect()
    }
}

impl Target {
    pub(super) fn new(thread: i32) -> Result<Self, Errno> {
        let thread = Pid::from_raw(thread).ok_or(Errno::SRCH)?;
        // A thread may give itself a name that is not UTF-8.
        let status = std::fs::read(format!("/proc/{thread}/status")).map_err(to_errno)?;
        let mut target =
            Self { thread, process: thread, status: String::from_utf8_lossy(&status).into_owned() };
        target.process = target.field("Tgid").parse().ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
        Ok(target)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.as_raw_pid().cast_unsigned()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.thread).into()
    }

    /// Returns a field of the file `status`, or nothing if the kernel lacks it.
    pub(super) fn field(&self, name: &str) -> &str {
        self.status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or("").trim()
    }

    /// Returns the numbers in a field of the file `status`.
    pub(super) fn numbers(&self, name: &str, radix: u32) -> Vec<u64> {
        let words = self.field(name).split_ascii_whitespace();
        words.filter_map(|word| u64::from_str_radix(word, radix).ok()).collect()
    }

    pub(super) fn number(&self, name: &str, radix: u32) -> u64 {
        self.numbers(name, radix).first().copied().unwrap_or(0)
    }

    /// Returns whether a link such as `ns/user`, or a file such as `cgroup`, is the same for both threads.
    pub(super) fn shares(&self, other: &Self, name: &str) -> bool {
        let link = |target: &Self| std::fs::read_link(target.path(name)).ok();
        match (link(self), link(other)) {
            (None, None) => std::fs::read(self.path(name)).ok() == std::fs::read(other.path(name)).ok(),
            (own, others) => own == others,
        }
    }

    pub(super) fn areas(&self) -> Result<Areas, Errno> {
        let maps = std::fs::read(self.path("maps")).map_err(to_errno)?;
        Ok(Areas(String::from_utf8_lossy(&maps).lines().filter_map(Area::parse).collect()))
    }

    pub(super) fn memory(&self) -> Result<Memory, Errno> {
        OpenOptions::new().read(true).write(true).open(self.path("mem")).map(Memory).map_err(to_errno)
    }

    /// Duplicates one of the thread's descriptors.
    pub(super) fn duplicate(&self, descriptor: RawFd) -> Result<OwnedFd, Errno> {
        // PIDFD_THREAD, since Linux 6.9. It also works after the main thread has exited.
        let of_thread = PidfdFlags::from_bits_retain(libc::O_EXCL as u32);
        let pidfd =
            pidfd_open(self.thread, of_thread).or_else(|_| pidfd_open(self.process, PidfdFlags::empty()))?;
        pidfd_getfd(pidfd, descriptor, PidfdGetfdFlags::empty())
    }

    /// Runs `call` in a thread that has the user, groups and capabilities of the target. They differ from those
    /// of the interceptor, `own`, if a program that root has started drops its privileges.
    pub(super) fn impersonate<T: Send>(
        &self,
        own: &Self,
        call: impl FnOnce() -> T + Send,
    ) -> Result<T, Errno> {
        let is_same = |name| self.field(name) == own.field(name);
        if ["Uid", "Gid", "Groups", "CapEff"].into_iter().all(is_same) {
            return Ok(call());
        }
        let adopt = || {
            let filesystem_id = |name| self.numbers(name, 10).get(3).map(|id| *id as u32).ok_or(Errno::SRCH);
            if !is_same("Groups") {
                thread::set_thread_groups(&self.groups())?;
            }
            thread::set_thread_res_gid(None, Gid::from_raw(filesystem_id("Gid")?), None)?;
            // Capabilities in another user namespace do not count here.
            let held = if self.shares(own, "ns/user") { self.number("CapEff", 16) } else { 0 };
            thread::set_thread_res_uid(None, Uid::from_raw(filesystem_id("Uid")?), None)?;
            let mut sets = thread::capabilities(None)?;
            sets.effective = sets.permitted & CapabilitySet::from_bits_retain(held);
            thread::set_capabilities(None, sets)
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, || adopt().map(|()| call()));
            thread.map_err(to_errno)?.join().unwrap_or(Err(Errno::IO))
        })
    }

    pub(super) fn groups(&self) -> Vec<Gid> {
        self.numbers("Groups", 10).into_iter().map(|group| Gid::from_raw(group as u32)).collect()
    }

    /// Writes a line to the target's standard error. A descriptor of its own would keep the interceptor's
    /// caller waiting for the end of a pipe for as long as any daemonized child runs.
    pub(super) fn print(&self, own: &Self, line: &str) {
        let duplicate = self.duplicate(libc::STDERR_FILENO).map(File::from);
        let write = || -> io::Result<()> {
            let mut options = OpenOptions::new();
            options.append(true).custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK);
            duplicate.or_else(|_| options.open(self.path("fd/2")))?.write_all(line.as_bytes())
        };
        // Standard error may be closed.
        let _ = self.impersonate(own, write);
    }
}

/// An address space. It does not follow its process across exec.
pub(super) struct Memory(File);

impl Memory {
    pub(super) fn read<const BYTES: usize>(&self, address: u64) -> Result<[u8; BYTES], Errno> {
        let mut bytes = [0; BYTES];
        self.0.read_exact_at(&mut bytes, address).map_err(|_| Errno::FAULT)?;
        Ok(bytes)
    }

    pub(super) fn write(&self, address: u64, bytes: &[u8]) -> Result<(), Errno> {
        self.0.write_all_at(bytes, address).map_err(|_| Errno::FAULT)
    }

    pub(super) fn string(&self, address: u64) -> Result<CString, Errno> {
        let mut bytes = Vec::new();
        while bytes.len() < STRING_BYTES_MAX {
            let mut chunk = [0; 256];
            let at = address.checked_add(bytes.len() as u64).ok_or(Errno::FAULT)?;
            let length =
                self.0.read_at(&mut chunk, at).ok().filter(|length| *length > 0).ok_or(Errno::FAULT)?;
            let end = chunk[..length].iter().position(|byte| *byte == 0);
            bytes.extend_from_slice(&chunk[..end.unwrap_or(length)]);
            if end.is_some() {
                return CString::new(bytes).map_err(|_| Errno::FAULT);
            }
        }
        Err(Errno::TOOBIG)
    }

    /// Reads a null-terminated array of strings. Like execve(2), it takes a null pointer for an empty one.
    pub(super) fn strings(&self, mut address: u64) -> Result<Vec<CString>, Errno> {
        let mut strings = Vec::new();
        let mut bytes = 0;
        while address != 0 {
            let pointer = u64::from_ne_bytes(self.read(address)?);
            if pointer == 0 {
                break;
            }
            let string = self.string(pointer)?;
            bytes += string.count_bytes() + size_of::<u64>();
            if bytes > STRINGS_BYTES_MAX {
                return Err(Errno::TOOBIG);
            }
            strings.push(string);
            address += size_of::<u64>() as u64;
        }
        Ok(strings)
    }
}
