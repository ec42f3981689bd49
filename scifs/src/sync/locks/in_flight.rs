//! Tracks this node's operations on their way through a registrar. A table can migrate to this node meanwhile,
//! and later operations must not overtake them by using it directly.

use std::collections::{BTreeMap, BTreeSet};

use super::ids::Token;

/// The requests whose operation has neither been answered nor reached a local table.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    inodes: BTreeMap<Token, u64>,
    by_inode: BTreeSet<(u64, Token)>,
}

impl InFlight {
    pub(super) fn insert(&mut self, inode: u64, token: Token) {
        let previous = self.inodes.insert(token, inode);
        debug_assert!(previous.is_none(), "a request awaits one reply at a time");
        self.by_inode.insert((inode, token));
    }

    pub(super) fn remove(&mut self, token: Token) {
        if let Some(inode) = self.inodes.remove(&token) {
            self.by_inode.remove(&(inode, token));
        }
    }

    pub(super) fn has_any_on(&self, inode: u64) -> bool {
        self.by_inode.range((inode, Token(0))..=(inode, Token(u64::MAX))).next().is_some()
    }
}
