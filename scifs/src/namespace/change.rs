//! Describes the effect of commands as watchers see it: by path, with the permissions at that time.
//!
//! Every replica derives the same changes in the same order. A *revision* counts them.

use std::sync::Arc;

use super::attr::{Inode, Kind, ROOT};
use super::command::{Command, RenameMode};
use super::inodes::Inodes;
use super::limits::{NAMES_REPORTED_MAX, PATH_COMPONENTS_MAX};

/// One name of a path, and the inode to which it referred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Component {
    /// Empty for the root.
    pub name: Arc<[u8]>,
    pub inode: Inode,
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub links: u32,
}

/// A path at one point of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InodePath {
    /// The directories from the root on, or the last `PATH_COMPONENTS_MAX` of them.
    pub ancestors: Box<[Component]>,
    pub last: Component,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub kind: ChangeKind,
    /// The path before the change, or the new one of a creation.
    pub path: InodePath,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Created,
    Removed,
    Renamed {
        to: Box<InodePath>,
        replaced: Option<Box<Component>>,
    },
    Exchanged {
        other: Box<InodePath>,
    },
    AttributesSet,
    Truncated,
    /// A node has published that it has written to the file, which it may still have open.
    Modified,
    /// A descriptor or mapping through which the file was written has been closed.
    Closed,
}

impl InodePath {
    /// Returns whether the path begins at the root.
    pub fn is_complete(&self) -> bool {
        self.ancestors.first().unwrap_or(&self.last).inode == ROOT
    }

    /// Returns the directory that contains the last component.
    pub fn parent(&self) -> Option<&Component> {
        self.ancestors.last()
    }

    pub fn components(&self) -> impl DoubleEndedIterator<Item = &Component> {
        self.ancestors.iter().chain([&self.last])
    }
}

impl Change {
    /// Estimates the memory of a change. The names of directories count too, because it may keep them alive.
    pub fn heap_bytes(&self) -> usize {
        let components = self.paths().flat_map(|path| path.components());
        size_of::<Self>()
            + components.map(|component| size_of::<Component>() + component.name.len()).sum::<usize>()
    }

    /// Returns whether the change has a revision. A stream of appends would displace all others from the
    /// history.
    pub fn has_revision(&self) -> bool {
        self.kind != ChangeKind::Modified
    }

    /// Returns whether the change adds a name to a directory or removes one.
    pub fn affects_directory(&self) -> bool {
        use ChangeKind::{Created, Exchanged, Removed, Renamed};
        matches!(self.kind, Created | Removed | Renamed { .. } | Exchanged { .. })
    }

    /// Returns the file that a rename has replaced.
    pub fn replaced(&self) -> Option<&Component> {
        match &self.kind {
            ChangeKind::Renamed { replaced, .. } => replaced.as_deref(),
            _ => None,
        }
    }

    /// Iterates over the path, and the second one of a rename.
    pub fn paths(&self) -> impl Iterator<Item = &InodePath> {
        let second = match &self.kind {
            ChangeKind::Renamed { to: path, .. } | ChangeKind::Exchanged { other: path } => Some(&**path),
            _ => None,
        };
        [&self.path].into_iter().chain(second)
    }
}

/// Finds the paths of inodes and of directory entries.
#[derive(Clone, Copy, Debug)]
pub struct Paths<'a>(pub(super) &'a Inodes);

impl Paths<'_> {
    /// Returns the paths of an inode. An orphan has none.
    pub fn of_inode(self, inode: Inode) -> Vec<InodePath> {
        if inode == ROOT {
            let root = self.component(Arc::default(), ROOT);
            return Vec::from_iter(root.map(|last| InodePath { ancestors: Box::default(), last }));
        }
        let links = self.0.links_to(inode).take(NAMES_REPORTED_MAX);
        links.filter_map(|link| self.path(link.parent, Arc::clone(&link.name), inode)).collect()
    }

    /// Returns one name of an inode, and the directory that has it. The root and orphans have none.
    pub fn first_entry(self, inode: Inode) -> Option<(Inode, Component)> {
        let link = self.0.links_to(inode).next()?;
        Some((link.parent, self.component(Arc::clone(&link.name), inode)?))
    }

    pub fn inode_at(self, parent: Inode, name: &[u8]) -> Option<Inode> {
        self.0.lookup(parent, name).ok()
    }

    pub(super) fn of_entry(self, parent: Inode, name: &[u8]) -> Option<InodePath> {
        self.path(parent, name.into(), self.0.lookup(parent, name).ok()?)
    }

    /// Returns the path that `inode` has if `parent` contains it as `name`.
    fn path(self, parent: Inode, name: Arc<[u8]>, inode: Inode) -> Option<InodePath> {
        let mut ancestors = Vec::new();
        let mut directory = parent;
        while ancestors.len() < PATH_COMPONENTS_MAX {
            if directory == ROOT {
                ancestors.push(self.component(Arc::default(), ROOT)?);
                break;
            }
            let link = self.0.links_to(directory).next()?;
            ancestors.push(self.component(Arc::clone(&link.name), directory)?);
            directory = link.parent;
        }
        ancestors.reverse();
        Some(InodePath { ancestors: ancestors.into(), last: self.component(name, inode)? })
    }

    fn component(self, name: Arc<[u8]>, inode: Inode) -> Option<Component> {
        let node = self.0.get(inode).ok()?;
        Some(Component {
            name,
            inode,
            kind: node.kind(),
            mode: node.mode,
            uid: node.uid,
            gid: node.gid,
            links: node.links,
        })
    }

    /// Returns what a command that has not run yet changes if it succeeds, apart from a creation.
    pub(super) fn changes_before(self, command: &Command) -> Vec<Change> {
        match *command {
            Command::Unlink { parent, ref name, .. } | Command::RmDir { parent, ref name, .. } => {
                self.change_entry(parent, name, ChangeKind::Removed)
            }
            Command::Rename { parent, ref name, new_parent, ref new_name, mode, .. } => {
                let path = self.of_entry(parent, name);
                Vec::from_iter(path.and_then(|path| self.rename(path, new_parent, new_name, mode)))
            }
            Command::SetAttr { inode, changes, .. } if changes.size.is_some() => {
                self.change_inode(inode, ChangeKind::Truncated)
            }
            Command::SetAttr { inode, .. }
            | Command::SetXattr { inode, .. }
            | Command::RemoveXattr { inode, .. } => self.change_inode(inode, ChangeKind::AttributesSet),
            Command::Grow { inode, .. } | Command::Punch { inode, pages: 1.., .. } => {
                self.change_inode(inode, ChangeKind::Modified)
            }
            Command::ReportWrites { ref files, .. } => {
                let mut changes = Vec::new();
                for report in files {
                    // A report repeats the time of a write that is published already.
                    let mtime = self.0.get(report.inode).map(|node| node.mtime);
                    if report.written.is_some_and(|written| Ok(written) != mtime) {
                        changes.extend(self.change_inode(report.inode, ChangeKind::Modified));
                    }
                    if report.is_closed {
                        changes.extend(self.change_inode(report.inode, ChangeKind::Closed));
                    }
                }
                changes
            }
            _ => Vec::new(),
        }
    }

    /// Returns the creation by a command that has succeeded.
    pub(super) fn changes_after(self, command: &Command) -> Vec<Change> {
        match command {
            Command::Create { parent, name, .. } | Command::Link { parent, name, .. } => {
                self.change_entry(*parent, name, ChangeKind::Created)
            }
            _ => Vec::new(),
        }
    }

    fn change_entry(self, parent: Inode, name: &[u8], kind: ChangeKind) -> Vec<Change> {
        Vec::from_iter(self.of_entry(parent, name).map(|path| Change { kind, path }))
    }

    fn change_inode(self, inode: Inode, kind: ChangeKind) -> Vec<Change> {
        self.of_inode(inode).into_iter().map(|path| Change { kind: kind.clone(), path }).collect()
    }

    fn rename(self, path: InodePath, parent: Inode, name: &[u8], mode: RenameMode) -> Option<Change> {
        let kind = match self.of_entry(parent, name) {
            // Renaming a link onto another of the same inode does nothing.
            Some(other) if other.last.inode == path.last.inode => return None,
            Some(other) if mode == RenameMode::Exchange => ChangeKind::Exchanged { other: Box::new(other) },
            other => ChangeKind::Renamed {
                to: Box::new(self.path(parent, name.into(), path.last.inode)?),
                replaced: other.map(|other| Box::new(other.last)),
            },
        };
        Some(Change { kind, path })
    }
}
