//! Keeps the permissions in the kernel's inode right while a file is in use.
//!
//! The kernel ignores most replies about a file that keeps changing, and would then go on using the old
//! permissions. New ones are therefore forced on it first.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, bounded};
use rustix::fs::Statx;
use rustix::io::Errno;

use super::MountState;
use crate::fuse::convert::current_node_id;
use crate::fuse::workarounds::KernelInode;
use crate::namespace::{Attr, Permissions};
use crate::pager::{File, KernelCache};

const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// How long to wait for something that may itself be waiting for the caller.
pub(super) const PATIENCE: Duration = Duration::from_millis(50);

/// A correction that takes longer fails.
const TIMEOUT: Duration = Duration::from_secs(5);

impl MountState {
    /// Returns whether [`Self::prepare_kernel_for`] must precede a reply to a LOOKUP or a GETATTR.
    pub(crate) fn must_prepare_kernel_for(&self, attr: &Attr) -> bool {
        let Some(file) = self.files.get(attr.inode) else { return false };
        if !self.open_files.is_open(attr.inode) {
            file.kernel().set_needs_access_checks(false);
            file.kernel().set_permissions(attr.permissions());
        }
        file.kernel().offer_permissions(attr.permissions());
        !file.kernel().has_permissions(attr.permissions())
    }

    /// Makes it harmless whether the kernel applies a reply with these attributes or ignores it. Blocks.
    pub(crate) fn prepare_kernel_for(self: &Arc<Self>, attr: &Attr) -> Result<(), Errno> {
        let services = self.incarnations.current()?;
        let (file, _) = services.metadata.refresh(attr.inode)?;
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
        let size = || kernel.attributes().map(|found| found.stx_size).ok();
        let before = size();
        let answer = self.probe.refresh(kernel).map(|answer| answer.stx_size).ok();
        let Some(new_size) = answer else { return };
        if before == answer || before == size() {
            return;
        }
        // The file may be growing again, so the kernel may have zeroed or cut off new data.
        self.page_cache.invalidate(file.inode(), new_size, 1);
        self.extend_mappings(file);
    }
}
