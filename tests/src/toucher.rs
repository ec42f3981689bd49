//! A scripted client that accesses one file. It runs in its own process because an access may hang or raise
//! SIGBUS.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};

use crate::shared::clock::now_ns;
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped, Width};
use crate::shared::subprocess::{self, RecvError, Worker};

pub const PAGE: u64 = 4096;
pub const PAGES: u64 = 64;

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Value(u64),
    /// A system call failed.
    Errno(i32),
    /// The client was killed by this signal.
    Signal(i32),
    /// No valid reply arrived before the timeout.
    TimedOut,
}

impl Reply {
    /// Returns whether the access succeeded or failed in a way that applications expect from failed storage.
    pub fn is_success_or_io_failure(&self) -> bool {
        let errors = [libc::EIO, libc::ENOTCONN, libc::ECONNABORTED];
        match self {
            Reply::Value(_) => true,
            Reply::Errno(errno) => errors.contains(errno),
            Reply::Signal(signal) => *signal == rustix::process::Signal::BUS.as_raw(),
            Reply::TimedOut => false,
        }
    }
}

#[derive(Debug)]
pub struct Toucher(Worker);

impl Toucher {
    /// Spawns the client, under `scifs exec` if it is to use the fast path.
    pub fn start(mode: MapMode, scifs: &Path, program: &Path, file: &Path) -> io::Result<Self> {
        let args = [mode.name().to_owned(), file.display().to_string()];
        if mode == MapMode::File {
            return Worker::spawn(program, &args).map(Self);
        }
        let exec = ["exec".to_owned(), "--".into(), program.display().to_string()];
        Worker::spawn(scifs, &[&exec[..], &args].concat()).map(Self)
    }

    /// Sends a request without waiting for the reply.
    pub fn send(&mut self, request: &str) {
        self.0.send(request);
    }

    pub fn recv(&mut self, timeout: Duration) -> Reply {
        match self.0.recv(Instant::now() + timeout) {
            Ok(line) => match line.split_once(' ') {
                Some(("ok", value)) => value.parse().map_or(Reply::TimedOut, Reply::Value),
                Some(("errno", number)) => number.parse().map_or(Reply::TimedOut, Reply::Errno),
                _ => panic!("unexpected reply from client: {line:?}"),
            },
            Err(RecvError::Timeout) => Reply::TimedOut,
            Err(RecvError::Exited(status)) => Reply::Signal(parse_signal(&status)),
        }
    }

    /// Sends a request and waits for the reply. Requests are `map`, `load PAGE`, `store PAGE VALUE`, `pread
    /// PAGE`, `pwrite PAGE VALUE`, `increment PAGE MILLISECONDS`, `lock`, `unlock`, `make NAME` and `list`.
    pub fn call(&mut self, request: &str, timeout: Duration) -> Reply {
        self.send(request);
        self.recv(timeout)
    }

    /// Sends SIGKILL and returns whether the client exited in time.
    pub fn kill(&mut self, timeout: Duration) -> bool {
        self.0.kill_and_wait(Instant::now() + timeout)
    }
}

/// Extracts the signal number from an exit status such as `signal: 7 (SIGBUS) (core dumped)`.
fn parse_signal(status: &str) -> i32 {
    let number = status.strip_prefix("signal: ").and_then(|rest| rest.split(' ').next());
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Runs the client's request loop.
pub fn serve(mode: MapMode, path: &Path) -> io::Result<()> {
    let mut state = ClientState { mode, open: None };
    subprocess::serve(|line| {
        let tokens: Vec<_> = line.split(' ').collect();
        Ok(match state.handle(path, &tokens) {
            Ok(value) => format!("ok {value}"),
            Err(error) => format!("errno {}", error.raw_os_error().unwrap_or(0)),
        })
    })
}

struct ClientState {
    mode: MapMode,
    open: Option<(File, Mapped)>,
}

impl ClientState {
    fn handle(&mut self, path: &Path, tokens: &[&str]) -> io::Result<u64> {
        match tokens {
            ["map"] => self.map(path),
            ["make", name] => File::create_new(path.with_file_name(name)).map(|_| 0),
            ["list"] => Ok(std::fs::read_dir(path.parent().unwrap_or(path))?.count() as u64),
            _ => {
                let (file, mapped) = self.open.as_ref().ok_or(io::ErrorKind::NotFound)?;
                touch(file, mapped, tokens)
            }
        }
    }

    fn map(&mut self, path: &Path) -> io::Result<u64> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        if file.metadata()?.len() < PAGES * PAGE {
            file.set_len(PAGES * PAGE)?;
        }
        let mapped = self.mode.map(&file, (PAGES * PAGE) as usize, Access::ReadWrite)?;
        self.open = Some((file, mapped));
        Ok(0)
    }
}

fn touch(file: &File, mapped: &Mapped, tokens: &[&str]) -> io::Result<u64> {
    let number = |word: &str| word.parse::<u64>().map_err(|_| io::Error::from(io::ErrorKind::InvalidInput));
    let at = |word: &str| number(word).map(|page| (page * PAGE) as usize);
    match tokens {
        ["load", page] => Ok(mapped.load(at(page)?, Width::Eight)),
        ["store", page, value] => {
            mapped.store(at(page)?, Width::Eight, number(value)?);
            Ok(0)
        }
        ["pread", page] => {
            let mut bytes = [0; 8];
            file.read_exact_at(&mut bytes, at(page)? as u64)?;
            Ok(u64::from_le_bytes(bytes))
        }
        ["pwrite", page, value] => {
            file.write_all_at(&number(value)?.to_le_bytes(), at(page)? as u64)?;
            Ok(0)
        }
        ["increment", page, milliseconds] => {
            let at = at(page)?;
            let end_ns = now_ns() + number(milliseconds)? * 1_000_000;
            let mut done = 0;
            while now_ns() < end_ns {
                mapped.add(at, Width::Eight, 1);
                done += 1;
            }
            Ok(done)
        }
        ["lock"] => Ok(flock(file, FlockOperation::LockExclusive).map(|()| 0)?),
        ["unlock"] => Ok(flock(file, FlockOperation::Unlock).map(|()| 0)?),
        _ => Err(io::ErrorKind::InvalidInput.into()),
    }
}
