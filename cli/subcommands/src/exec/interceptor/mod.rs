//! The interceptor: a process that gives the fast path to Go, static and musl programs, which do not call the
//! preload library. `docs/internals/fast-path.md` explains the design.
//!
//! - [`filter`] stops the few system calls that matter, and [`server`] gives each to a thread.
//! - [`mmap`], [`ranges`] and [`privileged`] handle them. They examine the caller as a [`target`], and make it
//!   perform other calls as a [`tracee`].
//! - [`layout`] chooses addresses, [`attach`] connects to the daemon, and [`stand_in`] relays signals.

#![allow(unsafe_code)]

mod attach;
mod filter;
mod layout;
mod mmap;
mod privileged;
mod ranges;
mod server;
pub(crate) mod stand_in;
mod target;
mod tracee;

use std::ffi::{CString, c_char};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::sys::signal::SigSet;
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::process::{self, Pid, Resource, Rlimit, WaitOptions};
use rustix::thread::{self, CapabilitySet};
use scifs_abi::packets;
use scifs_control::exit::Exit;

const PTRACE_SCOPE: &str = "/proc/sys/kernel/yama/ptrace_scope";

/// The reason a program gets no interceptor.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unavailable {
    #[error("/proc does not show this PID namespace; mount it")]
    Proc,
    #[error("Yama forbids ptrace(2); ask the administrator to set kernel.yama.ptrace_scope to 1 or 0")]
    Yama,
    #[error("another program already intercepts system calls with seccomp; run scifs exec outside it")]
    Busy,
    #[error("a seccomp filter cannot be installed ({0}); use Linux 5.19 or later, and permit seccomp(2)")]
    Filter(Errno),
    #[error("the interceptor cannot be started ({0}); check ulimit -u and ulimit -n")]
    Start(#[from] Errno),
}

/// Starts an interceptor for the program that the caller is about to execute. The caller must have one thread.
///
/// The function normally returns in the calling process. Where Yama lets a process trace only its descendants,
/// and in PID 1, it returns in a descendant of the interceptor, and the calling process becomes its stand-in.
pub(super) fn start(command: &Path) -> Result<(), Unavailable> {
    if std::fs::read_link("/proc/self").ok() != Some(std::process::id().to_string().into()) {
        return Err(Unavailable::Proc);
    }
    let capabilities = thread::capabilities(None)?.effective;
    let scope = std::fs::read_to_string(PTRACE_SCOPE).unwrap_or_default();
    let may_trace_all = capabilities.contains(CapabilitySet::SYS_PTRACE);
    let (program_end, interceptor_end) = pair()?;
    // The interceptor would become a child of such a program, which could then wait for it for ever.
    let adopts_orphans = process::getpid().is_init() || process::child_subreaper()?.is_some();
    match scope.trim() {
        "1" if !may_trace_all => start_as_ancestor(interceptor_end, command)?,
        "2" if !may_trace_all => return Err(Unavailable::Yama),
        "3" => return Err(Unavailable::Yama),
        _ if adopts_orphans => start_as_ancestor(interceptor_end, command)?,
        _ => start_as_orphan(interceptor_end, command)?,
    }
    // Without an interceptor, the filter would make its calls fail with ENOSYS.
    if packets::receive(program_end.as_fd(), &mut [0], true)?.0 == 0 {
        return Err(Errno::AGAIN.into());
    }
    let sets_no_new_privs = !capabilities.contains(CapabilitySet::SYS_ADMIN) && !thread::no_new_privs()?;
    if sets_no_new_privs {
        // A filter that cannot be installed must not cost set-user-ID children their privileges. Both belong to
        // a thread, so one that then exits can try.
        let trial = std::thread::Builder::new().spawn(|| install(true).map(drop)).map_err(to_errno)?;
        trial.join().unwrap_or(Err(Errno::IO.into()))?;
    }
    let listener = install(sets_no_new_privs)?;
    Ok(packets::send(program_end.as_fd(), &[0], Some(listener.as_fd()), true)?)
}

fn install(sets_no_new_privs: bool) -> Result<OwnedFd, Unavailable> {
    if sets_no_new_privs {
        thread::set_no_new_privs(true)?;
    }
    filter::install(sets_no_new_privs).map_err(|errno| match errno {
        Errno::BUSY => Unavailable::Busy,
        errno => Unavailable::Filter(errno),
    })
}

/// Forks twice, so that the program does not find the interceptor among its children.
fn start_as_orphan(socket: OwnedFd, command: &Path) -> Result<(), Errno> {
    // SAFETY: the process has one thread.
    if let Some(child) = unsafe { fork() }? {
        // This fails if SIGCHLD is ignored.
        let _ = retry_on_intr(|| process::waitpid(Some(child), WaitOptions::empty()));
        return Ok(());
    }
    // SAFETY: as above.
    exit(
        unsafe { fork() }
            .and_then(|child| if child.is_some() { Ok(()) } else { intercept(&socket, command) }),
    )
}

/// Makes the caller a stand-in, whose child is the interceptor. That one's child waits for the program and
/// adopts its orphans, so that they stay descendants. The interceptor cannot do that itself: its waiting for
/// any child would take the ptrace stops away from its other threads.
fn start_as_ancestor(socket: OwnedFd, command: &Path) -> Result<(), Errno> {
    let (stand_in_end, parent_end) = pair()?;
    let caller = process::getpid();
    // SAFETY: the process has one thread.
    if unsafe { fork() }?.is_some() {
        exit(Err(stand_in::stand_in(&stand_in_end)));
    }
    drop(stand_in_end);
    // SAFETY: as above.
    match unsafe { fork() } {
        Ok(None) => drop(socket),
        forked => exit(forked.and_then(|_| intercept(&socket, command))),
    }
    // SAFETY: as above.
    match process::set_child_subreaper(Some(process::getpid())).and_then(|()| unsafe { fork() }) {
        Ok(None) => Ok(()),
        Ok(Some(program)) => {
            let detached = detach(parent_end.as_fd());
            exit(
                detached.and_then(|()| stand_in::serve(parent_end, caller, program, stand_in::Children::All)),
            )
        }
        Err(errno) => exit(Err(errno)),
    }
}

/// Tells the program that the interceptor runs, receives the filter's descriptor from it, and serves that.
fn intercept(socket: &OwnedFd, command: &Path) -> Result<(), Errno> {
    detach(socket.as_fd())?;
    // It keeps three descriptors for each process.
    let Rlimit { maximum, .. } = process::getrlimit(Resource::Nofile);
    process::setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    packets::send(socket.as_fd(), &[0], None, true)?;
    let (_, mut files) = packets::receive(socket.as_fd(), &mut [0], true)?;
    match files.pop() {
        Some(listener) => server::serve(listener, command.into()),
        None => Ok(()),
    }
}

/// Makes a helper process independent of the program's signals, descriptors and working directory. It stays in
/// the session, so that set-user-ID programs can use the terminal.
fn detach(kept: BorrowedFd<'_>) -> Result<(), Errno> {
    SigSet::all().thread_block().map_err(from_nix)?;
    // SAFETY: no handler is installed. If SIGCHLD were ignored, the status of children would be lost.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
    process::setpgid(None, None)?;
    process::chdir("/")?;
    thread::set_name(scifs_command::INTERCEPTOR_NAME)?;
    close_all_except(kept);
    Ok(())
}

/// Closes the descriptors of a helper process, which never returns to the code that owns them.
fn close_all_except(kept: BorrowedFd<'_>) {
    let kept = kept.as_raw_fd().cast_unsigned();
    // SAFETY: see above. The standard library keeps 0 to 2 open, so `kept` is above them.
    unsafe {
        libc::syscall(libc::SYS_close_range, 0, kept - 1, 0);
        libc::syscall(libc::SYS_close_range, kept + 1, u32::MAX, 0);
    }
    // The message of a panic must not end up in a descriptor of the program.
    for _standard in 0..=libc::STDERR_FILENO {
        std::mem::forget(rustix::fs::open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty()));
    }
}

/// Ends a helper process. It has no descriptor on which to report an error.
fn exit(result: Result<(), Errno>) -> ! {
    let exit = if result.is_ok() { Exit::Success } else { Exit::System };
    // SAFETY: a forked child must not run the exit handlers of its parent.
    unsafe { libc::_exit(exit.code().into()) }
}

/// Returns the PID of the child in the parent.
///
/// # Safety
/// If the process has other threads, the child may make only async-signal-safe calls.
unsafe fn fork() -> Result<Option<Pid>, Errno> {
    // SAFETY: guaranteed by the caller.
    check(unsafe { libc::fork() }).map(Pid::from_raw)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn pair() -> Result<(OwnedFd, OwnedFd), Errno> {
    socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
}

/// Returns the null-terminated array that execve(2) takes.
pub(super) fn pointers(strings: &[CString]) -> Vec<*const c_char> {
    strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect()
}

/// Converts the result of a libc function.
fn check<T: nix::errno::ErrnoSentinel + PartialEq<T>>(result: T) -> Result<T, Errno> {
    nix::errno::Errno::result(result).map_err(from_nix)
}

fn from_nix(errno: nix::errno::Errno) -> Errno {
    to_errno(errno.into())
}

fn to_errno(error: io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
