//! Messages for the user, and the descriptors that this process keeps among the program's.

#![allow(unsafe_code)]

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::{Cursor, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32};
use std::sync::{Mutex, OnceLock};

use rustix::stdio::stderr;
use scifs_client::sys::duplicate_at_high_number;

use crate::lock;
use crate::role::Role;

/// A program can cause warnings with many different texts.
const WARNINGS_MAX: usize = 32;
const REASON_BYTES_MAX: usize = 1024;

/// The descriptors that the program must not close.
static OWN_DESCRIPTORS: Mutex<BTreeSet<RawFd>> = Mutex::new(BTreeSet::new());
static SAID: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static ARE_WARNINGS_SUPPRESSED: AtomicBool = AtomicBool::new(false);
/// The device and the inode of the standard error with which the process was started.
static FIRST_STDERR: OnceLock<Option<(u64, u64)>> = OnceLock::new();

/// Where messages go.
#[derive(Debug)]
pub(crate) struct Outlet(AtomicI32);

/// The job's standard error. The program may close or redirect its own.
pub(crate) static CONSOLE: Outlet = Outlet(AtomicI32::new(libc::STDERR_FILENO));
/// Only the first process of a rank has its launcher's pipe.
pub(crate) static LAUNCHER: Outlet = Outlet(AtomicI32::new(NO_PIPE));
const NO_PIPE: RawFd = -1;

/// Returns a duplicate of a descriptor that is out of the program's way, and that it cannot close.
pub(crate) fn keep(original: &impl AsFd) -> OwnedFd {
    try_keep(original).unwrap_or_else(|_| fail("cannot duplicate a descriptor; raise `ulimit -n`"))
}

pub(crate) fn try_keep(original: &impl AsFd) -> rustix::io::Result<OwnedFd> {
    duplicate_at_high_number(original.as_fd()).inspect(guard)
}

/// Keeps the program from closing a descriptor that is out of its way already.
pub(crate) fn guard(descriptor: &impl AsRawFd) {
    lock(&OWN_DESCRIPTORS).insert(descriptor.as_raw_fd());
}

/// Notes that a descriptor of [`keep`] is about to be closed.
pub(crate) fn forget(descriptor: &impl AsRawFd) {
    lock(&OWN_DESCRIPTORS).remove(&descriptor.as_raw_fd());
}

/// A descriptor of [`try_keep`] that is given back to the program when it is closed.
#[derive(Debug)]
pub(crate) struct Kept(File);

impl Kept {
    pub(crate) fn new(original: &impl AsFd) -> rustix::io::Result<Self> {
        try_keep(original).map(|kept| Self(kept.into()))
    }

    pub(crate) fn file(&self) -> &File {
        &self.0
    }
}

impl AsFd for Kept {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Kept {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        forget(&self.0);
    }
}

/// Takes a descriptor that the launcher has passed, or that a raw system call has returned.
pub(crate) fn inherit(number: RawFd) -> OwnedFd {
    // SAFETY: the settings name each descriptor once, and nothing else owns it.
    unsafe { OwnedFd::from_raw_fd(number) }
}

impl Outlet {
    fn open(&self, original: &impl AsFd) {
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
        if self.number() == libc::STDERR_FILENO && !has_first_stderr() {
            return;
        }
        // SAFETY: the buffer is valid.
        unsafe { libc::write(self.number(), text.as_ptr().cast(), text.len()) };
    }
}

pub(crate) fn stderr_identity() -> Option<(u64, u64)> {
    rustix::fs::fstat(stderr()).ok().map(|status| (status.st_dev, status.st_ino))
}

/// Keeps warnings out of output that the program's parent may be parsing. Fatal errors are still shown.
pub(crate) fn suppress_warnings() {
    ARE_WARNINGS_SUPPRESSED.store(true, SeqCst);
}

/// Returns whether the standard error is the job's, as opposed to a file or pipe that a script has chosen.
pub(crate) fn has_stderr_of_job() -> bool {
    !ARE_WARNINGS_SUPPRESSED.load(SeqCst)
}

/// A program that has closed its standard error may have got the same number for a file with its data.
fn has_first_stderr() -> bool {
    let present = stderr_identity();
    *FIRST_STDERR.get_or_init(|| present) == present && present.is_some()
}

pub(crate) fn open(pipe: Option<RawFd>) {
    let has_stderr = has_first_stderr();
    if let Some(pipe) = pipe {
        LAUNCHER.open(&inherit(pipe));
        if has_stderr {
            CONSOLE.open(&stderr());
        }
    }
    std::panic::set_hook(Box::new(|panic| fail(format!("internal error: {panic}").replace('\n', " "))));
}

pub(crate) fn has_launcher() -> bool {
    LAUNCHER.number() != NO_PIPE
}

/// Lets a forked worker print the reason of its failure itself, because its rank does not end with it.
pub(crate) fn forget_launcher() {
    LAUNCHER.0.store(NO_PIPE, SeqCst);
}

/// Keeps the present standard error for messages. A child process does that only once it has threads, because
/// a daemon that closes its own must not keep the caller's pipe open.
pub(crate) fn keep_console() {
    if CONSOLE.number() == libc::STDERR_FILENO && has_first_stderr() {
        CONSOLE.open(&stderr());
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

/// Closes a descriptor of [`keep`] in a forked child, which must never use or drop its owner.
pub(crate) fn close(descriptor: RawFd) {
    forget(&descriptor);
    // SAFETY: guaranteed by the caller.
    unsafe { libc::close(descriptor) };
}

/// Lets go of the job in a forked child, which may outlive it. It keeps only these descriptors.
pub(crate) fn leave_job(kept: &[RawFd]) {
    for number in lock(&OWN_DESCRIPTORS).extract_if(.., |number| !kept.contains(number)) {
        // SAFETY: the child never uses or drops the owners, except in the client library, which tolerates
        // this.
        unsafe { libc::close(number) };
    }
    CONSOLE.0.store(libc::STDERR_FILENO, SeqCst);
    LAUNCHER.0.store(NO_PIPE, SeqCst);
}

fn prefix() -> &'static str {
    match Role::current() {
        Role::Rank => "scifs spread: ",
        Role::Exec => "scifs exec: ",
    }
}

pub(crate) fn line(message: &str) -> String {
    format!("{}{message}\n", prefix())
}

pub(crate) fn say(message: &str) {
    CONSOLE.write(&line(message));
}

/// Says something unless it has been said before.
pub(crate) fn warn(message: &str) {
    let mut said = lock(&SAID);
    if !ARE_WARNINGS_SUPPRESSED.load(SeqCst) && said.len() < WARNINGS_MAX && said.insert(message.into()) {
        say(message);
    }
}

/// Ends the process. If that is the first of its rank, the launcher shows the reason and ends the job.
pub(crate) fn fail(reason: impl Display) -> ! {
    // This allocates nothing, because the thread may have crashed inside malloc. A long reason is cut off.
    let mut line = Cursor::new([0; REASON_BYTES_MAX]);
    let (outlet, prefix) = if has_launcher() { (&LAUNCHER, "") } else { (&CONSOLE, prefix()) };
    let _ = writeln!(line, "{prefix}{reason}");
    outlet.write(&String::from_utf8_lossy(&line.get_ref()[..line.position() as usize]));
    die()
}

/// Ends the process without a word.
pub(crate) fn die() -> ! {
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
