//! The inode table. It allocates inode numbers and tracks how much of the snapshot budget the inodes use.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::attr::{Attr, Inode, Time};
use super::directory::Directory;
use super::error::FsError;
use super::inode::{Body, File, InodeData, PIECE_WEIGHT, entry_weight, xattr_weight};
use super::layout::Layout;
use super::limits::{GENERATION_MAX, INODE_MAX, MAP_HEAP_BYTES, RECOVERY_GENERATION_GAP, RECOVERY_INODE_GAP};

/// Directory entries, xattrs and layouts count towards the budget. Change them with the methods of this
/// type, not through `get_mut`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Inodes {
    /// Boxed, because ascending inode numbers leave the B-tree nodes half empty.
    nodes: BTreeMap<Inode, Box<InodeData>>,
    /// The entries of all directories, by the inode to which they refer.
    links: BTreeSet<Link>,
    next_number: Inode,
    /// The sum of `InodeData::weight`.
    weight: usize,
    /// The sum of `InodeData::extra_heap_bytes`.
    extra_heap_bytes: usize,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    inode: Inode,
    pub(super) parent: Inode,
    pub(super) name: Arc<[u8]>,
}

impl Inodes {
    pub(super) fn new(next_number: Inode) -> Self {
        Self { nodes: BTreeMap::new(), links: BTreeSet::new(), next_number, weight: 0, extra_heap_bytes: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the number that the next new inode gets.
    pub(super) fn next_number(&self) -> Inode {
        self.next_number
    }

    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn extra_heap_bytes(&self) -> usize {
        self.extra_heap_bytes
    }

    /// Iterates over the inodes in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Inode, &InodeData)> {
        self.nodes.iter().map(|(inode, node)| (*inode, node.as_ref()))
    }

    pub(super) fn contains(&self, inode: Inode) -> bool {
        self.nodes.contains_key(&inode)
    }

    pub(super) fn get(&self, inode: Inode) -> Result<&InodeData, FsError> {
        self.nodes.get(&inode).map(Box::as_ref).ok_or(FsError::Stale)
    }

    pub(super) fn get_mut(&mut self, inode: Inode) -> Result<&mut InodeData, FsError> {
        self.nodes.get_mut(&inode).map(Box::as_mut).ok_or(FsError::Stale)
    }

    pub(super) fn attr(&self, inode: Inode) -> Result<Attr, FsError> {
        Ok(self.get(inode)?.attr(inode))
    }

    pub(super) fn file(&self, inode: Inode) -> Result<&File, FsError> {
        self.get(inode)?.file()
    }

    pub(super) fn file_mut(&mut self, inode: Inode) -> Result<&mut File, FsError> {
        self.get_mut(inode)?.file_mut()
    }

    /// Returns a directory, or `NotFound` if it has been removed.
    pub(super) fn directory(&self, inode: Inode) -> Result<&Directory, FsError> {
        let node = self.get(inode)?;
        let directory = node.directory()?;
        if node.links == 0 { Err(FsError::NotFound) } else { Ok(directory) }
    }

    /// Returns the inode that a directory entry refers to.
    pub(super) fn lookup(&self, parent: Inode, name: &[u8]) -> Result<Inode, FsError> {
        self.directory(parent)?.get(name).ok_or(FsError::NotFound)
    }

    /// Iterates over the directory entries that refer to an inode.
    pub(super) fn links_to(&self, inode: Inode) -> impl Iterator<Item = &Link> {
        let first = Link { inode, parent: 0, name: Arc::default() };
        self.links.range(first..).take_while(move |link| link.inode == inode)
    }

    fn link(&self, parent: Inode, name: &[u8]) -> Option<Link> {
        let (name, inode) = self.get(parent).ok()?.directory().ok()?.entry(name)?;
        Some(Link { inode, parent, name: Arc::clone(name) })
    }

    /// Adds an inode. Its number is never allocated again.
    pub(super) fn insert(&mut self, inode: Inode, node: InodeData) {
        self.next_number = self.next_number.max(inode + 1);
        self.weight += node.weight();
        self.extra_heap_bytes += node.extra_heap_bytes();
        if let Ok(directory) = node.directory() {
            let link = |(_, name, entry)| Link { inode: entry, parent: inode, name: Arc::clone(name) };
            self.links.extend(directory.after(0).map(link));
        }
        self.nodes.insert(inode, Box::new(node));
    }

    pub(super) fn remove(&mut self, inode: Inode) -> Option<InodeData> {
        let node = self.nodes.remove(&inode)?;
        self.weight -= node.weight();
        self.extra_heap_bytes -= node.extra_heap_bytes();
        Some(*node)
    }

    /// Skips the inode numbers and generations that commands lost in a forced recovery may have allocated.
    /// Survivors can hold pages under them, which must not appear in other files.
    pub(super) fn skip_identifiers(&mut self) {
        self.next_number = INODE_MAX.min(self.next_number + RECOVERY_INODE_GAP);
        for node in self.nodes.values_mut() {
            if let Body::File(file) = &mut node.body {
                file.generation = GENERATION_MAX.min(file.generation + RECOVERY_GENERATION_GAP);
            }
        }
    }

    pub(super) fn change_links(&mut self, inode: Inode, by: i32) {
        if let Some(node) = self.nodes.get_mut(&inode) {
            node.links = node.links.saturating_add_signed(by);
        }
    }

    /// Adds a directory entry. `name` must not exist.
    pub(super) fn add_entry(&mut self, parent: Inode, name: &[u8], inode: Inode, now: Time) {
        self.weight += entry_weight(name);
        self.edit_directory(parent, name, name, now, |directory| directory.add(name, inode));
    }

    /// Removes a directory entry. `name` must exist.
    pub(super) fn remove_entry(&mut self, parent: Inode, name: &[u8], now: Time) {
        self.weight -= entry_weight(name);
        self.edit_directory(parent, name, name, now, |directory| directory.remove(name));
    }

    /// Renames an entry within its directory. `from` must exist, and `to` must not.
    pub(super) fn rename_entry(&mut self, parent: Inode, from: &[u8], to: &[u8], now: Time) {
        self.weight = self.weight + entry_weight(to) - entry_weight(from);
        self.edit_directory(parent, from, to, now, |directory| directory.rename(from, to));
    }

    /// Points an existing entry at another inode.
    pub(super) fn retarget_entry(&mut self, parent: Inode, name: &[u8], inode: Inode, now: Time) {
        self.edit_directory(parent, name, name, now, |directory| directory.retarget(name, inode));
    }

    /// Modifies one entry of a directory, which has the given names before and afterwards if it exists then.
    /// Updates the directory's timestamps.
    fn edit_directory(
        &mut self,
        inode: Inode,
        before: &[u8],
        after: &[u8],
        now: Time,
        edit: impl FnOnce(&mut Directory),
    ) {
        if let Some(link) = self.link(inode, before) {
            self.links.remove(&link);
        }
        if let Some(node) = self.nodes.get_mut(&inode) {
            if let Body::Directory(directory) = &mut node.body {
                edit(directory);
            }
            node.mark_modified(now);
        }
        self.links.extend(self.link(inode, after));
    }

    pub(super) fn set_xattr(&mut self, inode: Inode, name: &[u8], value: &[u8]) -> Result<(), FsError> {
        let node = self.nodes.get_mut(&inode).ok_or(FsError::Stale)?;
        if node.xattrs.is_empty() {
            self.extra_heap_bytes += MAP_HEAP_BYTES;
        }
        self.weight += xattr_weight(name, value);
        if let Some(old) = node.xattrs.insert(name.to_vec(), value.to_vec()) {
            self.weight -= xattr_weight(name, &old);
        }
        Ok(())
    }

    pub(super) fn remove_xattr(&mut self, inode: Inode, name: &[u8]) -> Result<(), FsError> {
        let node = self.nodes.get_mut(&inode).ok_or(FsError::Stale)?;
        let value = node.xattrs.remove(name).ok_or(FsError::NoXattr)?;
        if node.xattrs.is_empty() {
            // An emptied B-tree keeps its root node.
            node.xattrs.clear();
            self.extra_heap_bytes -= MAP_HEAP_BYTES;
        }
        self.weight -= xattr_weight(name, &value);
        Ok(())
    }

    /// Replaces a file's layout with one whose newest generation is `generation`.
    pub(super) fn set_layout(
        &mut self,
        inode: Inode,
        layout: Layout,
        generation: u32,
    ) -> Result<(), FsError> {
        let file = self.nodes.get_mut(&inode).ok_or(FsError::Stale)?.file_mut()?;
        self.weight += layout.piece_count() * PIECE_WEIGHT;
        self.weight -= file.layout.piece_count() * PIECE_WEIGHT;
        self.extra_heap_bytes += layout.extra_heap_bytes();
        self.extra_heap_bytes -= file.layout.extra_heap_bytes();
        file.layout = layout;
        file.generation = generation;
        Ok(())
    }
}

/// Shortcuts to states that would take too many commands to reach.
#[cfg(test)]
impl Inodes {
    pub(super) fn set_weight(&mut self, weight: usize) {
        self.weight = weight;
    }

    pub(super) fn set_next_number(&mut self, inode: Inode) {
        self.next_number = inode;
    }
}
