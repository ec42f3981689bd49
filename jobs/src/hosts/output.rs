//! Passes on the output of the ranks in whole lines, so that those of different ranks do not mix.

use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// An incomplete line, such as a prompt, is passed on after this much silence or at this length.
const PAUSE: Duration = Duration::from_millis(500);
const LINE_BYTES_MAX: usize = 1 << 20;
/// stdio writes blocks of at least this size, which end anywhere. Such a line waits for its rest.
const BLOCK_BYTES: usize = 4096;
const HELD_BYTES_MAX: usize = 64 << 10;
const LAST_LINES: usize = 3;

/// Copies to the standard output until the end of the input. Fails with `TimedOut` once `is_hopeless` says so of
/// the time for which the input has been silent.
pub(super) fn forward(
    input: &mut BufReader<impl Read + AsFd>,
    is_hopeless: impl Fn(Duration) -> bool,
) -> io::Result<()> {
    read_lines(input, is_hopeless, |lines| write_lines(io::stdout().lock(), lines))
}

/// Calls `deliver` with the complete lines of each read, and with the rest after a pause.
fn read_lines(
    input: &mut BufReader<impl Read + AsFd>,
    is_hopeless: impl Fn(Duration) -> bool,
    mut deliver: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let pause = Timespec::try_from(PAUSE).map_err(io::Error::other)?;
    let mut pending = Vec::new();
    let mut silence = Duration::ZERO;
    // The bytes that have arrived without a pause.
    let mut burst = 0;
    while !is_hopeless(silence) {
        let wait = || poll(&mut [PollFd::new(input.get_ref(), PollFlags::IN)], Some(&pause));
        let ready = if input.buffer().is_empty() && rustix::io::retry_on_intr(wait)? == 0 {
            silence += PAUSE;
            if burst < BLOCK_BYTES { pending.len() } else { 0 }
        } else {
            if !silence.is_zero() {
                burst = 0;
            }
            silence = Duration::ZERO;
            let bytes = input.fill_buf()?;
            let length = bytes.len();
            if length == 0 {
                return deliver(&pending);
            }
            let line_end = bytes.iter().rposition(|byte| *byte == b'\n').map(|at| pending.len() + at + 1);
            pending.extend_from_slice(bytes);
            burst += length;
            input.consume(length);
            line_end.unwrap_or(if pending.len() < LINE_BYTES_MAX { 0 } else { pending.len() })
        };
        if ready > 0 {
            deliver(&pending[..ready])?;
            pending.drain(..ready);
        }
    }
    deliver(&pending)?;
    Err(io::ErrorKind::TimedOut.into())
}

fn write_lines(output: impl AsFd, mut lines: &[u8]) -> io::Result<()> {
    while !lines.is_empty() {
        // Other processes may write to the same pipe, which keeps only this much together.
        let atomic = &lines[..lines.len().min(libc::PIPE_BUF)];
        let length = atomic.iter().rposition(|byte| *byte == b'\n').map_or(lines.len(), |at| at + 1);
        match rustix::io::write(&output, &lines[..length]) {
            Ok(written) => lines = &lines[written..],
            Err(Errno::INTR) => {}
            // Another process that has the descriptor has made it non-blocking.
            Err(Errno::AGAIN) => drop(poll(&mut [PollFd::new(&output, PollFlags::OUT)], None)),
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// The standard error of a host. It is held back at first, to become a part of the message if the host fails.
#[derive(Default)]
pub(super) struct Diagnostics(Mutex<Held>);

#[derive(Default)]
struct Held {
    /// The most recent output.
    tail: Vec<u8>,
    is_released: bool,
    last_output: Option<Instant>,
}

impl Diagnostics {
    /// Reads until the end of the input. A closed standard error must not disturb the job, so errors are ignored.
    pub(super) fn read_from(&self, input: &UnixStream) {
        let _ = read_lines(
            &mut BufReader::new(input),
            |_| false,
            |lines| {
                let mut held = self.0.lock();
                if held.is_released {
                    let _ = write_lines(io::stderr().lock(), lines);
                }
                held.last_output = Some(Instant::now());
                held.tail.extend_from_slice(lines);
                let excess = held.tail.len().saturating_sub(HELD_BYTES_MAX);
                held.tail.drain(..excess);
                Ok(())
            },
        );
    }

    /// Prints what has been held back, such as a warning about the host's key, and all that follows.
    pub(super) fn release(&self) {
        let mut held = self.0.lock();
        if !std::mem::replace(&mut held.is_released, true) {
            let _ = write_lines(io::stderr().lock(), &held.tail);
        }
    }

    /// Prints nothing from now on.
    pub(super) fn hold(&self) {
        self.0.lock().is_released = false;
    }

    /// Blocks while output is waiting for its reader, which is no silence of the host.
    pub(super) fn is_silent_for(&self, time: Duration) -> bool {
        self.0.lock().last_output.is_none_or(|last| last.elapsed() >= time)
    }

    pub(super) fn last_words(&self) -> Option<String> {
        let held = self.0.lock();
        let text = String::from_utf8_lossy(&held.tail);
        let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        // A semicolon separates the problem from the remedy.
        let words = lines[lines.len().saturating_sub(LAST_LINES)..].join(" ").replace(';', ",");
        (!words.is_empty()).then(|| scifs_command::text::printable(&words))
    }
}
