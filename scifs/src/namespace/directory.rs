//! The entries of one directory, indexed by name and listed in insertion order.
//!
//! `readdir` cookies increase monotonically, so a listing can resume despite concurrent changes and returns
//! every surviving entry exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::attr::Inode;
use super::limits::NAME_BYTES_MAX;

/// Cookies of "." and "..".
pub(super) const COOKIE_SELF: u64 = 1;
pub(super) const COOKIE_PARENT: u64 = 2;
pub(super) const COOKIE_FIRST: u64 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directory {
    pub(super) parent: Inode,
    entries: BTreeMap<Arc<[u8]>, Slot>,
    order: BTreeMap<u64, Arc<[u8]>>,
    next_cookie: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot {
    inode: Inode,
    cookie: u64,
}

impl Directory {
    pub(super) fn new(parent: Inode) -> Self {
        Self { parent, entries: BTreeMap::new(), order: BTreeMap::new(), next_cookie: COOKIE_FIRST }
    }

    /// Adds an entry from a snapshot. Returns false for a duplicate name, or a duplicate or unissued cookie.
    fn restore_entry(&mut self, cookie: u64, name: &[u8], inode: Inode) -> bool {
        let name: Arc<[u8]> = Arc::from(name);
        (COOKIE_FIRST..self.next_cookie).contains(&cookie)
            && self.order.insert(cookie, Arc::clone(&name)).is_none()
            && self.entries.insert(name, Slot { inode, cookie }).is_none()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<Inode> {
        self.entries.get(name).map(|slot| slot.inode)
    }

    /// Works like `get`, and also returns the stored name.
    pub(super) fn entry(&self, name: &[u8]) -> Option<(&Arc<[u8]>, Inode)> {
        self.entries.get_key_value(name).map(|(name, slot)| (name, slot.inode))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.keys().map(|name| &name[..])
    }

    /// Adds an entry. `name` must not exist.
    pub(super) fn add(&mut self, name: &[u8], inode: Inode) {
        let name: Arc<[u8]> = Arc::from(name);
        self.order.insert(self.next_cookie, Arc::clone(&name));
        self.entries.insert(name, Slot { inode, cookie: self.next_cookie });
        self.next_cookie += 1;
    }

    /// Points an existing entry at another inode.
    pub(super) fn retarget(&mut self, name: &[u8], inode: Inode) {
        if let Some(slot) = self.entries.get_mut(name) {
            slot.inode = inode;
        }
    }

    /// Renames an entry and keeps its cookie. `to` must not exist.
    pub(super) fn rename(&mut self, from: &[u8], to: &[u8]) {
        if let Some(slot) = self.entries.remove(from) {
            let name: Arc<[u8]> = Arc::from(to);
            self.order.insert(slot.cookie, Arc::clone(&name));
            self.entries.insert(name, slot);
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) {
        if let Some(slot) = self.entries.remove(name) {
            self.order.remove(&slot.cookie);
        }
    }

    /// Iterates over the (cookie, name, inode) of the entries after `cookie`.
    pub(super) fn after(&self, cookie: u64) -> impl Iterator<Item = (u64, &Arc<[u8]>, Inode)> {
        let first = cookie.saturating_add(1);
        self.order.range(first..).filter_map(|(cookie, name)| {
            let slot = self.entries.get(name)?;
            Some((*cookie, name, slot.inode))
        })
    }
}

/// The snapshot form of a directory.
#[derive(Serialize, Deserialize)]
struct DirectoryRecord<'a> {
    parent: Inode,
    next_cookie: u64,
    /// Cookie, name and inode of each entry.
    #[serde(borrow)]
    entries: Vec<(u64, &'a [u8], Inode)>,
}

impl Serialize for Directory {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let entries = self.after(0).map(|(cookie, name, inode)| (cookie, &name[..], inode)).collect();
        DirectoryRecord { parent: self.parent, next_cookie: self.next_cookie, entries }.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Directory {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let DirectoryRecord { parent, next_cookie, entries } = DirectoryRecord::deserialize(from)?;
        let mut directory = Self { next_cookie: next_cookie.max(COOKIE_FIRST), ..Self::new(parent) };
        for (cookie, name, inode) in entries {
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !directory.restore_entry(cookie, name, inode) {
                return Err(de::Error::custom("invalid directory entry"));
            }
        }
        Ok(directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(directory: &Directory, after: u64) -> Vec<(u64, Inode)> {
        directory.after(after).map(|(cookie, _, inode)| (cookie, inode)).collect()
    }

    #[test]
    fn cookie_survives_insertion_and_removal() {
        let mut directory = Directory::new(1);
        for (name, inode) in [(b"b", 10), (b"a", 11), (b"c", 12)] {
            directory.add(name, inode);
        }
        assert_eq!(listed(&directory, 0), [(3, 10), (4, 11), (5, 12)]);
        directory.remove(b"a");
        directory.add(b"a", 13);
        assert_eq!(listed(&directory, 4), [(5, 12), (6, 13)], "the cookie must outlive its entry");
    }

    #[test]
    fn renamed_entry_is_not_listed_again() {
        let mut directory = Directory::new(1);
        directory.add(b"a", 10);
        directory.add(b"b", 11);
        directory.rename(b"a", b"c");
        assert_eq!(listed(&directory, 3), [(4, 11)]);
        directory.rename(b"b", b"a");
        assert_eq!(listed(&directory, 0), [(3, 10), (4, 11)]);
        assert_eq!(
            (directory.get(b"a"), directory.get(b"b"), directory.get(b"c")),
            (Some(11), None, Some(10))
        );
    }

    #[test]
    fn a_directory_can_be_emptied_while_it_is_read() {
        let mut directory = Directory::new(1);
        for at in 0..100u64 {
            directory.add(&at.to_le_bytes(), at);
        }
        let mut cookie = 0;
        let mut seen = Vec::new();
        loop {
            let next = directory.after(cookie).next().map(|(at, name, inode)| (at, Arc::clone(name), inode));
            let Some((next, name, inode)) = next else { break };
            seen.push(inode);
            directory.remove(&name);
            cookie = next;
        }
        assert_eq!(seen, (0..100).collect::<Vec<_>>());
        assert!(directory.is_empty());
    }

    #[test]
    fn retargeted_entry_keeps_its_cookie() {
        let mut directory = Directory::new(1);
        directory.add(b"x", 7);
        directory.retarget(b"x", 8);
        assert_eq!(listed(&directory, 2), [(3, 8)]);
        assert_eq!(directory.get(b"x"), Some(8));
    }
}
