//! Selects the changes that concern one watch and that its user may see, and turns them into events.
//!
//! This is a security boundary. A name is reported only if the user could list every directory from the
//! watched one down to it, and reach the watched one, when the change happened.

use rustc_hash::{FxHashMap, FxHashSet};
use rustix::io::Errno;
use scifs_abi::{self as abi, WatchEvent, event_kind};

use super::viewer::{Permissions, Viewer};
use crate::namespace::{
    Change, ChangeKind, Component, Inode, InodePath, Kind, Namespace, Query, QueryResult,
};

#[derive(Debug)]
pub(crate) struct Filter {
    directory: Inode,
    scope: Scope,
    viewer: Viewer,
    /// The ancestors that the user has got past without permission to search them, as with a bind mount.
    bypassed: Vec<Inode>,
    /// The directories that the user may no longer list. They hide the changes up to `history_end`.
    closed: FxHashSet<Inode>,
    history_end: u64,
}

#[derive(Debug, PartialEq, Eq)]
enum Scope {
    Entry(Vec<u8>),
    Entries,
    Tree,
}

/// How a path relates to a watch.
enum Relative {
    Hidden,
    Visible(Vec<u8>),
    /// The path may be visible, but does not fit in an event.
    TooLong,
}

pub(super) fn permissions(directory: &Component) -> Permissions {
    Permissions { mode: directory.mode, uid: directory.uid, gid: directory.gid }
}

impl Filter {
    pub(crate) fn new(namespace: &Namespace, viewer: Viewer, request: &abi::Watch) -> Result<Self, Errno> {
        let directory = request.key.inode;
        let path = namespace.paths().of_inode(directory).pop().ok_or(Errno::NOENT)?;
        if !viewer.may_list(permissions(&path.last)) {
            return Err(Errno::ACCESS);
        }
        let scope = match abi::until_nul(&request.name) {
            [] if request.flags & abi::WATCH_RECURSIVE != 0 => Scope::Tree,
            [] => Scope::Entries,
            name => Scope::Entry(name.to_vec()),
        };
        let bypassed = path.ancestors.iter().filter(|ancestor| !viewer.may_search(permissions(ancestor)));
        let bypassed = bypassed.map(|ancestor| ancestor.inode).collect();
        Ok(Self { directory, scope, viewer, bypassed, closed: FxHashSet::default(), history_end: 0 })
    }

    /// Hides the changes of a history in those directories that have been closed to the user since. Their
    /// owner expects chmod(2) to conceal the names that are already there.
    pub(crate) fn protect_history(
        &mut self,
        namespace: &Namespace,
        directories: FxHashMap<Inode, Permissions>,
        end: u64,
    ) {
        for (inode, last_recorded) in directories {
            let latest = match namespace.query(&Query::GetAttr { inode }) {
                Ok(QueryResult::Attr(attr)) => Permissions { mode: attr.mode, uid: attr.uid, gid: attr.gid },
                _ => last_recorded,
            };
            if !self.viewer.may_list(latest) {
                self.closed.insert(inode);
            }
        }
        self.history_end = end;
    }

    pub(super) fn uid(&self) -> u32 {
        self.viewer.uid
    }

    /// Returns the event for a change, unless the watch must not report it.
    pub(super) fn event(&self, revision: u64, change: &Change) -> Option<Event> {
        let event = |kind, subject: &Component, path| Event {
            revision,
            kind,
            inode: subject.inode,
            flags: if subject.kind == Kind::Directory { abi::EVENT_DIRECTORY } else { 0 },
            path,
            new_path: Vec::new(),
        };
        if let Some(removed) = self.removed_directory(change) {
            let mut last = event(event_kind::REMOVE, removed, Vec::new());
            last.flags |= abi::EVENT_LAST;
            return Some(last);
        }

        let subject = &change.path.last;
        let (kind, other) = match &change.kind {
            ChangeKind::Created => (event_kind::CREATE, None),
            ChangeKind::Removed => (event_kind::REMOVE, None),
            ChangeKind::Renamed { to, .. } => (event_kind::RENAME, Some(to)),
            ChangeKind::Exchanged { other } => (event_kind::EXCHANGE, Some(other)),
            ChangeKind::AttributesSet | ChangeKind::Truncated => (event_kind::ATTRIB, None),
            ChangeKind::Closed => (event_kind::WRITE, None),
            ChangeKind::Modified => return None,
        };
        if subject.inode == self.directory && kind == event_kind::ATTRIB {
            let is_shown = !matches!(self.scope, Scope::Entry(_)) && self.may_reach(&change.path.ancestors);
            return is_shown.then(|| event(kind, subject, Vec::new()));
        }
        let first = self.relative(revision, &change.path);
        let second = other.map_or(Relative::Hidden, |other| self.relative(revision, other));
        match (first, second, other) {
            (Relative::TooLong, ..) | (_, Relative::TooLong, _) => Some(Event::gap(revision)),
            (Relative::Visible(path), Relative::Visible(new_path), _) => {
                Some(Event { new_path, ..event(kind, subject, path) })
            }
            // Only one side of the rename is visible.
            (Relative::Visible(path), _, Some(other)) if kind == event_kind::EXCHANGE => {
                Some(event(event_kind::CREATE, &other.last, path))
            }
            (Relative::Visible(path), _, Some(_)) => Some(event(event_kind::REMOVE, subject, path)),
            (_, Relative::Visible(path), _) => Some(event(event_kind::CREATE, subject, path)),
            (Relative::Visible(path), _, None) => Some(event(kind, subject, path)),
            (Relative::Hidden, Relative::Hidden, _) => None,
        }
    }

    /// Returns the watched directory if the change removes it.
    fn removed_directory<'a>(&self, change: &'a Change) -> Option<&'a Component> {
        let removed = match &change.kind {
            ChangeKind::Removed => &change.path.last,
            _ => change.replaced()?,
        };
        (removed.inode == self.directory).then_some(removed)
    }

    fn may_reach(&self, ancestors: &[Component]) -> bool {
        let is_passable = |ancestor: &Component| {
            self.viewer.may_search(permissions(ancestor)) || self.bypassed.contains(&ancestor.inode)
        };
        ancestors.iter().all(is_passable)
    }

    fn relative(&self, revision: u64, path: &InodePath) -> Relative {
        let may_list = |directory: &Component| {
            self.viewer.may_list(permissions(directory))
                && !(revision <= self.history_end && self.closed.contains(&directory.inode))
        };
        let Some(position) = path.ancestors.iter().rposition(|ancestor| ancestor.inode == self.directory)
        else {
            // The watched directory may be among the ancestors that were not recorded.
            let may_be_below =
                self.scope == Scope::Tree && !path.is_complete() && path.ancestors.iter().all(may_list);
            return if may_be_below { Relative::TooLong } else { Relative::Hidden };
        };
        let (above, within) = path.ancestors.split_at(position);
        let is_in_scope = match &self.scope {
            Scope::Entry(name) => within.len() == 1 && name[..] == path.last.name[..],
            Scope::Entries => within.len() == 1,
            Scope::Tree => true,
        };
        if !is_in_scope || !self.may_reach(above) || !within.iter().all(may_list) {
            return Relative::Hidden;
        }
        if let Scope::Entry(_) = self.scope {
            return Relative::Visible(Vec::new());
        }
        let names: Vec<&[u8]> =
            path.components().skip(position + 1).map(|component| &*component.name).collect();
        let joined = names.join(&b'/');
        if joined.len() < abi::EVENT_PATH_BYTES { Relative::Visible(joined) } else { Relative::TooLong }
    }
}

/// A [`WatchEvent`] without the padding of its paths.
#[derive(Debug, Default)]
pub(super) struct Event {
    pub(super) revision: u64,
    kind: u32,
    flags: u32,
    inode: Inode,
    path: Vec<u8>,
    new_path: Vec<u8>,
}

impl Event {
    /// Reports that changes up to `revision` are missing.
    pub(super) fn gap(revision: u64) -> Self {
        Self { revision, kind: event_kind::GAP, ..Self::default() }
    }

    pub(super) fn to_abi(&self) -> WatchEvent {
        let padded = |path: &[u8]| {
            let mut padded = [0; abi::EVENT_PATH_BYTES];
            padded[..path.len()].copy_from_slice(path);
            padded
        };
        let Self { revision, kind, flags, inode, .. } = *self;
        WatchEvent {
            revision,
            inode,
            kind,
            flags,
            path: padded(&self.path),
            new_path: padded(&self.new_path),
        }
    }
}
