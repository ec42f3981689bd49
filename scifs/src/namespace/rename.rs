//! `rename`, including `RENAME_NOREPLACE` and `RENAME_EXCHANGE`.

use super::attr::{Inode, ROOT, Time};
use super::command::{CommandResult, RenameMode};
use super::error::FsError;
use super::event::Event;
use super::inode::{Body, entry_weight};
use super::state::Namespace;

/// A parent directory and a name.
type Entry<'a> = (Inode, &'a [u8]);

impl Namespace {
    pub(super) fn rename(
        &mut self,
        from: Entry<'_>,
        to: Entry<'_>,
        mode: RenameMode,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        let moved = self.directory(from.0)?.get(from.1).ok_or(FsError::NotFound)?;
        let other = self.directory(to.0)?.get(to.1);
        match mode {
            RenameMode::NoReplace if other.is_some() => return Err(FsError::Exists),
            RenameMode::Exchange if other.is_none() => return Err(FsError::NotFound),
            _ => {}
        }
        if self.is_within(to.0, moved) {
            return Err(FsError::IntoItself);
        }
        if let Some(other) = other
            && self.is_within(from.0, other)
        {
            let exchange = mode == RenameMode::Exchange;
            return Err(if exchange { FsError::IntoItself } else { FsError::NotEmpty });
        }
        // POSIX: if both names refer to the same inode, rename does nothing.
        if other == Some(moved) {
            return self.attr(moved);
        }
        match other {
            Some(other) if mode == RenameMode::Exchange => self.exchange((from, moved), (to, other), now),
            Some(other) => {
                self.check_replace(moved, other)?;
                self.move_over(from, to, moved, other, now)
            }
            None => self.move_entry(from, to, moved, now),
        }
    }

    /// Returns whether `directory` is `ancestor` or one of its descendants.
    fn is_within(&self, directory: Inode, ancestor: Inode) -> bool {
        let mut at = directory;
        loop {
            if at == ancestor {
                return true;
            }
            match self.inodes.get(&at).map(|node| &node.body) {
                Some(Body::Directory(directory)) if at != ROOT => at = directory.parent,
                _ => return false,
            }
        }
    }

    fn check_replace(&self, moved: Inode, other: Inode) -> Result<(), FsError> {
        match (self.node(moved)?.is_directory(), self.node(other)?.directory()) {
            (true, Err(_)) => Err(FsError::NotDirectory),
            (false, Ok(_)) => Err(FsError::IsDirectory),
            (true, Ok(directory)) if !directory.is_empty() => Err(FsError::NotEmpty),
            _ => Ok(()),
        }
    }

    /// Renames to a name that does not exist.
    fn move_entry(
        &mut self,
        from: Entry<'_>,
        to: Entry<'_>,
        moved: Inode,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        self.check_budget(entry_weight(to.1).saturating_sub(entry_weight(from.1)))?;
        self.weight += entry_weight(to.1);
        self.relink(from, to, moved, now);
        self.reparent(moved, from.0, to.0, now);
        self.attr(moved)
    }

    /// Renames over an existing entry, unlinking `other`.
    fn move_over(
        &mut self,
        from: Entry<'_>,
        to: Entry<'_>,
        moved: Inode,
        other: Inode,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        if self.node(other)?.is_directory() {
            self.change_links(to.0, -1);
        }
        self.edit(to.0, now, |directory| directory.remove(to.1));
        self.relink(from, to, moved, now);
        self.reparent(moved, from.0, to.0, now);
        self.drop_link(other, now)?;
        self.attr(moved)
    }

    /// Moves an entry to an unused name. Within one directory it keeps its cookie; otherwise a process that
    /// renames entries while listing them would never reach the end.
    fn relink(&mut self, from: Entry<'_>, to: Entry<'_>, moved: Inode, now: Time) {
        if from.0 == to.0 {
            self.weight -= entry_weight(from.1);
            self.edit(to.0, now, |directory| directory.rename(from.1, to.1));
        } else {
            self.remove_entry(from.0, from.1, now);
            self.edit(to.0, now, |directory| directory.add(to.1, moved));
            self.emit_moved(from, moved);
        }
    }

    fn emit_moved(&mut self, (parent, name): Entry<'_>, moved: Inode) {
        if self.node(moved).is_ok_and(|node| node.is_directory()) {
            self.emit(Event::Moved { parent, name: name.to_vec() });
        }
    }

    fn exchange(
        &mut self,
        (from, moved): (Entry<'_>, Inode),
        (to, other): (Entry<'_>, Inode),
        now: Time,
    ) -> Result<CommandResult, FsError> {
        self.edit(from.0, now, |directory| directory.retarget(from.1, other));
        self.edit(to.0, now, |directory| directory.retarget(to.1, moved));
        self.reparent(moved, from.0, to.0, now);
        self.reparent(other, to.0, from.0, now);
        if from.0 != to.0 {
            self.emit_moved(from, moved);
            self.emit_moved(to, other);
        }
        self.attr(moved)
    }

    /// Updates the moved inode's `ctime` and, for a directory, its parent and both parents' link counts.
    fn reparent(&mut self, moved: Inode, old_parent: Inode, new_parent: Inode, now: Time) {
        let Some(node) = self.inodes.get_mut(&moved) else { return };
        node.ctime = now;
        if let Body::Directory(directory) = &mut node.body {
            directory.parent = new_parent;
            self.change_links(old_parent, -1);
            self.change_links(new_parent, 1);
        }
    }
}
