//! Checks that a user may read a whole tree, and finds the paths for error messages.

use scifs_control::reports::checkpoint::CutError;

use crate::checkpoint::source::{ExportedBody, ExportedInode, Inode};
use crate::namespace::{Attr, Kind};

/// The user on whose behalf a cut is taken.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub uid: u32,
    pub groups: Vec<u32>,
}

impl Credentials {
    /// Fails with the path of a file or directory that the user cannot read. It names only what the user can
    /// list.
    pub(super) fn check(&self, tree: &[ExportedInode]) -> Result<(), CutError> {
        find_path(tree, |attr| !self.may_read(attr)).map_or(Ok(()), |path| Err(CutError::Denied(path)))
    }

    /// Returns whether the user may read a file, or list and search a directory.
    pub fn may_read(&self, attr: &Attr) -> bool {
        let needed = match attr.kind {
            Kind::File => 0o4,
            Kind::Directory => 0o5,
            _ => 0,
        };
        self.permissions(attr.uid, attr.gid, attr.mode) & needed == needed
    }

    /// Returns the three bits of a file's mode that apply to the user.
    pub fn permissions(&self, owner: u32, group: u32, mode: u32) -> u32 {
        let shift = match owner == self.uid {
            true => 6,
            false if self.groups.contains(&group) => 3,
            false => 0,
        };
        mode >> shift & 0o7
    }
}

pub(super) fn find(tree: &[ExportedInode], inode: Inode) -> Option<&ExportedInode> {
    tree.get(tree.binary_search_by_key(&inode, |node| node.attr.inode).ok()?)
}

/// Returns the path of a matching inode that is not below another one.
pub(super) fn find_path(tree: &[ExportedInode], matches: impl Fn(&Attr) -> bool) -> Option<String> {
    let mut path = Vec::new();
    let mut pending = vec![(0, &[][..], tree.first()?)];
    while let Some((depth, name, node)) = pending.pop() {
        path.truncate(depth);
        path.push(name);
        if matches(&node.attr) {
            // Other users choose these names, which must not control the terminal.
            return Some(format!("/{}", String::from_utf8_lossy(&path[1..].join(&b'/')).escape_debug()));
        }
        if let ExportedBody::Directory(entries) = &node.body {
            let children = entries.iter().filter_map(|(name, inode)| Some((&name[..], find(tree, *inode)?)));
            pending.extend(children.map(|(name, child)| (depth + 1, name, child)));
        }
    }
    None
}
