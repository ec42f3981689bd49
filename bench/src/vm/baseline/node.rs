//! One node of the userfaultfd baseline: a mapped memfd, its page states and the fault handler. A page that
//! is not held locally is held by the peer.
//!
//! The two nodes must not access the same page concurrently.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use super::userfault::{Fault, Userfault};
use crate::mapped::Mapping;
use crate::sweep::{PAGE_BYTES, WORD_BYTES, Words};
use crate::wire::{self, RequestHandler, RequestKind, Socket};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageState {
    Invalid,
    /// Write-protected. The peer may have a copy.
    Shared,
    Exclusive,
}

pub(crate) struct Node {
    file: File,
    mapped: Mapping,
    faults: Userfault,
    state: Mutex<Vec<PageState>>,
    spin: Duration,
}

impl Node {
    pub(super) fn new(
        file: File,
        mapped: Mapping,
        faults: Userfault,
        state: Vec<PageState>,
        spin: Duration,
    ) -> Self {
        Self { file, mapped, faults, state: Mutex::new(state), spin }
    }

    pub(crate) fn memory(&self) -> &Mapping {
        &self.mapped
    }

    /// Resolves faults one at a time.
    pub(super) fn serve(&self, link: &Socket) -> io::Result<()> {
        let mut bytes = [0; PAGE_BYTES];
        loop {
            let Fault { page, write } = self.next()?;
            let state = self.state.lock().get(page).copied().unwrap_or(PageState::Invalid);
            let mut request = |kind: RequestKind| {
                let into = if kind.carries_pages() { &mut bytes[..] } else { &mut [] };
                wire::request(link, kind, &(page..page + 1), into)
            };
            let new_state = if write { PageState::Exclusive } else { PageState::Shared };
            match (state, write) {
                (PageState::Exclusive, _) => {
                    self.faults.map(page)?;
                    continue;
                }
                (PageState::Shared, true) => {
                    request(RequestKind::Upgrade)?;
                    self.faults.protect(page, true)?;
                }
                // Resolving another thread's fault on this page has already woken this one.
                (PageState::Shared, false) => {}
                (PageState::Invalid, _) => {
                    request(if write { RequestKind::GetExclusive } else { RequestKind::GetShared })?;
                    self.faults.fill(page, &bytes, write)?;
                }
            }
            self.set_state(page, new_state);
        }
    }

    /// Waits for a fault. Like `Socket`, polls and yields for `spin`, then blocks.
    fn next(&self) -> io::Result<Fault> {
        let started = Instant::now();
        loop {
            match self.faults.next() {
                Ok(fault) => return Ok(fault),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) if started.elapsed() < self.spin => std::thread::yield_now(),
                Err(Errno::AGAIN) => {
                    poll(&mut [PollFd::new(&self.faults.file().as_fd(), PollFlags::IN)], None)?;
                }
                Err(errno) => return Err(errno.into()),
            }
        }
    }

    fn set_state(&self, page: usize, new_state: PageState) {
        if let Some(state) = self.state.lock().get_mut(page) {
            *state = new_state;
        }
    }

    fn copy(&self, page: usize) -> [u8; PAGE_BYTES] {
        let mut bytes = [0; PAGE_BYTES];
        for (index, chunk) in bytes.chunks_exact_mut(WORD_BYTES).enumerate() {
            chunk.copy_from_slice(&self.mapped.word(page, index).load(Ordering::Relaxed).to_ne_bytes());
        }
        bytes
    }

    /// Punches a page out of the memfd, which also unmaps it.
    fn punch(&self, page: usize) -> Result<(), Errno> {
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&self.file, hole, (page * PAGE_BYTES) as u64, PAGE_BYTES as u64)
    }

    fn serve_page(
        &self,
        kind: RequestKind,
        page: usize,
        send: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        match kind {
            RequestKind::GetShared => {
                self.faults.protect(page, false)?;
                self.set_state(page, PageState::Shared);
                send(&self.copy(page))
            }
            RequestKind::GetExclusive => {
                self.faults.protect(page, false)?;
                let bytes = self.copy(page);
                self.set_state(page, PageState::Invalid);
                self.punch(page)?;
                send(&bytes)
            }
            RequestKind::Upgrade => {
                self.set_state(page, PageState::Invalid);
                self.punch(page)?;
                send(&[])
            }
            RequestKind::Lock => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

impl RequestHandler for Node {
    /// Serves only the first page of `run`, because faults request one page at a time.
    fn handle(
        &self,
        kind: RequestKind,
        run: Range<usize>,
        send: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.serve_page(kind, run.start, send)
    }
}
