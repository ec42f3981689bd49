//! The system calls for child processes and signals that have no safe wrapper.

#![allow(unsafe_code)]

use std::io;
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
    signal_after_parent(command, Signal::KILL)
}

/// Makes the child receive a signal when the calling thread exits.
pub(crate) fn signal_after_parent(command: &mut Command, signal: Signal) -> &mut Command {
    let parent = getpid();
    let prepare = move || {
        set_parent_process_death_signal(Some(signal))?;
        if getppid() == Some(parent) { Ok(()) } else { Err(rustix::io::Errno::SRCH.into()) }
    };
    // SAFETY: the closure only makes system calls, which are async-signal-safe.
    unsafe { command.pre_exec(prepare) }
}

/// Gives the child a process group that the terminal's signals do not reach. It may still write to the terminal,
/// even after `stty tostop`: the shell does not know the group, and would never continue it.
pub(crate) fn in_background(command: &mut Command) -> &mut Command {
    ignore_signals(command.process_group(0), vec![libc::SIGTTOU])
}

/// Undoes [`in_background`] for a child of such a process.
pub(crate) fn in_foreground(command: &mut Command, group: i32) -> &mut Command {
    set_dispositions(command.process_group(group), vec![libc::SIGTTOU], libc::SIG_DFL)
}

/// Starts the child without a terminal.
pub(crate) fn in_new_session(command: &mut Command) -> &mut Command {
    // SAFETY: the closure only makes a system call, which is async-signal-safe.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) }
}

pub(crate) fn ignore_signals(command: &mut Command, signals: Vec<i32>) -> &mut Command {
    set_dispositions(command, signals, libc::SIG_IGN)
}

fn set_dispositions(
    command: &mut Command,
    signals: Vec<i32>,
    disposition: libc::sighandler_t,
) -> &mut Command {
    let prepare = move || {
        for signal in &signals {
            // SAFETY: the callers pass `SIG_IGN` or `SIG_DFL`, so no handler is installed.
            unsafe { libc::signal(*signal, disposition) };
        }
        Ok(())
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

/// Returns whether the parent of this process has sent a signal with kill(2).
pub(crate) fn is_from_parent(signal: &libc::siginfo_t) -> bool {
    // SAFETY: a signal with this code has the field.
    signal.si_code == libc::SI_USER
        && unsafe { signal.si_pid() } == std::os::unix::process::parent_id().cast_signed()
}
