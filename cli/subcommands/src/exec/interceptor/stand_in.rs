//! A process that stands in for a program that had to be started elsewhere in the process tree. It forwards
//! signals to the program, and stops and exits as that does.
//!
//! The stand-in sends signal numbers on a socket. The program's parent answers with the results of wait(2).

#![allow(unsafe_code)]

use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;

use nix::sys::signal::SigSet;
use nix::sys::signalfd::SignalFd;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, Signal, WaitOptions, pidfd_open, pidfd_send_signal, setrlimit, wait,
    waitpid,
};
use scifs_abi::packets;

use super::{close_all_except, from_nix, to_errno};

pub(super) const SUBCOMMAND: &str = "exec-stand-in";

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The descriptor of the socket to the program's parent
    socket: RawFd,
}

/// Implements the subcommand. Returns only on failure.
pub(crate) fn run(args: &Args) -> Errno {
    // SAFETY: the interceptor has passed the descriptor, and nothing else in this process owns it.
    stand_in(&unsafe { OwnedFd::from_raw_fd(args.socket) })
}

/// Stands in until the program has ended, and then ends this process. Returns only on failure.
pub(super) fn stand_in(socket: &OwnedFd) -> Errno {
    // The readers of the program's pipes must see their end when the program closes them.
    close_all_except(socket.as_fd());
    let all = SigSet::all();
    let signals = match all.thread_block().and_then(|()| SignalFd::new(&all)) {
        Ok(signals) => signals,
        Err(errno) => return from_nix(errno),
    };
    loop {
        if let Err(errno) = relay(socket, &signals) {
            return errno;
        }
    }
}

fn relay(socket: &OwnedFd, signals: &SignalFd) -> Result<(), Errno> {
    let mut sources = [PollFd::new(socket, PollFlags::IN), PollFd::new(signals, PollFlags::IN)];
    retry_on_intr(|| poll(&mut sources, None))?;
    if !sources[0].revents().is_empty() {
        imitate(receive(socket)?);
    } else if let Some(signal) = signals.read_signal().map_err(from_nix)? {
        // A terminal signals the whole process group, which includes the program, except when it hangs up.
        let number = signal.ssi_signo.cast_signed();
        if signal.ssi_code != libc::SI_KERNEL || matches!(number, libc::SIGHUP | libc::SIGALRM) {
            // If the program has just ended, its status is waiting.
            let _ = send(socket, number);
        }
    }
    Ok(())
}

/// Stops or ends this process as a status of wait(2) describes.
fn imitate(status: i32) {
    if libc::WIFEXITED(status) {
        std::process::exit(libc::WEXITSTATUS(status));
    }
    let signal = if libc::WIFSTOPPED(status) { libc::WSTOPSIG(status) } else { libc::WTERMSIG(status) };
    // A core dump of the stand-in would replace that of the program.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    let mask = 1_u64 << (signal - 1);
    // SAFETY: no handler is installed, and the calls only read the mask.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::kill(libc::getpid(), signal);
        for how in [libc::SIG_UNBLOCK, libc::SIG_BLOCK] {
            libc::syscall(libc::SYS_rt_sigprocmask, how, &raw const mask, 0_usize, size_of::<u64>());
        }
    }
}

/// The children that the program's parent waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Children {
    Program,
    /// Also the orphans that it adopts.
    All,
}

/// Serves the stand-in of a child until the children have ended.
pub(super) fn serve(socket: OwnedFd, program: Pid, children: Children) -> Result<(), Errno> {
    let socket = Arc::new(socket);
    let pidfd = pidfd_open(program, PidfdFlags::empty())?;
    let signals = Arc::clone(&socket);
    let forward = move || {
        // As for the stand-in's caller, these fail if the program has ended or has changed its user.
        while let Ok(number) = receive(&signals) {
            // SAFETY: the call only sends a signal, which may be a real-time one.
            unsafe { libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), number, 0_usize, 0) };
        }
        let _ = pidfd_send_signal(&pidfd, Signal::KILL);
    };
    std::thread::Builder::new().spawn(forward).map_err(to_errno)?;
    loop {
        let changed = retry_on_intr(|| match children {
            Children::Program => waitpid(Some(program), WaitOptions::UNTRACED),
            Children::All => wait(WaitOptions::UNTRACED),
        });
        match changed {
            Ok(Some((child, status))) if child == program => {
                // The stand-in may have been killed.
                let _ = send(&socket, status.as_raw());
                if children == Children::Program && !status.stopped() {
                    return Ok(());
                }
            }
            Ok(_) => {}
            Err(Errno::CHILD) => return Ok(()),
            Err(errno) => return Err(errno),
        }
    }
}

fn send(socket: &OwnedFd, number: i32) -> Result<(), Errno> {
    packets::send(socket.as_fd(), &number.to_ne_bytes(), None, true)
}

fn receive(socket: &OwnedFd) -> Result<i32, Errno> {
    let mut bytes = [0; size_of::<i32>()];
    let mut received = packets::receive(socket.as_fd(), &mut bytes, true);
    // The peer has left a message unread. Those that it has sent are still queued.
    if matches!(received, Err(Errno::CONNRESET)) {
        received = packets::receive(socket.as_fd(), &mut bytes, true);
    }
    if received?.0 == bytes.len() { Ok(i32::from_ne_bytes(bytes)) } else { Err(Errno::PIPE) }
}
