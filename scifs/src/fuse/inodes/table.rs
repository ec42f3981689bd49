//! The inodes that the kernel has, by node ID. It counts the replies that name one, and returns them with
//! FORGET.

use std::time::Duration;

use fuser::INodeNo;
use parking_lot::{Condvar, Mutex};
use rustc_hash::FxHashMap;
use scios::memory::MetadataCharge;

use super::belief::Belief;
use super::bounds::Values;
use super::request::Request;
use crate::namespace::Inode;
use crate::pager::FileTable;

/// Inodes are hashed onto this many locks, none of which is held while another thread is awaited.
const STRIPES: usize = 64;

/// The memory of a record, with its share of the hash table.
const RECORD_BYTES: usize = size_of::<Record>() + 64;

/// A stripe is charged for whole batches of records, so that free memory does not change with each lookup.
const CHARGED_BATCH: usize = 64;

pub(crate) struct Record {
    pub(crate) belief: Belief,
    /// Exists until a request names the inode, which proves that the kernel has created it.
    pub(crate) creation: Option<Creation>,
    /// A request has named the inode.
    pub(crate) is_used: bool,
    /// The kernel may have admitted a caller by outdated permissions, because they could not be corrected.
    pub(crate) needs_access_checks: bool,
    /// Counts the calls that could not reach the inode through the mount point. It wraps around.
    pub(crate) failures: u32,
    /// Why the last of those calls has failed.
    pub(crate) last_error: Option<std::io::ErrorKind>,
    lookups: u64,
}

/// A request that creates a regular file. The kernel applies its reply under the lock of the directory.
#[derive(Clone, Copy)]
pub(crate) struct Creation {
    pub(crate) request: Request,
    pub(crate) parent: Inode,
}

impl Record {
    pub(crate) fn forget(&mut self, lookups: u64) {
        self.lookups = self.lookups.saturating_sub(lookups);
        self.belief.on_forget();
    }
}

pub(crate) struct InodeTable([Stripe; STRIPES]);

struct Stripe {
    records: Mutex<Records>,
    changed: Condvar,
}

struct Records {
    by_node: FxHashMap<u64, Box<Record>>,
    version: u64,
    /// A client's memory is for pages alone.
    charge: Option<MetadataCharge>,
}

impl Records {
    fn update_charge(&mut self) {
        if self.by_node.len() < self.by_node.capacity() / 8 {
            self.by_node.shrink_to_fit();
        }
        if let Some(charge) = &self.charge {
            charge.set(self.by_node.len() / CHARGED_BATCH * CHARGED_BATCH * RECORD_BYTES);
        }
    }
}

impl InodeTable {
    pub(crate) fn new(files: &FileTable) -> Self {
        Self(std::array::from_fn(|_| {
            let charge = (!files.is_client()).then(|| files.memory().charge_metadata(0));
            let records = Mutex::new(Records { by_node: FxHashMap::default(), version: 0, charge });
            Stripe { records, changed: Condvar::new() }
        }))
    }

    /// Counts a reply that names an inode, and passes on its record.
    pub(crate) fn add_lookup<T>(
        &self,
        node: INodeNo,
        values: Values,
        then: impl FnOnce(&mut Record) -> T,
    ) -> T {
        let mut records = self.stripe(node).records.lock();
        let record = records.by_node.entry(node.0).or_insert_with(|| {
            Box::new(Record {
                belief: Belief::new(values),
                creation: None,
                is_used: false,
                needs_access_checks: false,
                failures: 0,
                last_error: None,
                lookups: 0,
            })
        });
        record.lookups += 1;
        let result = then(record);
        records.update_charge();
        result
    }

    /// Passes on the record of an inode, if the kernel has it. This wakes nobody.
    pub(crate) fn with<T>(&self, node: INodeNo, action: impl FnOnce(&mut Record) -> T) -> Option<T> {
        Some(action(self.stripe(node).records.lock().by_node.get_mut(&node.0)?))
    }

    /// Works like [`Self::with`] for an input that somebody may be waiting for.
    pub(crate) fn update<T>(&self, node: INodeNo, update: impl FnOnce(&mut Record) -> T) -> Option<T> {
        let stripe = self.stripe(node);
        let mut records = stripe.records.lock();
        let record = records.by_node.get_mut(&node.0)?;
        let result = update(record);
        if record.lookups == 0 && record.belief.is_idle() {
            records.by_node.remove(&node.0);
            records.update_charge();
        }
        records.version += 1;
        stripe.changed.notify_all();
        Some(result)
    }

    /// Gives the state machine an input from a request that names the inode.
    pub(crate) fn on_use<T>(&self, node: INodeNo, input: impl FnOnce(&mut Belief) -> T) -> Option<T> {
        self.update(node, |record| {
            record.is_used = true;
            if let Some(creation) = record.creation.take() {
                record.belief.on_applied(creation.request);
            }
            input(&mut record.belief)
        })
    }

    /// Returns a number that changes with each [`Self::update`] of the inode.
    pub(crate) fn version(&self, node: INodeNo) -> u64 {
        self.stripe(node).records.lock().version
    }

    pub(crate) fn wait_for_update(&self, node: INodeNo, version: u64, timeout: Duration) {
        let stripe = self.stripe(node);
        stripe.changed.wait_while_for(
            &mut stripe.records.lock(),
            |records| records.version == version,
            timeout,
        );
    }

    /// Forgets all inodes, because the mount is gone.
    pub(crate) fn clear(&self) {
        for stripe in &self.0 {
            let mut records = stripe.records.lock();
            records.by_node.clear();
            records.update_charge();
        }
    }

    fn stripe(&self, node: INodeNo) -> &Stripe {
        &self.0[node.0 as usize % STRIPES]
    }
}
