//! Translates a change into the call that makes the kernel report it, and the script for that call.
//!
//! All processes share the kernel's dentries, so what a replay is told about a name can affect them. If the
//! kernel finds another inode under a name, it unhashes the dentry: getcwd(2) fails below it, and mounts on it
//! are detached. If it finds a directory under another name, it moves that, with the processes in it. A plan
//! therefore follows two rules:
//!
//! - It leaves a name alone that a process may have begun to use since the change. The event has the name of
//!   the *marker* instead.
//! - It shows a directory only in its present parent, and never under an older name than the kernel knows.
//!   A stand-in makes the other moves.

use std::sync::Arc;

use rustix::fs::RenameFlags;

use super::backlog::{Backlog, Exposure};
use super::caller::{Call, Names};
use super::replay::{Action, Entry, Name, Replay};
use super::script::{Line, STAND_IN, stand_in};
use crate::namespace::limits::PATH_COMPONENTS_MAX;
use crate::namespace::{Component, Inode, Paths, ROOT};

/// The name in the events that stand for others. A file system cannot make the kernel send IN_Q_OVERFLOW.
const MARKER: &[u8] = b".scifs-OVERFLOW";

pub(super) struct Plan {
    pub(super) call: Call,
    pub(super) lines: Vec<Line>,
    /// The event has the name of the marker, or concerns the stand-in of a directory.
    pub(super) is_inexact: bool,
    /// The marker is needed for a file that is open, which it may not be for long.
    pub(super) is_worth_waiting: bool,
}

pub(super) struct Planner<'a> {
    /// The namespace as it is now, which may be after further changes.
    paths: Paths<'a>,
    backlog: &'a mut Backlog,
    is_in_use: &'a dyn Fn(Inode) -> bool,
    lines: Vec<Line>,
    is_inexact: bool,
    is_worth_waiting: bool,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        paths: Paths<'a>,
        backlog: &'a mut Backlog,
        is_in_use: &'a dyn Fn(Inode) -> bool,
    ) -> Self {
        Self { paths, backlog, is_in_use, lines: Vec::new(), is_inexact: false, is_worth_waiting: false }
    }

    /// Returns the plan for a replay, unless one of its directories is gone or too deep.
    pub(super) fn plan(mut self, Replay { action, entry }: &Replay) -> Option<Plan> {
        let is_directory = entry.is_directory();
        let call = match action {
            Action::Create => Call::Create { path: self.change(entry, None)?, is_directory },
            Action::Remove => {
                Call::Remove { path: self.change(entry, Some(self.unlinked(entry)))?, is_directory }
            }
            Action::Rename { to, replaced } => {
                let moved = self.moved(entry, to);
                let replaced = replaced.as_ref().map(|replaced| self.unlinked(replaced));
                let to = self.change(to, replaced)?;
                Call::Rename { from: self.change(entry, Some(moved))?, to, flags: RenameFlags::empty() }
            }
            Action::Exchange { other } => {
                let first = self.moved(entry, other);
                let second = self.moved(other, entry);
                let to = self.change(other, Some(second))?;
                Call::Rename { from: self.change(entry, Some(first))?, to, flags: RenameFlags::EXCHANGE }
            }
            Action::SetAttributes if is_directory => Call::SetAttributes(self.directory(entry.file.inode)?),
            Action::SetAttributes => Call::SetAttributes(self.file(entry)?),
            Action::Modify => Call::Modify(self.file(entry)?),
            Action::Close => Call::Close(self.file(entry)?),
        };
        let Self { lines, is_inexact, is_worth_waiting, .. } = self;
        Some(Plan { call, lines, is_inexact, is_worth_waiting })
    }

    /// Returns the inode to unlink. The kernel would lower the present link count of one that keeps other
    /// names, and could end its watches.
    fn unlinked(&self, entry: &Entry) -> Component {
        let was_last_name = entry.is_directory() || entry.file.links == 1;
        if was_last_name && self.paths.first_entry(entry.file.inode).is_none() {
            entry.file.clone()
        } else {
            stand_in(&entry.file)
        }
    }

    /// Returns the inode to rename.
    fn moved(&mut self, from: &Entry, to: &Entry) -> Component {
        if !from.is_directory() {
            return from.file.clone();
        }
        let inode = from.file.inode;
        let keeps_parent = from.parent == to.parent
            && self.latest_entry(inode).is_some_and(|latest| latest.parent == to.parent);
        if keeps_parent
            && self.backlog.next_departure(inode).is_some()
            && self.obstacle(from).is_none()
            && self.obstacle(to).is_none()
        {
            return from.file.clone();
        }
        self.is_inexact = true;
        stand_in(&from.file)
    }

    /// Returns the inode that a process may be using under the name of an entry, having found it there after
    /// the change. The kernel does not tell a file system who is in a directory.
    fn obstacle(&self, entry: &Entry) -> Option<Exposure> {
        self.backlog.exposure(&entry.name()).filter(|exposure| {
            exposure.is_directory
                || self.backlog.may_be_opening(exposure.inode)
                || (self.is_in_use)(exposure.inode)
        })
    }

    /// Returns the obstacle to only looking up an entry, which does no harm to a dentry of the same inode.
    fn lookup_obstacle(&self, entry: &Entry) -> Option<Exposure> {
        self.obstacle(entry).filter(|exposure| exposure.inode != entry.file.inode)
    }

    /// Returns the path of a name that the call changes, and that has `occupant` until then.
    fn change(&mut self, entry: &Entry, occupant: Option<Component>) -> Option<Names> {
        let mut path = self.directory(entry.parent)?;
        let name = self.name_for(entry, self.obstacle(entry));
        path.push(Arc::clone(&name.text));
        self.lines.push(Line { name, occupant, is_changed: true });
        Some(path)
    }

    /// Returns the path of a file that is not a directory.
    fn file(&mut self, entry: &Entry) -> Option<Names> {
        let mut path = self.directory(entry.parent)?;
        let name = self.name_for(entry, self.lookup_obstacle(entry));
        path.push(Arc::clone(&name.text));
        self.lines.push(Line { name, occupant: Some(entry.file.clone()), is_changed: false });
        Some(path)
    }

    fn name_for(&mut self, entry: &Entry, obstacle: Option<Exposure>) -> Name {
        if obstacle.is_none() && entry.file.inode != STAND_IN {
            return entry.name();
        }
        self.is_inexact = true;
        self.is_worth_waiting |= obstacle.is_some_and(|obstacle| !obstacle.is_directory);
        self.marker(entry.parent)
    }

    /// Returns a name for the marker that neither a real file nor another line has.
    fn marker(&self, parent: Inode) -> Name {
        let mut name = Name { parent, text: MARKER.into() };
        while self.paths.inode_at(parent, &name.text).is_some()
            || self.lines.iter().any(|line| line.name == name)
        {
            name.text = [&name.text[..], b"~"].concat().into();
        }
        name
    }

    /// Returns the path of a directory.
    fn directory(&mut self, mut inode: Inode) -> Option<Names> {
        let mut path = Names::new();
        while inode != ROOT {
            if path.len() == PATH_COMPONENTS_MAX {
                return None;
            }
            let latest = self.latest_entry(inode)?;
            let name = self.directory_name(&latest);
            path.push(Arc::clone(&name.text));
            self.lines.push(Line { name, occupant: Some(latest.file), is_changed: false });
            inode = latest.parent;
        }
        path.reverse();
        Some(path)
    }

    /// Returns where a directory is, or where it was removed.
    fn latest_entry(&self, directory: Inode) -> Option<Entry> {
        match self.paths.first_entry(directory) {
            Some((parent, file)) => Some(Entry { parent, file }),
            None => self.backlog.last_departure(directory).cloned(),
        }
    }

    fn directory_name(&mut self, latest: &Entry) -> Name {
        let inode = latest.file.inode;
        // Under its present name, the directory would overtake the replay of its rename.
        let next = self.backlog.next_departure(inode).filter(|next| next.parent == latest.parent);
        if let Some(next) = next.filter(|next| self.lookup_obstacle(next).is_none()) {
            return next.name();
        }
        if self.paths.first_entry(inode).is_none() {
            // The name of a removed directory appears in no event of its entries.
            return if self.lookup_obstacle(latest).is_none() {
                latest.name()
            } else {
                self.marker(latest.parent)
            };
        }
        if next.is_some() {
            self.backlog.expose(&latest.name(), Exposure { inode, is_directory: true }, 0);
        }
        latest.name()
    }
}
