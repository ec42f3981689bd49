//! Translates a change into the call that makes the kernel report it, and the script for that call.

use rustix::fs::RenameFlags;

use super::caller::{Call, Names};
use super::script::{Line, stand_in};
use crate::namespace::{Change, ChangeKind, Component, InodePath, Kind, Paths, ROOT};

pub(super) struct Plan {
    pub(super) call: Call,
    pub(super) lines: Vec<Line>,
}

struct Planner<'a> {
    /// The namespace as it is now, which may be after further changes.
    paths: Paths<'a>,
    lines: Vec<Line>,
}

/// Returns the replay of a change, unless one of its paths is too deep to have been recorded.
pub(super) fn replay(paths: Paths<'_>, change: &Change) -> Option<Plan> {
    let mut planner = Planner { paths, lines: Vec::new() };
    let path = &change.path;
    let file = || Some(path.last.clone());
    let is_directory = path.last.kind == Kind::Directory;
    let call = match &change.kind {
        ChangeKind::Created => Call::Create { path: planner.entry(path, None)?, is_directory },
        ChangeKind::Removed => {
            Call::Remove { path: planner.entry(path, Some(unlinked(&path.last)))?, is_directory }
        }
        ChangeKind::Renamed { to, replaced } => Call::Rename {
            from: planner.entry(path, file())?,
            to: planner.entry(to, replaced.as_deref().map(unlinked))?,
            flags: RenameFlags::empty(),
        },
        ChangeKind::Exchanged { other } => Call::Rename {
            from: planner.entry(path, file())?,
            to: planner.entry(other, Some(other.last.clone()))?,
            flags: RenameFlags::EXCHANGE,
        },
        ChangeKind::AttributesSet => Call::SetAttributes(planner.entry(path, file())?),
        ChangeKind::Truncated | ChangeKind::Modified => Call::Modify(planner.entry(path, file())?),
        ChangeKind::Closed => Call::Close(planner.entry(path, file())?),
    };
    Some(Plan { call, lines: planner.lines })
}

/// Returns a lookup that gives a directory its present name in the kernel again, which getcwd(2) reports.
pub(super) fn restore_name(paths: Paths<'_>, directory: &Component) -> Option<Plan> {
    let path = paths.of_inode(directory.inode).pop()?;
    let mut planner = Planner { paths, lines: Vec::new() };
    let call = Call::Stat(planner.entry(&path, Some(path.last.clone()))?);
    Some(Plan { call, lines: planner.lines })
}

/// Returns the inode to unlink. The kernel would lower the present link count of one that keeps other names,
/// and could end its watches.
fn unlinked(file: &Component) -> Component {
    if file.kind == Kind::Directory || file.links == 1 { file.clone() } else { stand_in(file) }
}

impl Planner<'_> {
    /// Adds the directories of a path to the script, and `occupant` under its last name.
    fn entry(&mut self, path: &InodePath, occupant: Option<Component>) -> Option<Names> {
        if path.last.inode == ROOT {
            return Some(Names::new());
        }
        // The directories that still exist keep their present names, so that the kernel does not move them.
        let (position, existing) =
            path.ancestors.iter().enumerate().rev().find_map(|(position, ancestor)| {
                Some((position, self.paths.of_inode(ancestor.inode).pop()?))
            })?;
        if !existing.is_complete() {
            return None;
        }
        let mut parent = ROOT;
        let mut names = Names::new();
        for directory in existing.components().skip(1).chain(&path.ancestors[position + 1..]) {
            self.lines.push(Line { parent, entry: directory.clone() });
            names.push(directory.name.clone());
            parent = directory.inode;
        }
        self.lines.extend(occupant.map(|entry| Line { parent, entry }));
        names.push(path.last.name.clone());
        Some(names)
    }
}
