//! The files that each client may have open, so that no node waits for it on account of any other file.
//!
//! A client *declares* a file before it opens it. A member that has declared nothing may have any file open,
//! which is always the case for a contributor.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::attr::Inode;
use super::limits::DECLARED_FILES_MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileSet {
    #[default]
    All,
    Only(BTreeSet<Inode>),
}

impl FileSet {
    /// Returns the smallest set that has `inodes` and can be declared.
    pub fn covering(inodes: impl IntoIterator<Item = Inode>) -> Self {
        let exact = Self::Only(inodes.into_iter().collect());
        if exact.is_within_limit() { exact } else { Self::All }
    }

    pub fn contains(&self, inode: Inode) -> bool {
        match self {
            Self::All => true,
            Self::Only(inodes) => inodes.contains(&inode),
        }
    }

    pub(super) fn is_within_limit(&self) -> bool {
        !matches!(self, Self::Only(inodes) if inodes.len() > DECLARED_FILES_MAX)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// Rises with each declaration of a member, because one that has timed out may be committed after the next.
    pub serial: u64,
    pub files: FileSet,
}

/// The latest declaration of each member that has made one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Declarations(BTreeMap<u32, Declaration>);

impl Declarations {
    pub(super) fn of(&self, member: u32) -> &FileSet {
        self.0.get(&member).map_or(&FileSet::All, |declaration| &declaration.files)
    }

    pub(super) fn update(&mut self, member: u32, declaration: &Declaration) {
        if self.0.get(&member).is_none_or(|latest| latest.serial < declaration.serial) {
            self.0.insert(member, declaration.clone());
        }
    }

    pub(super) fn retain_members(&mut self, members: &BTreeSet<u32>) {
        self.0.retain(|member, _| members.contains(member));
    }

    pub(super) fn is_valid(&self, members: &BTreeSet<u32>) -> bool {
        self.0.iter().all(|(member, declared)| members.contains(member) && declared.files.is_within_limit())
    }
}
