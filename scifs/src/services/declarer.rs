//! Keeps a client's declaration (`namespace/declarations.rs`) a superset of its open files.
//!
//! An open widens the declaration if it must. The periodic housekeeping narrows it to the files that are open
//! or were opened since its last run, so that a file which is opened again and again needs only one commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::orphans::Orphans;
use crate::namespace::limits::DECLARED_FILES_MAX;
use crate::namespace::{Command, Declaration, FileSet, Inode, NamespaceClient, NamespaceError};

#[derive(Debug)]
pub(crate) struct Declarer {
    namespace: Arc<NamespaceClient>,
    /// The serial number of the last declaration. Locked before `state`, and for the whole of a commit.
    serial: Mutex<u64>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The files that are declared whatever becomes of the commits that are in flight or have timed out.
    declared: FileSet,
    /// The log index at which `declared` last grew.
    widened_at: u64,
    /// The files that were opened since the last narrowing, or enough of them to exceed the limit.
    recent: BTreeSet<Inode>,
}

impl Declarer {
    pub(super) fn new(namespace: &Arc<NamespaceClient>) -> Self {
        Self { namespace: Arc::clone(namespace), serial: Mutex::default(), state: Mutex::default() }
    }

    /// Declares a file that the caller already [holds](Orphans::hold). Blocks.
    pub(super) fn declare(&self, inode: Inode) -> Result<(), NamespaceError> {
        let is_declared = self.state.lock().on_open(inode);
        if !is_declared {
            self.widen(inode)?;
        }
        // Until the declaration, resizes of the file did not wait for this node to update its page cache.
        let widened_at = self.state.lock().widened_at;
        self.namespace.wait_for_resizes(inode, widened_at)
    }

    fn widen(&self, inode: Inode) -> Result<(), NamespaceError> {
        let mut serial = self.serial.lock();
        let Some(files) = self.state.lock().widened(inode) else { return Ok(()) };
        let index = self.commit(&mut serial, files.clone())?;
        let mut state = self.state.lock();
        state.declared = files;
        state.widened_at = index;
        Ok(())
    }

    /// Withdraws the files that are no longer in use. Blocks.
    pub(super) fn narrow(&self, orphans: &Orphans) {
        let Some(member) = self.namespace.member() else { return };
        let mut serial = self.serial.lock();
        let mut state = self.state.lock();
        // An open holds its file before it takes this lock, so it is either listed here or sees the result.
        state.narrow(orphans.held());
        let files = state.declared.clone();
        drop(state);
        if self.namespace.read(|namespace| *namespace.declared_by(member) != files)
            && let Err(error) = self.commit(&mut serial, files)
        {
            tracing::debug!(%error, "failed to withdraw closed files; will retry");
        }
    }

    fn commit(&self, serial: &mut u64, files: FileSet) -> Result<u64, NamespaceError> {
        let member =
            self.namespace.member().ok_or(NamespaceError::NotMember { operation: "declare open files" })?;
        *serial += 1;
        let declaration = Declaration { serial: *serial, files };
        Ok(self.namespace.run(&Command::DeclareFiles { member, declaration })?.index)
    }
}

impl State {
    /// Returns whether the file is declared.
    fn on_open(&mut self, inode: Inode) -> bool {
        if self.recent.len() <= DECLARED_FILES_MAX {
            self.recent.insert(inode);
        }
        self.declared.contains(inode)
    }

    /// Returns the set to declare for `inode`, if it needs one. That also serves the opens that are waiting.
    fn widened(&self, inode: Inode) -> Option<FileSet> {
        match &self.declared {
            FileSet::Only(declared) if !declared.contains(&inode) => {
                Some(FileSet::covering(declared.union(&self.recent).copied().chain([inode])))
            }
            _ => None,
        }
    }

    fn narrow(&mut self, open: Vec<Inode>) {
        let used = std::mem::take(&mut self.recent).into_iter().chain(open);
        self.declared = FileSet::covering(used.filter(|inode| self.declared.contains(*inode)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_stays_declared_while_it_is_open_or_was_opened_recently() {
        let mut state = State::default();
        assert!(state.on_open(7) && state.on_open(8));
        state.narrow(vec![7]);
        assert_eq!(state.declared, FileSet::covering([7, 8]));
        assert!(!state.on_open(9));
        state.narrow(vec![7, 9]);
        assert_eq!(state.declared, FileSet::covering([7]), "only a commit can add a file");
        assert_eq!([state.widened(7), state.widened(9)], [None, Some(FileSet::covering([7, 9]))]);
    }

    #[test]
    fn all_files_are_declared_while_too_many_are_used() {
        let mut state = State::default();
        for inode in 0..2 * DECLARED_FILES_MAX as Inode {
            state.on_open(inode);
        }
        state.narrow(vec![7]);
        assert_eq!(state.declared, FileSet::All);
        state.narrow(vec![7]);
        assert_eq!(state.declared, FileSet::covering([7]));
    }
}
