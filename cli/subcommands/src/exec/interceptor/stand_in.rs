//! A process that stands in for a program that had to be started elsewhere in the process tree. It forwards
//! signals to the program, and stops and exits as that does.
//!
//! The stand-in sends signal numbers on a socket, one at a time. The program's parent confirms each, and sends
//! the results of wait(2).

#![allow(unsafe_code)]

use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::{Arc, Mutex};

use nix::sys::signal::SigSet;
use nix::sys::signalfd::SignalFd;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, Signal, WaitId, WaitIdOptions, WaitOptions, pidfd_open,
    pidfd_send_signal, setrlimit, wait, waitid, waitpid,
};
use scifs_abi::packets;

use super::{close_all_except, from_nix, lock, to_errno};

pub(super) const SUBCOMMAND: &str = "exec-stand-in";
/// The parent's confirmation of a signal. No result of wait(2) is negative.
const DELIVERED: i32 = -1;
const AT_ONCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };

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
    let mut stand_in = StandIn { socket, signals, undelivered: None, stop: None };
    loop {
        if let Err(errno) = stand_in.step() {
            return errno;
        }
    }
}

struct StandIn<'a> {
    socket: &'a OwnedFd,
    signals: SignalFd,
    /// The forwarded signal that the parent has not yet confirmed.
    undelivered: Option<i32>,
    /// The signal that has stopped the program, until this process stops too.
    stop: Option<i32>,
}

impl StandIn<'_> {
    /// A stop comes last. A stop signal that was still on its way could otherwise reach the program after the
    /// shell has continued the job.
    fn step(&mut self) -> Result<(), Errno> {
        let is_settled = self.undelivered.is_none();
        let signals = if is_settled { PollFlags::IN } else { PollFlags::empty() };
        let mut sources = [PollFd::new(self.socket, PollFlags::IN), PollFd::new(&self.signals, signals)];
        let timeout = (is_settled && self.stop.is_some()).then_some(&AT_ONCE);
        retry_on_intr(|| poll(&mut sources, timeout))?;
        let [has_message, has_signal] = sources.map(|source| !source.revents().is_empty());
        if has_message {
            self.follow(receive(self.socket)?);
        } else if has_signal {
            self.forward()?;
        } else if let Some(signal) = self.stop {
            self.suspend(signal)?;
        }
        Ok(())
    }

    fn follow(&mut self, message: i32) {
        if message == DELIVERED {
            if self.undelivered.take() == Some(libc::SIGCONT) {
                self.stop = None;
            }
        } else if libc::WIFSTOPPED(message) {
            self.stop = Some(libc::WSTOPSIG(message));
        } else if libc::WIFEXITED(message) {
            std::process::exit(libc::WEXITSTATUS(message));
        } else {
            // A core dump of the stand-in would replace that of the program.
            let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
            raise(libc::WTERMSIG(message));
            take_default_action(libc::WTERMSIG(message));
        }
    }

    fn forward(&mut self) -> Result<(), Errno> {
        let Some(signal) = self.signals.read_signal().map_err(from_nix)? else { return Ok(()) };
        let number = signal.ssi_signo.cast_signed();
        // A terminal signals the whole process group, which includes the program, except when it hangs up.
        // Only the session's leader then gets SIGHUP and SIGCONT.
        let is_for_program = signal.ssi_code != libc::SI_KERNEL
            || matches!(number, libc::SIGHUP | libc::SIGCONT | libc::SIGALRM);
        // If the program has just ended, its status is waiting.
        if is_for_program && send(self.socket, number).is_ok() {
            self.undelivered = Some(number);
        }
        Ok(())
    }

    /// Stops this process, unless the program has ended.
    ///
    /// The parent reports the end before it sends SIGCONT. So either this finds the report, or SIGCONT comes
    /// after the stop signal and cancels it. That needs a signal which can be blocked, unlike SIGSTOP.
    fn suspend(&mut self, signal: i32) -> Result<(), Errno> {
        let signal = if signal == libc::SIGSTOP { libc::SIGTSTP } else { signal };
        raise(signal);
        while retry_on_intr(|| poll(&mut [PollFd::new(self.socket, PollFlags::IN)], Some(&AT_ONCE)))? > 0 {
            self.follow(receive(self.socket)?);
        }
        self.stop = None;
        take_default_action(signal);
        Ok(())
    }
}

fn raise(signal: i32) {
    // SAFETY: the call only sends a signal, which may be a real-time one.
    unsafe { libc::kill(libc::getpid(), signal) };
}

/// Lets a blocked signal take effect, if it is pending.
fn take_default_action(signal: i32) {
    let mask = 1_u64 << (signal - 1);
    // SAFETY: no handler is installed, and the calls only read the mask.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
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
pub(super) fn serve(socket: OwnedFd, stand_in: Pid, program: Pid, children: Children) -> Result<(), Errno> {
    let parent = Arc::new(Parent { socket, order: Mutex::default() });
    let pidfd = pidfd_open(program, PidfdFlags::empty())?;
    let stand_in = match pidfd_open(stand_in, PidfdFlags::empty()) {
        Err(Errno::SRCH) => None,
        opened => Some(opened?),
    };
    let forwarder = Arc::clone(&parent);
    std::thread::Builder::new().spawn(move || forwarder.deliver_signals(&pidfd)).map_err(to_errno)?;
    let awaited = match children {
        Children::Program => WaitId::Pid(program),
        Children::All => WaitId::All,
    };
    let changes = WaitIdOptions::EXITED | WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
    loop {
        match retry_on_intr(|| waitid(awaited.clone(), changes)) {
            Err(Errno::CHILD) => return Ok(()),
            changed => changed?,
        };
        let _order = lock(&parent.order);
        let at_once = WaitOptions::UNTRACED | WaitOptions::NOHANG;
        let changed = match children {
            Children::Program => waitpid(Some(program), at_once)?,
            Children::All => wait(at_once)?,
        };
        let Some((_, status)) = changed.filter(|&(child, _)| child == program) else { continue };
        if status.stopped() {
            // The socket can only be full of earlier stops, so this one would tell the stand-in nothing.
            let _ = packets::send(parent.socket.as_fd(), &status.as_raw().to_ne_bytes(), None, false);
            continue;
        }
        if let Some(stand_in) = &stand_in {
            report_end(&parent.socket, stand_in, status.as_raw());
        }
        if children == Children::Program {
            return Ok(());
        }
    }
}

/// The stand-in is still stopped if somebody has continued or killed the program directly. It is continued so
/// that it makes room in the socket, and again because it may stop until it has the status. It may also be dead.
fn report_end(socket: &OwnedFd, stand_in: &OwnedFd, status: i32) {
    let _ = pidfd_send_signal(stand_in, Signal::CONT);
    let _ = send(socket, status);
    let _ = pidfd_send_signal(stand_in, Signal::CONT);
}

/// What the threads of the program's parent share.
struct Parent {
    socket: OwnedFd,
    /// Covers each event and its message, so that a stop is never reported after the SIGCONT that has ended it.
    order: Mutex<()>,
}

impl Parent {
    fn deliver_signals(&self, program: &OwnedFd) {
        // As for the stand-in's caller, the signals fail if the program has ended or has changed its user.
        while let Ok(number) = receive(&self.socket) {
            let _order = lock(&self.order);
            // SAFETY: the call only sends a signal, which may be a real-time one.
            unsafe { libc::syscall(libc::SYS_pidfd_send_signal, program.as_raw_fd(), number, 0_usize, 0) };
            let _ = send(&self.socket, DELIVERED);
        }
        let _ = pidfd_send_signal(program, Signal::KILL);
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
