//! The stores of a transaction that has not committed yet.

use rustc_hash::{FxBuildHasher, FxHashMap};

use super::log::{Store, filter_bit};
use super::reset;

/// Up to this many stores are searched linearly.
const SCANNED_MAX: usize = 16;

/// The state of a [`WriteSet`] to which an aborted nested transaction returns.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    stores: usize,
    overwritten: usize,
    outer_protected: usize,
}

#[derive(Debug)]
pub(super) struct WriteSet {
    /// At most one for each word.
    stores: Vec<Store>,
    /// Spares most loads the search.
    filter: u64,
    /// The indexes of the stores after the first [`SCANNED_MAX`], by address.
    indexes: FxHashMap<usize, usize>,
    /// The stores below this index belong to enclosing transactions.
    protected: usize,
    /// The indexes and the earlier values of the protected stores that have been changed.
    overwritten: Vec<(usize, Store)>,
}

impl WriteSet {
    pub(super) const fn new() -> Self {
        Self {
            stores: Vec::new(),
            filter: 0,
            indexes: FxHashMap::with_hasher(FxBuildHasher),
            protected: 0,
            overwritten: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn stores(&self) -> &[Store] {
        &self.stores
    }

    #[inline]
    fn index_of(&self, address: usize) -> Option<usize> {
        if self.filter & filter_bit(address) == 0 {
            return None;
        }
        let scanned = self.stores.iter().take(SCANNED_MAX).position(|store| store.address == address);
        scanned.or_else(|| self.indexes.get(&address).copied())
    }

    #[inline]
    pub(super) fn get(&self, address: usize) -> Option<Store> {
        self.index_of(address).map(|index| self.stores[index])
    }

    #[inline]
    pub(super) fn insert(&mut self, store: Store) {
        let Some(index) = self.index_of(store.address) else {
            if self.stores.len() >= SCANNED_MAX {
                self.indexes.insert(store.address, self.stores.len());
            }
            self.filter |= filter_bit(store.address);
            self.stores.push(store);
            return;
        };
        let old = self.stores[index];
        if index < self.protected {
            self.overwritten.push((index, old));
        }
        self.stores[index] = Store { value: store.applied_to(old.value), mask: old.mask | store.mask, ..old };
    }

    /// Starts a nested transaction, which must end with [`Self::keep`] or [`Self::undo`].
    pub(super) fn mark(&mut self) -> Mark {
        let stores = self.stores.len();
        let outer_protected = std::mem::replace(&mut self.protected, stores);
        Mark { stores, overwritten: self.overwritten.len(), outer_protected }
    }

    pub(super) fn keep(&mut self, mark: Mark) {
        self.protected = mark.outer_protected;
        if self.protected == 0 {
            self.overwritten.clear();
        }
    }

    pub(super) fn undo(&mut self, mark: Mark) {
        for (index, old) in self.overwritten.drain(mark.overwritten..).rev() {
            self.stores[index] = old;
        }
        for store in self.stores.drain(mark.stores..) {
            self.indexes.remove(&store.address);
        }
        self.protected = mark.outer_protected;
    }

    #[inline]
    pub(super) fn clear(&mut self) {
        if self.indexes.capacity() > 0 {
            self.indexes = FxHashMap::default();
        }
        reset(&mut self.stores);
        reset(&mut self.overwritten);
        self.filter = 0;
        self.protected = 0;
    }
}
