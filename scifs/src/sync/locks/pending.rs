//! The state of a pending local request. Each request takes at most one acquire and one downgrade.
//!
//! ```text
//!  lock     Acquiring ──granted──▶ (Downgrading, if a write lock becomes a read lock) ──▶ complete
//!              │  ▲
//!    cancelled │  │ the owner's downgrade has been sent
//!              ▼  │
//!            Paused                interrupted or aborted ──▶ failed
//!
//!  unlock   Deferred ──no overlapping acquire in flight──▶ Downgrading ──▶ complete
//!                                                               └─ (flock conversion) ──▶ Acquiring
//! ```
//!
//! Two threads of a process can lock and unlock overlapping ranges concurrently. If both operations were in
//! flight, the client could not tell in which order they took effect. It therefore cancels the acquire, sends
//! the downgrade, and then resends the acquire.

use std::collections::{BTreeMap, BTreeSet};

use super::ids::{Kind, LocalOwner, Range, Token};
use crate::peers::Epoch;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub(super) inode: u64,
    pub(super) owner: LocalOwner,
    pub(super) pid: u32,
    pub(super) range: Range,
    /// The requested lock kind; `None` unlocks.
    pub(super) kind: Option<Kind>,
    pub(super) wait: bool,
    pub(super) since: Epoch,
    pub(super) phase: Phase,
    /// A `Cancel` is in flight.
    pub(super) cancelled: bool,
    pub(super) interrupted: bool,
    /// The deadlock search that chose this request as its victim.
    pub(super) aborted_by: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Acquiring,
    Paused,
    Deferred { to: Option<Kind>, then_acquire: bool },
    Downgrading { then_acquire: bool },
    Testing { kind: Kind },
}

impl Pending {
    /// Returns whether the request is, or may soon be, blocked in a table's queue.
    pub(super) fn is_waiting(&self) -> bool {
        self.phase == Phase::Acquiring && self.wait && !self.cancelled
    }
}

/// The pending requests of this node, indexed by owner and inode.
#[derive(Debug, Default)]
pub(super) struct Requests {
    by_token: BTreeMap<Token, Pending>,
    by_owner: BTreeSet<(LocalOwner, u64, Token)>,
}

impl Requests {
    pub(super) fn insert(&mut self, token: Token, pending: Pending) {
        self.by_token.insert(token, pending);
        self.by_owner.insert((pending.owner, pending.inode, token));
    }

    pub(super) fn remove(&mut self, token: Token) -> Option<Pending> {
        let pending = self.by_token.remove(&token)?;
        let was_indexed = self.by_owner.remove(&(pending.owner, pending.inode, token));
        debug_assert!(was_indexed, "the owner and the inode of a request never change");
        Some(pending)
    }

    pub(super) fn get(&self, token: Token) -> Option<&Pending> {
        self.by_token.get(&token)
    }

    pub(super) fn get_mut(&mut self, token: Token) -> Option<&mut Pending> {
        self.by_token.get_mut(&token)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Token, &Pending)> {
        self.by_token.iter().map(|(token, pending)| (*token, pending))
    }

    pub(super) fn set_phase(&mut self, token: Token, phase: Phase) {
        if let Some(pending) = self.by_token.get_mut(&token) {
            pending.phase = phase;
        }
    }

    /// Returns the pending requests of `owner` across all files.
    pub(super) fn of_owner(&self, owner: LocalOwner) -> impl Iterator<Item = (Token, &Pending)> {
        let all = self.by_owner.range((owner, 0, Token(0))..).take_while(move |(o, ..)| *o == owner);
        all.filter_map(|(_, _, token)| Some((*token, self.by_token.get(token)?)))
    }

    /// Returns the pending requests of `owner` on one file.
    pub(super) fn on_file(&self, owner: LocalOwner, inode: u64) -> impl Iterator<Item = Token> {
        let all = self.by_owner.range((owner, inode, Token(0))..=(owner, inode, Token(u64::MAX)));
        all.map(|(_, _, token)| *token)
    }

    /// Returns the other requests with the same owner and file whose ranges overlap that of `token`.
    pub(super) fn overlapping(&self, token: Token) -> Vec<(Token, Phase)> {
        let Some(Pending { inode, owner, range, .. }) = self.get(token) else { return Vec::new() };
        let mut overlapping = Vec::new();
        for other in self.on_file(*owner, *inode) {
            if other != token
                && let Some(pending) = self.get(other)
                && pending.range.overlaps(*range)
            {
                overlapping.push((other, pending.phase));
            }
        }
        overlapping
    }
}
