//! Keeps the size and the permissions in the kernel's inode right while a file is in use.
//!
//! The kernel ends a cached read(2) at its own `i_size`, and checks access against its own mode and owner.
//!
//! - If the size is too large, programs read zeros beyond EOF. It is lowered before a truncation returns, and
//!   before a reader gets the last page of a truncated file. `size_gate.rs` orders that with appends.
//! - If a reply raises the size, the kernel zeroes the rest of the last page, which may already have the data
//!   of the next append. It is therefore raised by a notification first.
//! - The kernel ignores most replies about a file that keeps changing, and would then go on using the old
//!   permissions. New ones are therefore forced on it first.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, bounded};
use parking_lot::MutexGuard;
use rustix::fs::Statx;
use rustix::io::Errno;
use scios::timer::poll_until;

use super::MountState;
use super::size_gate::{PageRead, SizeGate};
use crate::fuse::convert::{PAGE, current_node_id};
use crate::fuse::workarounds::KernelInode;
use crate::namespace::{Attr, Inode, Permissions};
use crate::pager::{File, KernelCache};

const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// How long to wait for something that may itself be waiting for the caller.
pub(super) const PATIENCE: Duration = Duration::from_millis(50);

/// How long to wait where giving up may let a reader get zeros. This only breaks rare cycles of waiting.
const STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// A correction that takes longer fails.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The usual time in which the kernel applies a reply.
const APPLY_TIME: Duration = Duration::from_millis(2);

impl MountState {
    /// Returns whether [`Self::prepare_kernel_for`] must precede a reply to a LOOKUP or a GETATTR.
    pub(crate) fn must_prepare_kernel_for(&self, attr: &Attr) -> bool {
        let Some(file) = self.files.get(attr.inode) else { return false };
        if !self.open_files.is_open(attr.inode) && !self.cached_reads.contains(attr.inode) {
            file.kernel().set_needs_access_checks(false);
            file.kernel().set_permissions(attr.permissions());
        }
        file.kernel().offer_permissions(attr.permissions());
        !file.kernel().has_permissions(attr.permissions()) || self.cached_reads.may_be_undersized(attr)
    }

    /// Makes it harmless whether the kernel applies a reply with these attributes or ignores it. Blocks.
    pub(crate) fn prepare_kernel_for(self: &Arc<Self>, attr: &Attr) -> Result<(), Errno> {
        let services = self.incarnations.current()?;
        let (file, _) = services.metadata.refresh(attr.inode)?;
        if self.cached_reads.may_be_oversized(attr.inode) && !self.truncations.is_idle(attr.inode) {
            // The cache may still have the last page from before a truncation. If the file has grown again,
            // its new size would expose the zeros at the end of that page.
            poll_until(POLL_INTERVAL, 4 * PATIENCE, || self.truncations.is_idle(attr.inode));
            thread::sleep(APPLY_TIME);
        }
        if self.cached_reads.may_be_oversized(attr.inode)
            && let Ok(kernel) = self.kernel_inode(&file, PATIENCE)
        {
            // The reply must not lower `i_size`, because nothing would invalidate the page that the kernel
            // zeroes then. The probe's lookup has made the kernel ignore it, so a refresh takes its place.
            let is_low =
                |kernel: &Statx| kernel.stx_size <= file.size() || self.truncations.is_running(attr.inode);
            self.correct(&file, kernel, is_low).map_err(|_| Errno::IO)?;
        }
        self.raise_cached_size(&file);
        if file.kernel().has_permissions(attr.permissions()) {
            return Ok(());
        }
        let is_current = |kernel: &Statx| {
            let found = Permissions {
                mode: u32::from(kernel.stx_mode) & 0o7777,
                uid: kernel.stx_uid,
                gid: kernel.stx_gid,
            };
            let is_current =
                services.metadata.local_attr(attr.inode).is_ok_and(|attr| attr.permissions() == found);
            if is_current {
                file.kernel().set_permissions(found);
            }
            is_current
        };
        if let Err(error) =
            self.kernel_inode(&file, PATIENCE).and_then(|kernel| self.correct(&file, kernel, is_current))
        {
            // Waiting longer could deadlock, because the caller may hold the lock of the root directory,
            // which the probe needs. An error would make stat(2) fail for everybody.
            file.kernel().set_needs_access_checks(true);
            tracing::warn!(%error, inode = attr.inode, "cannot confirm that the kernel has a file's new permissions; will retry");
        }
        Ok(())
    }

    /// Records the attributes in a reply that the kernel never ignores.
    pub(crate) fn on_attributes_forced(&self, attr: &Attr) {
        if let Some(file) = self.files.get(attr.inode) {
            file.kernel().set_permissions(attr.permissions());
        }
    }

    /// Sends the reply to a LINK or a SETATTR. The kernel applies its size even if it knows a newer one, so
    /// `i_size` is kept from growing meanwhile. Blocks briefly.
    pub(crate) fn send_with_current_size(&self, attr: Attr, send: impl FnOnce(&Attr)) {
        self.on_attributes_forced(&attr);
        if !self.cached_reads.has_readers(attr.inode) {
            return send(&attr);
        }
        let Some(file) = self.files.get(attr.inode) else { return send(&attr) };
        let _guard = self.lock_size_to_raise(attr.inode);
        let size = file.size();
        self.page_cache.extend(attr.inode, size);
        send(&Attr { size, ..attr });
        thread::sleep(APPLY_TIME);
    }

    /// Sends the reply to a write, for which the kernel raises `i_size` to `end`. After another node's
    /// truncation that may be too far, so cached readers must not have the last page then. Does not block.
    pub(crate) fn send_written(
        self: &Arc<Self>,
        file: &Arc<File>,
        end: u64,
        send: impl FnOnce() + Send + 'static,
    ) {
        let Some(gate) = self.cached_reads.gate(file.inode()) else { return send() };
        if end <= file.size() && !gate.is_refreshing() {
            return send();
        }
        let state = Arc::clone(self);
        let file = Arc::clone(file);
        self.probe.spawn(move || {
            let guard = state.lock_size_to_raise(file.inode());
            if end <= file.size() {
                return send();
            }
            drop(guard);
            state.overshoot(&file, &gate, end, send);
            state.lower_cached_size(&file);
        });
    }

    /// Sends a reply that raises `i_size` to `end`, beyond EOF, while no reader can get the pages there.
    fn overshoot(self: &Arc<Self>, file: &Arc<File>, gate: &SizeGate, end: u64, send: impl FnOnce()) {
        // The reply has a visible effect only if `i_size` is lower before it.
        self.lower_cached_size(file);
        let kernel = self.kernel_inode(file, PATIENCE);
        if !poll_until(POLL_INTERVAL, STALL_TIMEOUT, || gate.try_close()) || !self.drain_tail(file, gate) {
            tracing::warn!(
                inode = file.inode(),
                "a page of a truncated file stays busy, so a concurrent read may get zeros beyond its end"
            );
        }
        poll_until(POLL_INTERVAL, PATIENCE, || !gate.has_running_reader());
        gate.begin_reply();
        send();
        // This times out if the request is not the last one of its write(2).
        poll_until(POLL_INTERVAL, PATIENCE, || {
            kernel.as_ref().is_ok_and(|kernel| kernel.attributes().is_ok_and(|found| found.stx_size >= end))
        });
        gate.open();
    }

    /// Invalidates the pages from EOF on, except for those at the closed gate. Returns false on a timeout.
    fn drain_tail(&self, file: &File, gate: &SizeGate) -> bool {
        loop {
            let held = gate.held_pages();
            let skipped = held.clone();
            let cache = Arc::clone(&self.page_cache);
            let inode = file.inode();
            let mut offset = file.size();
            let (sender, drained) = bounded(1);
            self.probe.spawn(move || {
                for page in skipped {
                    let start = u64::from(page) * PAGE;
                    if start > offset {
                        cache.invalidate(inode, offset, start - offset);
                    }
                    offset = offset.max(start + PAGE);
                }
                cache.invalidate(inode, offset, 0);
                let _ = sender.send(());
            });
            // A READ that reaches the gate later may block that thread, so the next one skips its page.
            if !poll_until(POLL_INTERVAL, STALL_TIMEOUT, || drained.is_full() || gate.held_pages() != held) {
                return false;
            }
            if drained.is_full() {
                return true;
            }
        }
    }

    /// Takes the size lock once raising `i_size` cannot expose a page that a refresh has zeroed.
    pub(super) fn lock_size_to_raise(&self, inode: Inode) -> MutexGuard<'_, ()> {
        let started = Instant::now();
        loop {
            let guard = self.page_cache.lock_size(inode);
            let Some(gate) = self.cached_reads.gate(inode) else { return guard };
            if !gate.is_refreshing() && !gate.has_running_reader() || started.elapsed() > STALL_TIMEOUT {
                gate.lift_limit();
                return guard;
            }
            drop(guard);
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the size with which to answer the inode probe.
    pub(crate) fn size_for_refresh(&self, file: &File) -> u64 {
        let Some(gate) = self.cached_reads.gate(file.inode()) else { return file.size() };
        if self.truncations.is_running(file.inode()) {
            // The kernel ignores this answer, and the reply to the truncation may raise `i_size`.
            gate.lift_limit();
            return file.size();
        }
        gate.limit(file.size())
    }

    /// Raises `i_size` to the size of a cached file. Blocks briefly.
    pub(super) fn raise_cached_size(&self, file: &File) {
        let size = file.size();
        self.extend_mappings(file);
        self.cached_reads.on_raised(file.inode(), size);
    }

    /// Blocks until `i_size` does not exceed the size of a file. The caller owes the kernel the reply to
    /// `read`. It must have called `prepare_resize`, so that no receive thread waits for that reply: the lock
    /// of the root directory may depend on such a thread.
    pub(crate) fn lower_cached_size_for(
        self: &Arc<Self>,
        file: &Arc<File>,
        read: PageRead,
    ) -> Result<(), Errno> {
        let gate = self.cached_reads.gate(file.inode()).unwrap_or_default();
        gate.pass(read);
        let lowered = self.begin_lowering(file).map(drop);
        gate.on_served(read);
        lowered
    }

    /// Blocks until cached readers get nothing beyond the end of a file that may have shrunk.
    pub(crate) fn lower_cached_size(self: &Arc<Self>, file: &Arc<File>) {
        if self.cached_reads.may_be_oversized(file.inode()) {
            match self.begin_lowering(file) {
                Ok(finished) => _ = finished.recv(),
                // Readers must then ask for the last page again, and get an error.
                Err(_) => self.page_cache.invalidate_file(file.inode()),
            }
        }
    }

    fn begin_lowering(self: &Arc<Self>, file: &Arc<File>) -> Result<Receiver<()>, Errno> {
        let inode = file.inode();
        let started = Instant::now();
        let is_low = |kernel: &Statx| {
            // A local truncation may be waiting for the caller's page. The kernel ignores all sizes during a
            // truncation, whose own reply then sets the right one.
            kernel.stx_size <= file.size()
                || started.elapsed() > STALL_TIMEOUT && self.truncations.is_running(inode)
        };
        self.kernel_inode(file, TIMEOUT).and_then(|kernel| self.correct(file, kernel, is_low)).map_err(
            |error| {
                tracing::error!(
                    %error,
                    inode,
                    "cannot tell the kernel that a file has shrunk, so its readers must open it again; keep \
                     the mount point accessible to the daemon, or mount with cache=off"
                );
                Errno::IO
            },
        )
    }

    pub(super) fn kernel_inode(&self, file: &File, timeout: Duration) -> io::Result<KernelInode> {
        self.probe.open(current_node_id(file.inode(), &self.files).0, timeout)
    }

    /// Refreshes the kernel's attributes until they are right. The result disconnects when the kernel has
    /// also dropped the pages beyond the new size.
    fn correct(
        self: &Arc<Self>,
        file: &Arc<File>,
        kernel: KernelInode,
        is_right: impl Fn(&Statx) -> bool,
    ) -> io::Result<Receiver<()>> {
        let kernel = Arc::new(kernel);
        let started = Instant::now();
        let mut attempted = started;
        let (_, mut finished) = bounded(0);
        while !is_right(&kernel.attributes()?) {
            if started.elapsed() > TIMEOUT {
                return Err(io::ErrorKind::TimedOut.into());
            }
            // The previous attempt may have succeeded for an older size, and be waiting for the caller's
            // page.
            if finished.try_recv().is_err_and(|error| error.is_disconnected())
                || attempted.elapsed() > PATIENCE / 4
            {
                let state = Arc::clone(self);
                let file = Arc::clone(file);
                let kernel = Arc::clone(&kernel);
                let running;
                (running, finished) = bounded(0);
                attempted = Instant::now();
                self.probe.spawn(move || {
                    state.refresh_kernel(&file, &kernel);
                    drop(running);
                });
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(finished)
    }

    fn refresh_kernel(&self, file: &File, kernel: &KernelInode) {
        let gate = self.cached_reads.gate(file.inode()).unwrap_or_default();
        let guard = self.page_cache.lock_size(file.inode());
        if !gate.try_begin_refresh() {
            return;
        }
        drop(guard);
        let size = || kernel.attributes().map(|found| found.stx_size).ok();
        let before = size();
        let answer = self.probe.refresh(kernel).map(|answer| answer.stx_size).ok();
        let Some(new_size) = answer else { return gate.end_refresh() };
        if before == answer || before == size() {
            return gate.end_refresh();
        }
        // The file may be growing again, so the kernel may have zeroed or cut off new data.
        self.page_cache.invalidate(file.inode(), new_size, 1);
        gate.end_refresh();
        self.extend_mappings(file);
    }
}
