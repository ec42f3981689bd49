//! A change as it waits to be replayed. It has no paths, because directories may move meanwhile.

use std::sync::Arc;

use rustix::process::{getegid, geteuid};

use super::script::STAND_IN;
use crate::namespace::{Change, ChangeKind, Component, Inode, InodePath, Kind, ROOT};

/// A name in a directory.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Name {
    pub(super) parent: Inode,
    pub(super) text: Arc<[u8]>,
}

impl Name {
    pub(super) fn is(&self, parent: Inode, text: &[u8]) -> bool {
        self.parent == parent && *self.text == *text
    }
}

/// A directory entry. The root is its own parent.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) parent: Inode,
    pub(super) file: Component,
}

impl Entry {
    pub(super) fn of(path: &InodePath) -> Self {
        Self { parent: path.parent().map_or(ROOT, |parent| parent.inode), file: path.last.clone() }
    }

    pub(super) fn name(&self) -> Name {
        Name { parent: self.parent, text: Arc::clone(&self.file.name) }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.file.kind == Kind::Directory
    }
}

#[derive(Clone)]
pub(super) struct Replay {
    pub(super) action: Action,
    pub(super) entry: Entry,
}

#[derive(Clone)]
pub(super) enum Action {
    Create,
    Remove,
    Rename { to: Box<Entry>, replaced: Option<Box<Entry>> },
    Exchange { other: Box<Entry> },
    SetAttributes,
    Modify,
    Close,
}

/// The events that the watchers of a directory may have missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    /// The changes were reconstructed from their result, which shows neither of these reliably.
    RenamesAndCloses,
    Any,
}

impl Replay {
    pub(super) fn of(change: &Change) -> Self {
        let action = match &change.kind {
            ChangeKind::Created => Action::Create,
            ChangeKind::Removed => Action::Remove,
            ChangeKind::Renamed { to, replaced } => {
                let to = Box::new(Entry::of(to));
                let replaced =
                    replaced.clone().map(|file| Box::new(Entry { parent: to.parent, file: *file }));
                Action::Rename { to, replaced }
            }
            ChangeKind::Exchanged { other } => Action::Exchange { other: Box::new(Entry::of(other)) },
            ChangeKind::AttributesSet => Action::SetAttributes,
            ChangeKind::Truncated | ChangeKind::Modified => Action::Modify,
            ChangeKind::Closed => Action::Close,
        };
        Self { action, entry: Entry::of(&change.path) }
    }

    /// Returns the events of the marker that report a loss. A watcher gets only the kinds that it has asked
    /// for, so there is one of each kind that may be missing.
    pub(super) fn of_loss(parent: Inode, loss: Loss) -> Vec<Self> {
        let file = Component {
            name: Arc::default(),
            inode: STAND_IN,
            kind: Kind::File,
            mode: 0o600,
            uid: geteuid().as_raw(),
            gid: getegid().as_raw(),
            links: 1,
            inotify: None,
        };
        let entry = Entry { parent, file };
        let rename = Action::Rename { to: Box::new(entry.clone()), replaced: None };
        let actions = match loss {
            Loss::RenamesAndCloses => vec![Action::Close, rename],
            Loss::Any => {
                vec![
                    Action::Create,
                    Action::Modify,
                    Action::SetAttributes,
                    Action::Close,
                    rename,
                    Action::Remove,
                ]
            }
        };
        actions.into_iter().map(|action| Self { action, entry: entry.clone() }).collect()
    }

    /// Iterates over the entry, and the second one of a rename.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        let second = match &self.action {
            Action::Rename { to: entry, .. } | Action::Exchange { other: entry } => Some(&**entry),
            _ => None,
        };
        [&self.entry].into_iter().chain(second)
    }

    /// Iterates over the entries of the directories that lose their names.
    pub(super) fn departures(&self) -> impl Iterator<Item = &Entry> {
        let entries = match &self.action {
            Action::Remove => [Some(&self.entry), None],
            Action::Rename { replaced, .. } => [Some(&self.entry), replaced.as_deref()],
            Action::Exchange { other } => [Some(&self.entry), Some(&**other)],
            _ => [None, None],
        };
        entries.into_iter().flatten().filter(|entry| entry.is_directory())
    }

    /// Returns the entries that the change has made.
    pub(super) fn arrivals(&self) -> Vec<Entry> {
        let moved = |from: &Entry, to: &Entry| Entry {
            parent: to.parent,
            file: Component { name: Arc::clone(&to.file.name), ..from.file.clone() },
        };
        match &self.action {
            Action::Create => vec![self.entry.clone()],
            Action::Rename { to, .. } => vec![moved(&self.entry, to)],
            Action::Exchange { other } => vec![moved(&self.entry, other), moved(other, &self.entry)],
            _ => Vec::new(),
        }
    }
}
