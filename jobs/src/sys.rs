//! The system calls for child processes, signals and network interfaces that have no safe wrapper.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::signal::SigSet;
use procfs::FromRead;
use procfs::process::Status;
use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};
use rustix::thread::{CpuSet, sched_setaffinity};

/// Makes the child receive SIGKILL when the calling thread exits.
pub fn tie_to_parent(command: &mut Command) -> &mut Command {
    let parent = getpid();
    let prepare = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        if getppid() == Some(parent) { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
    };
    // SAFETY: the closure only makes system calls, which are async-signal-safe.
    unsafe { command.pre_exec(prepare) }
}

/// Lets the child inherit a descriptor.
pub(crate) fn pass_descriptor(command: &mut Command, fd: RawFd) -> &mut Command {
    // SAFETY: the closure only makes a system call, which is async-signal-safe.
    unsafe { command.pre_exec(move || set_descriptor_flags(fd, 0)) }
}

/// Takes the descriptor of [`pass_descriptor`] in the child. Call it once, before any file is opened.
pub(crate) fn take_descriptor(fd: RawFd) -> io::Result<OwnedFd> {
    set_descriptor_flags(fd, libc::FD_CLOEXEC)?;
    // SAFETY: the descriptor is open, and it was inherited, so nothing else in this process owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn set_descriptor_flags(fd: RawFd, flags: i32) -> io::Result<()> {
    // SAFETY: F_SETFD takes an integer, and fails if the descriptor is closed.
    if unsafe { libc::fcntl(fd, libc::F_SETFD, flags) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Starts the child with signals blocked. Its threads and children inherit the mask.
pub(crate) fn block_signals(command: &mut Command, signals: SigSet) -> &mut Command {
    // SAFETY: the closure only makes a system call, which is async-signal-safe.
    unsafe { command.pre_exec(move || Ok(signals.thread_block()?)) }
}

/// Starts the child on those of `cpus` that its cgroup allows.
pub(crate) fn set_affinity(command: &mut Command, cpus: CpuSet) -> &mut Command {
    // SAFETY: the closure only makes a system call, which is async-signal-safe.
    unsafe { command.pre_exec(move || Ok(sched_setaffinity(None, &cpus)?)) }
}

/// Leaves out the signals that are ignored, as under nohup(1). A handler would enable them for children too.
pub(crate) fn unless_ignored(signals: &[i32]) -> io::Result<Vec<i32>> {
    let ignored = Status::from_file("/proc/self/status").map_err(io::Error::other)?.sigign;
    Ok(signals.iter().copied().filter(|signal| ignored >> (signal - 1) & 1 == 0).collect())
}

#[derive(Debug)]
pub(crate) struct InterfaceAddress {
    pub(crate) interface: String,
    pub(crate) ip: IpAddr,
}

/// Lists the IP addresses of the network interfaces that are up.
pub(crate) fn interface_addresses() -> io::Result<Vec<InterfaceAddress>> {
    let mut list = std::ptr::null_mut();
    // SAFETY: the argument points to a pointer that the call may write.
    if unsafe { libc::getifaddrs(&raw mut list) } < 0 {
        return Err(io::Error::last_os_error());
    }
    let mut addresses = Vec::new();
    let mut next = list;
    // SAFETY: the entries are valid until `freeifaddrs`, and the last one links to null.
    while let Some(entry) = unsafe { next.as_ref() } {
        next = entry.ifa_next;
        if entry.ifa_addr.is_null() || entry.ifa_flags & libc::IFF_UP as u32 == 0 {
            continue;
        }
        // SAFETY: the address is not null, and its family gives its type.
        let ip = unsafe {
            match i32::from((*entry.ifa_addr).sa_family) {
                libc::AF_INET => {
                    let address = entry.ifa_addr.cast::<libc::sockaddr_in>().read_unaligned();
                    IpAddr::from(Ipv4Addr::from(address.sin_addr.s_addr.to_ne_bytes()))
                }
                libc::AF_INET6 => {
                    let address = entry.ifa_addr.cast::<libc::sockaddr_in6>().read_unaligned();
                    IpAddr::from(Ipv6Addr::from(address.sin6_addr.s6_addr))
                }
                _ => continue,
            }
        };
        // SAFETY: every entry has a name, which ends with a null byte.
        let interface = unsafe { CStr::from_ptr(entry.ifa_name) }.to_string_lossy().into_owned();
        addresses.push(InterfaceAddress { interface, ip });
    }
    // SAFETY: the list is from `getifaddrs`, and no reference to it remains.
    unsafe { libc::freeifaddrs(list) };
    Ok(addresses)
}
