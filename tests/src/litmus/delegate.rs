//! Lets a program in another language map a worker's files and access them. `tests/delegates/README.md`
//! describes its commands. Each is a round trip through pipes, and so also a fence on the local machine: this
//! tests the coherence of the program's mappings between nodes.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped, Width};
use crate::shared::subprocess::Worker;

/// Longer than the coordinator waits, so that it reports a hang.
const TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Debug)]
pub struct Delegate(RefCell<Worker>);

impl Delegate {
    pub fn start(program: &Path) -> io::Result<Self> {
        Ok(Self(RefCell::new(Worker::spawn(program, &[])?)))
    }

    /// Maps a file in the program, and verifies that the mapping uses `mode`.
    pub fn map(&self, mode: MapMode, path: &Path, bytes: usize, access: Access) -> io::Result<Memory<'_>> {
        let is_writable = u8::from(matches!(access, Access::ReadWrite));
        let address = self.call(&format!("map {is_writable} 0 {bytes} {}", path.display())) as usize;
        mode.check_in(&self.call("pid").to_string(), address)?;
        Ok(Memory::Delegated { delegate: self, address, bytes })
    }

    /// Panics if the command fails, which ends the worker as a failed access of its own would.
    fn call(&self, command: &str) -> u64 {
        let mut worker = self.0.borrow_mut();
        worker.send(command);
        let reply = worker.recv(Instant::now() + TIMEOUT).unwrap_or_else(|error| error.to_string());
        reply.parse().unwrap_or_else(|_| panic!("{command}: {reply}"))
    }
}

/// A mapping of a worker or of its delegate.
#[derive(Debug)]
pub enum Memory<'a> {
    Own(Mapped),
    Delegated { delegate: &'a Delegate, address: usize, bytes: usize },
}

impl Memory<'_> {
    pub fn load(&self, at: usize, width: Width) -> u64 {
        self.access("load", at, width, [0, 0], |mapped| mapped.load(at, width))
    }

    pub fn store(&self, at: usize, width: Width, value: u64) {
        self.access("store", at, width, [value, 0], |mapped| {
            mapped.store(at, width, value);
            0
        });
    }

    pub fn swap(&self, at: usize, width: Width, value: u64) -> u64 {
        self.access("swap", at, width, [value, 0], |mapped| mapped.swap(at, width, value))
    }

    pub fn add(&self, at: usize, width: Width, value: u64) -> u64 {
        self.access("add", at, width, [value, 0], |mapped| mapped.add(at, width, value))
    }

    pub fn compare_swap(&self, at: usize, width: Width, expected: u64, value: u64) -> u64 {
        self.access("cas", at, width, [value, expected], |mapped| {
            mapped.compare_swap(at, width, expected, value)
        })
    }

    fn access(
        &self,
        command: &str,
        at: usize,
        width: Width,
        [value, expected]: [u64; 2],
        own: impl FnOnce(&Mapped) -> u64,
    ) -> u64 {
        match self {
            Self::Own(mapped) => own(mapped),
            Self::Delegated { delegate, address, .. } => {
                delegate.call(&format!("{command} {} {} {value} {expected}", address + at, width.bytes()))
            }
        }
    }
}

impl Drop for Memory<'_> {
    fn drop(&mut self) {
        if let Self::Delegated { delegate, address, bytes } = self
            && !std::thread::panicking()
        {
            delegate.call(&format!("unmap {address} {bytes}"));
        }
    }
}
