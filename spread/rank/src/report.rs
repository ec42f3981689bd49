//! Messages for the user, and the descriptors that this process keeps among the program's.

#![allow(unsafe_code)]

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{Cursor, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Mutex;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::SeqCst;

use crate::lock;

/// Programs rely on low numbers being theirs. The client library uses the same range.
const OWN_NUMBER_MIN: RawFd = 900;
/// A program can cause warnings with many different texts.
const WARNINGS_MAX: usize = 32;
const REASON_BYTES_MAX: usize = 1024;
const PREFIX: &str = "scifs spread: ";

/// The descriptors that the program must not close.
static OWN_DESCRIPTORS: Mutex<BTreeSet<RawFd>> = Mutex::new(BTreeSet::new());
static SAID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Where messages go.
#[derive(Debug)]
pub(crate) struct Outlet(AtomicI32);

/// The job's standard error. The program may close or redirect its own.
pub(crate) static CONSOLE: Outlet = Outlet(AtomicI32::new(libc::STDERR_FILENO));
/// Only the first process of a rank has its launcher's pipe.
pub(crate) static LAUNCHER: Outlet = Outlet(AtomicI32::new(NO_PIPE));
const NO_PIPE: RawFd = -1;

/// Returns a duplicate of a descriptor that is out of the program's way, and that it cannot close.
pub(crate) fn keep(original: &impl AsRawFd) -> OwnedFd {
    for lowest in [OWN_NUMBER_MIN, libc::STDERR_FILENO + 1] {
        // SAFETY: the call takes no pointers.
        let copy = unsafe { libc::fcntl(original.as_raw_fd(), libc::F_DUPFD_CLOEXEC, lowest) };
        if copy >= 0 {
            lock(&OWN_DESCRIPTORS).insert(copy);
            // SAFETY: the descriptor is new.
            return unsafe { OwnedFd::from_raw_fd(copy) };
        }
    }
    fail("cannot duplicate a descriptor; raise `ulimit -n`")
}

/// Notes that a descriptor of [`keep`] is about to be closed.
pub(crate) fn forget(descriptor: &impl AsRawFd) {
    lock(&OWN_DESCRIPTORS).remove(&descriptor.as_raw_fd());
}

/// Takes a descriptor that the launcher has passed.
pub(crate) fn inherit(number: RawFd) -> OwnedFd {
    // SAFETY: the settings name each descriptor once, and nothing else owns it.
    unsafe { OwnedFd::from_raw_fd(number) }
}

impl Outlet {
    fn open(&self, original: &impl AsRawFd) {
        self.0.store(std::os::fd::IntoRawFd::into_raw_fd(keep(original)), SeqCst);
    }

    pub(crate) fn is_terminal(&self) -> bool {
        // SAFETY: the call takes no pointers.
        unsafe { libc::isatty(self.number()) == 1 }
    }

    pub(crate) fn number(&self) -> RawFd {
        self.0.load(SeqCst)
    }

    /// Writes a text, or loses it if nobody is reading.
    pub(crate) fn write(&self, text: &str) {
        // SAFETY: the buffer is valid.
        unsafe { libc::write(self.number(), text.as_ptr().cast(), text.len()) };
    }
}

pub(crate) fn open(pipe: Option<RawFd>) {
    if let Some(pipe) = pipe {
        LAUNCHER.open(&inherit(pipe));
        CONSOLE.open(&libc::STDERR_FILENO);
    }
    std::panic::set_hook(Box::new(|panic| fail(format!("internal error: {panic}").replace('\n', " "))));
}

/// Keeps the present standard error for messages. A child process does that only once it has threads, because
/// a daemon that closes its own must not keep the caller's pipe open.
pub(crate) fn keep_console() {
    // SAFETY: the call takes no pointers.
    let is_open = unsafe { libc::fcntl(libc::STDERR_FILENO, libc::F_GETFD) } >= 0;
    if is_open && CONSOLE.number() == libc::STDERR_FILENO {
        CONSOLE.open(&libc::STDERR_FILENO);
    }
}

pub(crate) fn own_descriptors() -> BTreeSet<RawFd> {
    lock(&OWN_DESCRIPTORS).clone()
}

pub(crate) fn is_own(descriptor: RawFd) -> bool {
    lock(&OWN_DESCRIPTORS).contains(&descriptor)
}

/// Takes the locks that a forked child needs.
pub(crate) fn lock_for_fork() -> impl Sized {
    (lock(&SAID), lock(&OWN_DESCRIPTORS))
}

/// Lets go of the job in a forked child, which may outlive it.
pub(crate) fn leave_job() {
    for number in std::mem::take(&mut *lock(&OWN_DESCRIPTORS)) {
        // SAFETY: the child never uses or drops the owners, except in the client library, which tolerates
        // this.
        unsafe { libc::close(number) };
    }
    CONSOLE.0.store(libc::STDERR_FILENO, SeqCst);
    LAUNCHER.0.store(NO_PIPE, SeqCst);
}

pub(crate) fn say(message: &str) {
    CONSOLE.write(&format!("{PREFIX}{message}\n"));
}

/// Says something unless it has been said before.
pub(crate) fn warn(message: &str) {
    let mut said = lock(&SAID);
    if said.len() < WARNINGS_MAX && said.insert(message.into()) {
        say(message);
    }
}

/// Ends the process. If that is the first of its rank, the launcher shows the reason and ends the job.
pub(crate) fn fail(reason: impl Display) -> ! {
    // This allocates nothing, because the thread may have crashed inside malloc. A long reason is cut off.
    let mut line = Cursor::new([0; REASON_BYTES_MAX]);
    let (outlet, prefix) = if LAUNCHER.number() == NO_PIPE { (&CONSOLE, PREFIX) } else { (&LAUNCHER, "") };
    let _ = writeln!(line, "{prefix}{reason}");
    outlet.write(&String::from_utf8_lossy(&line.get_ref()[..line.position() as usize]));
    // SAFETY: the calls take no pointers.
    unsafe {
        libc::kill(libc::getpid(), libc::SIGKILL);
        libc::_exit(1)
    }
}

pub(crate) trait OrFail<T> {
    /// Ends the job after an error in an operation, which completes the words "cannot ...".
    fn or_fail(self, operation: &str) -> T;
}

impl<T, E: Display> OrFail<T> for Result<T, E> {
    fn or_fail(self, operation: &str) -> T {
        self.unwrap_or_else(|error| fail(format_args!("cannot {operation}: {error}")))
    }
}
