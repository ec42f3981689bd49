//! Keeps the data of waiting writes in a temporary file, whose pages the kernel can reclaim.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;

use nix::libc::{O_EXCL, O_TMPFILE};
use parking_lot::Mutex;

use crate::fuse::limits::TRANSFER_BYTES_MAX;

/// In order of preference: the later ones are more likely to be in memory themselves.
pub(super) const DIRECTORIES: [&str; 3] = ["/var/tmp", "/tmp", "/dev/shm"];

/// A sparse file with one slot of the largest transfer's size for each write.
pub(super) struct Backlog {
    file: File,
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    count: usize,
    free: Vec<usize>,
}

/// Data in the backlog. Dropping it frees its slot.
pub(super) struct Stored {
    backlog: Arc<Backlog>,
    slot: usize,
    bytes: usize,
}

impl Backlog {
    /// Creates a file that can never get a name. SciFS lacks O_TMPFILE, so it is never on a mount of SciFS.
    pub(super) fn create() -> Option<Arc<Self>> {
        let mut options = File::options();
        options.read(true).write(true).mode(0o600).custom_flags(O_TMPFILE | O_EXCL);
        let file = DIRECTORIES.iter().find_map(|directory| options.open(directory).ok())?;
        Some(Arc::new(Self { file, slots: Mutex::default() }))
    }

    pub(super) fn store(self: &Arc<Self>, data: &[u8]) -> io::Result<Stored> {
        if data.len() > TRANSFER_BYTES_MAX as usize {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let stored = Stored { backlog: Arc::clone(self), slot: self.allocate(), bytes: data.len() };
        self.file.write_all_at(data, stored.offset())?;
        Ok(stored)
    }

    fn allocate(&self) -> usize {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.free.pop() {
            return slot;
        }
        slots.count += 1;
        slots.count - 1
    }

    fn free(&self, slot: usize) {
        let mut slots = self.slots.lock();
        slots.free.push(slot);
        if slots.free.len() == slots.count {
            *slots = Slots::default();
            // This discards the dirty pages, so the data of a short burst never reaches the disk.
            if let Err(error) = self.file.set_len(0) {
                tracing::warn!(%error, "failed to empty the temporary file of waiting writes");
            }
        }
    }
}

impl Stored {
    pub(super) fn load(self) -> io::Result<Vec<u8>> {
        let mut data = vec![0; self.bytes];
        self.backlog.file.read_exact_at(&mut data, self.offset())?;
        Ok(data)
    }

    fn offset(&self) -> u64 {
        self.slot as u64 * u64::from(TRANSFER_BYTES_MAX)
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        self.backlog.free(self.slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_keep_their_data_and_the_file_is_emptied_with_the_last() {
        let backlog = Backlog::create().unwrap();
        let largest = vec![1; TRANSFER_BYTES_MAX as usize];
        let first = backlog.store(b"first").unwrap();
        let second = backlog.store(b"second").unwrap();
        assert_eq!(first.load().unwrap(), b"first");
        let reused = backlog.store(&largest).unwrap();
        assert_eq!(reused.slot, 0);
        assert!(backlog.store(&vec![2; largest.len() + 1]).is_err());
        assert_eq!(second.load().unwrap(), b"second");
        assert!(reused.load().unwrap() == largest);
        assert_eq!(backlog.file.metadata().unwrap().len(), 0);
    }
}
