//! Maps large memfds on demand, in fixed-size windows.
//!
//! A few fully mapped segments would exhaust the address space, and a node may have 100,000. A window is
//! therefore mapped on first access, and CLOCK replacement bounds the total across all segments.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use super::file::MemoryFile;
use super::{MemoryError, Region};
use crate::sync::{Mutex, RwLock};

/// The windows of one file.
#[derive(Debug)]
pub(super) struct Windows {
    file: Arc<MemoryFile>,
    window_bytes: u64,
    clock: Arc<Clock>,
    /// Sorted by window number. Most files have a single window.
    mapped: RwLock<Vec<Window>>,
}

#[derive(Debug)]
struct Window {
    number: u64,
    region: Arc<Region>,
    /// The CLOCK reference bit.
    referenced: AtomicBool,
}

/// The replacement queue for the windows of all segments.
#[derive(Debug)]
pub(super) struct Clock {
    max: usize,
    hand: Mutex<VecDeque<(Weak<Windows>, u64)>>,
}

impl Windows {
    pub(super) fn new(file: Arc<MemoryFile>, window_bytes: u64, clock: &Arc<Clock>) -> Arc<Self> {
        Arc::new(Self { file, window_bytes, clock: Arc::clone(clock), mapped: RwLock::default() })
    }

    /// Returns the window containing `offset`, mapping it if necessary, and the offset within it.
    pub(super) fn at(self: &Arc<Self>, offset: u64) -> Result<(Arc<Region>, u64), MemoryError> {
        let number = offset / self.window_bytes;
        let within = offset % self.window_bytes;
        if let Some(region) = self.find(number) {
            return Ok((region, within));
        }
        let region = {
            let mut mapped = self.mapped.write();
            let at = match mapped.binary_search_by_key(&number, |w| w.number) {
                // Another thread mapped it first.
                Ok(at) => return Ok((Arc::clone(&mapped[at].region), within)),
                Err(at) => at,
            };
            let region = Region::window(&self.file, number * self.window_bytes, self.window_bytes)?;
            mapped.insert(
                at,
                Window { number, region: Arc::clone(&region), referenced: AtomicBool::new(false) },
            );
            region
        };
        self.clock.opened(self, number);
        Ok((region, within))
    }

    fn find(&self, number: u64) -> Option<Arc<Region>> {
        let mapped = self.mapped.read();
        let at = mapped.binary_search_by_key(&number, |w| w.number).ok()?;
        let window = mapped.get(at)?;
        // Skip redundant stores so that the cache line stays shared.
        if !window.referenced.load(Ordering::Relaxed) {
            window.referenced.store(true, Ordering::Relaxed);
        }
        Some(Arc::clone(&window.region))
    }

    /// Removes the window if its reference bit is clear, and otherwise clears the bit. Existing slices keep a
    /// removed window mapped.
    fn close_if_idle(&self, number: u64) -> Option<Arc<Region>> {
        let mut mapped = self.mapped.write();
        let at = mapped.binary_search_by_key(&number, |w| w.number).ok()?;
        let idle = mapped.get(at).is_some_and(|window| !window.referenced.swap(false, Ordering::Relaxed));
        idle.then(|| mapped.remove(at).region)
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        self.mapped.read().len()
    }
}

impl Clock {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, hand: Mutex::default() })
    }

    /// Adds a new window and evicts others if over the limit. The caller must not hold the lock of `windows`.
    fn opened(&self, windows: &Arc<Windows>, number: u64) {
        let mut closed = Vec::new();
        let mut hand = self.hand.lock();
        hand.push_back((Arc::downgrade(windows), number));
        // Two passes suffice, because the first clears all reference bits.
        let mut steps_left = 2 * hand.len();
        while hand.len() > self.max && steps_left > 0 {
            steps_left -= 1;
            let Some((windows, number)) = hand.pop_front() else { break };
            // Discard entries of dropped segments.
            let Some(owner) = windows.upgrade() else { continue };
            match owner.close_if_idle(number) {
                Some(region) => closed.push((region, owner)),
                None => hand.push_back((windows, number)),
            }
        }
        // Unmapping is slow, as is closing a memfd, so do both outside the lock.
        drop(hand);
        drop(closed);
    }
}
