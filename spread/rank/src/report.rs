//! Messages for the user, and the descriptors that this process keeps among the program's.

#![allow(unsafe_code)]

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{Cursor, Write};
use std::os::fd::RawFd;
use std::sync::Mutex;
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::SeqCst;

use crate::lock;

/// Programs rely on low numbers being theirs. The client library uses the same range.
const OWN_NUMBER_MIN: RawFd = 900;
/// A program can cause warnings with many different texts.
const WARNINGS_MAX: usize = 32;
const REASON_BYTES_MAX: usize = 1024;

/// A descriptor that the program must not close.
#[derive(Debug)]
pub(crate) struct OwnDescriptor(AtomicI32);

/// The job's standard error. The program may close or redirect its own.
pub(crate) static CONSOLE: OwnDescriptor = OwnDescriptor(AtomicI32::new(libc::STDERR_FILENO));
pub(crate) static LAUNCHER: OwnDescriptor = OwnDescriptor(AtomicI32::new(libc::STDERR_FILENO));
pub(crate) static MEMORY: OwnDescriptor = OwnDescriptor(AtomicI32::new(libc::STDERR_FILENO));

impl OwnDescriptor {
    /// Duplicates a descriptor, and returns the new number.
    pub(crate) fn copy_from(&self, original: RawFd) -> RawFd {
        for lowest in [OWN_NUMBER_MIN, libc::STDERR_FILENO + 1] {
            // SAFETY: the call takes no pointers.
            let copy = unsafe { libc::fcntl(original, libc::F_DUPFD_CLOEXEC, lowest) };
            if copy >= 0 {
                self.0.store(copy, SeqCst);
                return copy;
            }
        }
        fail("cannot duplicate a descriptor; raise `ulimit -n`")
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

pub(crate) fn open(pipe: RawFd) {
    LAUNCHER.copy_from(pipe);
    // SAFETY: the descriptor was inherited, and nothing else owns it.
    unsafe { libc::close(pipe) };
    CONSOLE.copy_from(libc::STDERR_FILENO);
    std::panic::set_hook(Box::new(|panic| fail(format!("internal error: {panic}").replace('\n', " "))));
}

pub(crate) fn own_descriptors() -> BTreeSet<RawFd> {
    let numbers = [&CONSOLE, &LAUNCHER, &MEMORY].map(OwnDescriptor::number);
    numbers.into_iter().filter(|number| *number != libc::STDERR_FILENO).collect()
}

/// Lets go of the job in a forked child, which may outlive it.
pub(crate) fn leave_job() {
    for number in own_descriptors() {
        // SAFETY: the client library, which owns one of them, tolerates this.
        unsafe { libc::close(number) };
    }
    for descriptor in [&CONSOLE, &LAUNCHER, &MEMORY] {
        descriptor.0.store(libc::STDERR_FILENO, SeqCst);
    }
}

pub(crate) fn say(message: &str) {
    CONSOLE.write(&format!("scifs omp: {message}\n"));
}

/// Says something unless it has been said before.
pub(crate) fn warn(message: &str) {
    static SAID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut said = lock(&SAID);
    if said.len() < WARNINGS_MAX && said.insert(message.into()) {
        say(message);
    }
}

/// Ends the job. The launcher shows the reason.
pub(crate) fn fail(reason: impl Display) -> ! {
    // This allocates nothing, because the thread may have crashed inside malloc. A long reason is cut off.
    let mut line = Cursor::new([0; REASON_BYTES_MAX]);
    let _ = writeln!(line, "{reason}");
    LAUNCHER.write(&String::from_utf8_lossy(&line.get_ref()[..line.position() as usize]));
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
