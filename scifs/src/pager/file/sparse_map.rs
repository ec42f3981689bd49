//! A shared map for exceptional pages. It is usually empty, and lookups then take no lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use scios::sync::Mutex;

pub(super) struct SparseMap<K, V> {
    len: AtomicUsize,
    entries: Mutex<BTreeMap<K, V>>,
}

impl<K, V> Default for SparseMap<K, V> {
    fn default() -> Self {
        Self { len: AtomicUsize::new(0), entries: Mutex::default() }
    }
}

impl<K: Ord, V: Clone> SparseMap<K, V> {
    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn get(&self, key: &K) -> Option<V> {
        if self.is_empty() {
            return None;
        }
        self.entries.lock().get(key).cloned()
    }

    pub(super) fn insert(&self, key: K, value: V) {
        self.change(|entries| drop(entries.insert(key, value)));
    }

    pub(super) fn remove(&self, key: &K) {
        if !self.is_empty() {
            self.change(|entries| drop(entries.remove(key)));
        }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&BTreeMap<K, V>) -> T) -> T {
        read(&self.entries.lock())
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut BTreeMap<K, V>)) {
        let mut entries = self.entries.lock();
        change(&mut entries);
        self.len.store(entries.len(), Ordering::Release);
    }
}
