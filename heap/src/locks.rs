//! Finds and frees the locks that dead processes hold in the headers of typed objects.
//!
//! A runtime may use the last word of the header as a mutex. The caller says which types do.

use scifs_client::primitives::{Acquired, Limit, Mutex, Robustness};

use crate::gc::leader::Leader;
use crate::{Check, Error, HEADER_BYTES, Heap, Type};

const MUTEX_OFFSET: usize = HEADER_BYTES - size_of::<Mutex>();

/// An object whose data may be inconsistent, because the holder of its lock has died.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbandonedLock<'h> {
    pub address: usize,
    pub of: &'h Type,
}

impl Heap {
    /// Lists the reachable objects whose lock is abandoned, in the order of their addresses.
    pub fn abandoned_locks(&self, has_lock: impl Fn(&Type) -> bool) -> Result<Vec<AbandonedLock<'_>>, Error> {
        let _no_collections = Leader::new(self.region())?;
        self.find_abandoned(has_lock)
    }

    /// Frees the abandoned locks, and lists them. Other processes may be using the heap.
    pub fn free_abandoned_locks(
        &self,
        has_lock: impl Fn(&Type) -> bool,
    ) -> Result<Vec<AbandonedLock<'_>>, Error> {
        let region = self.region();
        let _no_collections = Leader::new(region)?;
        let host = region.platform.host();
        let me = region.platform.thread()?;
        let mut freed = Vec::new();
        for lock in self.find_abandoned(has_lock)? {
            let mutex = region.memory.mutex(lock.address + MUTEX_OFFSET);
            // Another process may have taken the lock since, so a plain store would not do.
            let acquired = match mutex.acquire(host, me, Limit::Try, Robustness::Robust) {
                Err(scifs_client::Error::Busy) => continue,
                result => result?,
            };
            mutex.release(host)?;
            if acquired == Acquired::OwnerDied {
                freed.push(lock);
            }
        }
        Ok(freed)
    }

    fn find_abandoned(&self, has_lock: impl Fn(&Type) -> bool) -> Result<Vec<AbandonedLock<'_>>, Error> {
        let region = self.region();
        let mut found = Vec::new();
        if !self.types()?.into_iter().any(&has_lock) {
            return Ok(found);
        }
        let mut check = Check::default();
        let reachable = self.check_graph(&mut check, |_, _| {})?;
        if !check.problems.is_empty() {
            return Err(Error::Corrupt { what: "a damaged object in the heap", address: self.address() });
        }
        for address in reachable {
            let (of, _) = self.type_of(address)?;
            let mutex = region.memory.mutex(address + MUTEX_OFFSET);
            if has_lock(of) && mutex.is_locked() {
                self.make_strict(address + MUTEX_OFFSET)?;
                if mutex.is_abandoned(region.platform.host())? {
                    found.push(AbandonedLock { address, of });
                }
            }
        }
        found.sort_by_key(|lock| lock.address);
        Ok(found)
    }
}
