//! `rename`, including `RENAME_NOREPLACE` and `RENAME_EXCHANGE`.

use super::{Name, Tree, Unlinked};
use crate::namespace::attr::{Inode, ROOT, Time};
use crate::namespace::budget;
use crate::namespace::command::RenameMode;
use crate::namespace::error::FsError;
use crate::namespace::event::Event;
use crate::namespace::inode::{Body, entry_weight};

impl Tree<'_> {
    pub(in crate::namespace) fn rename(
        &mut self,
        from: Name<'_>,
        to: Name<'_>,
        mode: RenameMode,
        now: Time,
    ) -> Result<Unlinked, FsError> {
        let moved = self.inodes.lookup(from.parent, from.name)?;
        let other = self.inodes.directory(to.parent)?.get(to.name);
        match mode {
            RenameMode::NoReplace if other.is_some() => return Err(FsError::Exists),
            RenameMode::Exchange if other.is_none() => return Err(FsError::NotFound),
            _ => {}
        }
        if self.is_within(to.parent, moved) {
            return Err(FsError::IntoItself);
        }
        if let Some(other) = other
            && self.is_within(from.parent, other)
        {
            let exchange = mode == RenameMode::Exchange;
            return Err(if exchange { FsError::IntoItself } else { FsError::NotEmpty });
        }
        let mut orphan = None;
        match other {
            // POSIX: if both names refer to the same inode, rename does nothing.
            Some(other) if other == moved => {}
            Some(other) if mode == RenameMode::Exchange => {
                self.inodes.retarget_entry(from.parent, from.name, other, now);
                self.inodes.retarget_entry(to.parent, to.name, moved, now);
                self.finish_move(moved, from, to.parent, now);
                self.finish_move(other, to, from.parent, now);
            }
            Some(other) => {
                self.check_replace(moved, other)?;
                if self.inodes.get(other)?.is_directory() {
                    self.inodes.change_links(to.parent, -1);
                }
                self.inodes.remove_entry(to.parent, to.name, now);
                self.move_entry(moved, from, to, now);
                orphan = self.drop_link(other, now)?.orphan;
            }
            None => {
                let growth = entry_weight(to.name).saturating_sub(entry_weight(from.name));
                budget::check(self.inodes, self.replicas, growth)?;
                self.move_entry(moved, from, to, now);
            }
        }
        Ok(Unlinked { attr: self.inodes.attr(moved)?, orphan })
    }

    /// Returns whether `directory` is `ancestor` or one of its descendants.
    fn is_within(&self, directory: Inode, ancestor: Inode) -> bool {
        let mut at = directory;
        while at != ancestor {
            match self.inodes.get(at).map(|node| &node.body) {
                Ok(Body::Directory(directory)) if at != ROOT => at = directory.parent,
                _ => return false,
            }
        }
        true
    }

    fn check_replace(&self, moved: Inode, other: Inode) -> Result<(), FsError> {
        match (self.inodes.get(moved)?.is_directory(), self.inodes.get(other)?.directory()) {
            (true, Err(_)) => Err(FsError::NotDirectory),
            (false, Ok(_)) => Err(FsError::IsDirectory),
            (true, Ok(directory)) if !directory.is_empty() => Err(FsError::NotEmpty),
            _ => Ok(()),
        }
    }

    /// Moves an entry to an unused name.
    fn move_entry(&mut self, moved: Inode, from: Name<'_>, to: Name<'_>, now: Time) {
        if from.parent == to.parent {
            // The entry keeps its cookie. Otherwise a process that renames entries while listing them would
            // never reach the end.
            self.inodes.rename_entry(to.parent, from.name, to.name, now);
        } else {
            self.inodes.remove_entry(from.parent, from.name, now);
            self.inodes.add_entry(to.parent, to.name, moved, now);
        }
        self.finish_move(moved, from, to.parent, now);
    }

    /// Updates the moved inode's `ctime` and, for a directory, its parent and both parents' link counts.
    fn finish_move(&mut self, moved: Inode, from: Name<'_>, new_parent: Inode, now: Time) {
        let Ok(node) = self.inodes.get_mut(moved) else { return };
        node.ctime = now;
        if let Body::Directory(directory) = &mut node.body
            && from.parent != new_parent
        {
            directory.parent = new_parent;
            self.inodes.change_links(from.parent, -1);
            self.inodes.change_links(new_parent, 1);
            self.events.push(Event::Moved { parent: from.parent, name: from.name.to_vec() });
        }
    }
}
