//! The extents that a node uses or is the home of. A node asks an extent's registrar (`registry.rs`) for the
//! home once, and caches the reply here.

use std::collections::{BTreeMap, btree_map};
use std::ops::RangeInclusive;

use super::btree::{btree_bytes, remove_keys};
use super::context::Context;
use super::copyset::CopySet;
use super::ids::{ExtentId, Segments};
use super::message::{Body, Doubt};
use crate::peers::{Epoch, MemberNo};

/// The extents whose home this node knows or is looking up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ExtentTable {
    extents: BTreeMap<ExtentId, ExtentState>,
}

/// What a node knows about an extent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ExtentState {
    /// `None` while the lookup is outstanding.
    pub(super) home: Option<MemberNo>,
    /// On the home: the epoch in which it inherited the extent, or 0.
    pub(super) homed_since: Epoch,
    /// On the home: the members that may hold pages.
    pub(super) users: CopySet,
    /// Set while the extent needs a rebuild or has lost pages. Other nodes learn it from a leaving home.
    pub(super) doubt: Option<Doubt>,
}

impl ExtentState {
    /// Returns whether pages without a directory entry are lost rather than untouched.
    pub(super) fn is_lost(&self) -> bool {
        self.doubt.is_some_and(|doubt| doubt.lost)
    }

    /// Records the home. Returns false if a different one is already known.
    pub(super) fn learn_home(&mut self, home: MemberNo) -> bool {
        *self.home.get_or_insert(home) == home
    }
}

impl ExtentTable {
    pub(super) fn len(&self) -> usize {
        self.extents.len()
    }

    pub(super) fn get(&self, id: ExtentId) -> Option<&ExtentState> {
        self.extents.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: ExtentId) -> Option<&mut ExtentState> {
        self.extents.get_mut(&id)
    }

    pub(super) fn get_or_default(&mut self, id: ExtentId) -> &mut ExtentState {
        self.extents.entry(id).or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ExtentId, &ExtentState)> {
        self.extents.iter().map(|(id, extent)| (*id, extent))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (ExtentId, &mut ExtentState)> {
        self.extents.iter_mut().map(|(id, extent)| (*id, extent))
    }

    pub(super) fn range(
        &self,
        ids: RangeInclusive<ExtentId>,
    ) -> impl Iterator<Item = (ExtentId, &ExtentState)> {
        self.extents.range(ids).map(|(id, extent)| (*id, extent))
    }

    pub(super) fn home(&self, id: ExtentId) -> Option<MemberNo> {
        self.get(id)?.home
    }

    /// Returns the members that may hold pages of an extent that is homed on this node.
    pub(super) fn users(&self, id: ExtentId) -> CopySet {
        self.get(id).map(|extent| extent.users.clone()).unwrap_or_default()
    }

    /// Asks the registrar for an extent's home, unless the home is known or a lookup is outstanding.
    pub(super) fn look_up_home(&mut self, cx: &mut Context, id: ExtentId) {
        if let btree_map::Entry::Vacant(entry) = self.extents.entry(id) {
            entry.insert(ExtentState::default());
            let registrar = cx.env.registrars().registrar(id);
            cx.send(registrar, id.first(), Body::HomeLookup);
        }
    }

    /// Forgets the outstanding lookups, whose replies a new epoch drops.
    pub(super) fn abort_lookups(&mut self) {
        self.extents.retain(|_, extent| extent.home.is_some());
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        remove_keys(&mut self.extents, segments.extents());
    }

    pub(super) fn heap_bytes(&self) -> usize {
        btree_bytes(&self.extents)
    }
}
