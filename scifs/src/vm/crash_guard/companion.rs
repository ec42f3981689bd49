//! The main loop of the crash guard process.

use std::collections::HashMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use scifs_abi::packets;
use scios::limits::{MEMFD_START, PAGE_BYTES, SEGMENT_BYTES_MAX};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::{PACKET_BYTES, Update};
use crate::vm::limits::SWEEP_INTERVAL;
use crate::vm::uffd::sigbus;
use crate::vm::uffd::{Event, PageFault, Span, Userfault};

const READY_MAX: usize = 64;
const EMFILE_BACKOFF: Duration = Duration::from_millis(10);

#[derive(Default)]
struct Descriptors {
    processes: HashMap<u64, Userfault>,
    files: HashMap<u64, OwnedFd>,
}

/// Collects descriptors from the daemon on standard input. Once the daemon exits, fails all faults until the
/// last attached process is gone.
pub fn run() -> std::io::Result<()> {
    // Survive signals aimed at the daemon's process group or service.
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    let mut descriptors = Descriptors::default();
    let daemon = std::io::stdin();
    loop {
        let mut bytes = [0; PACKET_BYTES];
        match packets::receive(daemon.as_fd(), &mut bytes, true) {
            Ok((0, _)) | Err(Errno::CONNRESET) => break,
            Ok((_, mut files)) => descriptors.apply(&bytes, files.pop()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(descriptors.take_over()?)
}

impl Descriptors {
    fn apply(&mut self, bytes: &[u8], file: Option<OwnedFd>) {
        match (Update::from_bytes(bytes), file) {
            (Some((Update::AddProcess, id)), Some(file)) => {
                self.processes.insert(id, Userfault::from_initialized(file));
            }
            (Some((Update::RemoveProcess, id)), _) => drop(self.processes.remove(&id)),
            (Some((Update::AddFile, inode)), Some(file)) => drop(self.files.insert(inode, file)),
            (Some((Update::RemoveFile, inode)), _) => drop(self.files.remove(&inode)),
            _ => {}
        }
    }

    fn take_over(mut self) -> Result<(), Errno> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        for (id, process) in &self.processes {
            watch(&epoll, *id, process);
        }
        for file in self.files.values() {
            discard_pages(file.as_fd());
        }
        // Make threads fault again if the daemon read their fault but never resolved it.
        for process in self.processes.values() {
            process.wake_all();
        }
        let mut ready = Vec::with_capacity(READY_MAX);
        let timeout = Timespec { tv_sec: 0, tv_nsec: SWEEP_INTERVAL.subsec_nanos().into() };
        self.processes.retain(|_, process| process.is_alive());
        while !self.processes.is_empty() {
            ready.clear();
            match epoll::wait(&epoll, rustix::buffer::spare_capacity(&mut ready), Some(&timeout)) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error),
            }
            for event in &ready {
                if self.handle_events(&epoll, event.data.u64()).is_err() {
                    // Out of descriptors for a fork event. That parent blocks; keep serving the others.
                    std::thread::sleep(EMFILE_BACKOFF);
                }
            }
            if ready.is_empty() {
                self.processes.retain(|_, process| process.is_alive());
            }
        }
        Ok(())
    }

    fn handle_events(&mut self, epoll: &OwnedFd, id: u64) -> Result<(), Errno> {
        let Some(process) = self.processes.get(&id) else { return Ok(()) };
        let mut events = Vec::new();
        while process.read(&mut events)? {}
        let mut children = Vec::new();
        for event in events {
            match event {
                Event::Fault(fault) => fail_fault(process, &fault),
                Event::Fork(child) => children.push(child),
                Event::Remap { .. } | Event::Unmap { .. } => {}
            }
        }
        for child in children {
            let id = self.processes.keys().max().map_or(0, |last| last + 1);
            watch(epoll, id, &child);
            self.processes.insert(id, child);
        }
        Ok(())
    }
}

/// Adds a process to the epoll set. On ENOMEM it blocks at its next fault, which is safer than reading zeros.
fn watch(epoll: &OwnedFd, id: u64, process: &Userfault) {
    let _ = epoll::add(epoll, process, EventData::new_u64(id), EventFlags::IN);
}

/// Delivers SIGBUS, or makes the thread fault again if an event is pending.
fn fail_fault(process: &Userfault, fault: &PageFault) {
    if sigbus::fail_fault(process, fault).is_err() {
        // Either the waiter is gone or the fault will be reported again.
        let _ = process.wake(Span { start: fault.address, bytes: PAGE_BYTES as u64 });
    }
}

/// Discards all pages of a memfd, which unmaps them from every process.
fn discard_pages(file: BorrowedFd<'_>) {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    // The guard has no log to report a failure to.
    let _ = fallocate(file, flags, 0, MEMFD_START + SEGMENT_BYTES_MAX);
}
