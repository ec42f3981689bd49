//! Reconstructs the changes that a node has missed, from its replicas before and afterwards.

use std::cmp::Reverse;

use super::attr::{Inode, Kind};
use super::change::{Change, ChangeKind};
use super::inode::InodeData;
use super::state::Namespace;
use super::xattrs::XATTR_INOTIFY;

impl Namespace {
    /// Returns whether any directory has `user.scifs.inotify`.
    pub fn has_inotify_attribute(&self) -> bool {
        self.inodes.iter().any(|(_, node)| node.xattrs.contains_key(XATTR_INOTIFY))
    }

    /// Reports changes that turn the selected directories of `old` into those of this namespace. A rename
    /// appears as a removal and a creation.
    pub fn changes_since(
        &self,
        old: &Self,
        is_selected: impl Fn(Inode) -> bool,
        mut report: impl FnMut(Change),
    ) {
        let selected = old.inodes.iter().filter(|(inode, node)| node.is_directory() && is_selected(*inode));
        let mut directories: Vec<_> = selected.map(|(inode, _)| inode).collect();
        // A directory must be emptied before it is removed.
        directories.sort_by_cached_key(|inode| {
            Reverse(old.paths().of_inode(*inode).pop().map(|path| path.ancestors.len()))
        });
        for parent in directories {
            for (name, inode) in old.entries_of(parent) {
                if self.inodes.lookup(parent, name) != Ok(inode)
                    && let Some(path) = old.paths().of_entry(parent, name)
                {
                    report(Change { kind: ChangeKind::Removed, path });
                }
            }
            for (name, inode) in self.entries_of(parent) {
                let before =
                    old.inodes.get(inode).ok().filter(|_| old.inodes.lookup(parent, name) == Ok(inode));
                for kind in self.changes_of(inode, before) {
                    if let Some(path) = self.paths().of_entry(parent, name) {
                        report(Change { kind, path });
                    }
                }
            }
        }
    }

    fn entries_of(&self, directory: Inode) -> impl Iterator<Item = (&[u8], Inode)> {
        let entries = self.inodes.directory(directory).into_iter().flat_map(|directory| directory.after(0));
        entries.map(|(_, name, inode)| (&name[..], inode))
    }

    /// Returns what has happened to an inode. `before` is absent if it had another name, or none.
    fn changes_of(&self, inode: Inode, before: Option<&InodeData>) -> Vec<ChangeKind> {
        let mut kinds = Vec::new();
        let Ok(node) = self.inodes.get(inode) else { return kinds };
        let access = |node: &InodeData| (node.mode, node.uid, node.gid);
        match before {
            None => kinds.push(ChangeKind::Created),
            Some(before) if access(before) != access(node) || before.xattrs != node.xattrs => {
                kinds.push(ChangeKind::AttributesSet);
            }
            Some(_) => {}
        }
        let contents = |node: &InodeData| (node.mtime, node.mtime_set_at, node.attr(inode).size);
        if node.kind() == Kind::File && before.map(contents) != Some(contents(node)) {
            kinds.push(ChangeKind::Modified);
            // The holder of a size delegation is probably still appending, and will report its close.
            if self.delegations.holder(inode).is_none() {
                kinds.push(ChangeKind::Closed);
            }
        }
        kinds
    }
}
