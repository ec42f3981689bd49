//! Chooses the node that stores the next extent, and the one through which to reach that of a node that has
//! left.

use scifs_client::gateway::Store;

use crate::memory::EXTENT_BYTES;

#[derive(Debug, Default)]
pub(super) struct Nodes {
    listed: Vec<Store>,
    /// The members that have refused a write since they were listed.
    full: Vec<u32>,
}

impl Nodes {
    pub(super) fn new(listed: Vec<Store>) -> Self {
        Self { listed, full: Vec::new() }
    }

    pub(super) fn has(&self, member: u32) -> bool {
        self.listed.iter().any(|node| node.member == member)
    }

    pub(super) fn note_full(&mut self, member: u32) {
        self.full.push(member);
    }

    pub(super) fn has_room_elsewhere(&self) -> bool {
        self.listed.iter().any(|node| !node.is_local && !self.full.contains(&node.member))
    }

    /// Assigns an extent to the node with the most free memory. That of this host saves memory only if it
    /// spills, so it is the last resort.
    pub(super) fn assign(&mut self, may_be_local: bool) -> Option<u32> {
        let is_candidate =
            |node: &&mut Store| !self.full.contains(&node.member) && (may_be_local || !node.is_local);
        let best = self.listed.iter_mut().filter(is_candidate).max_by_key(rank)?;
        best.free_bytes = best.free_bytes.saturating_sub(EXTENT_BYTES as u64);
        Some(best.member)
    }

    /// Returns the member itself, unless it has left. Any node can then get the pages from their new holder.
    pub(super) fn route(&mut self, member: u32) -> Option<u32> {
        if self.has(member) {
            return Some(member);
        }
        self.listed.iter_mut().max_by_key(rank).map(|node| node.member)
    }
}

fn rank(node: &&mut Store) -> (bool, u64) {
    (!node.is_local, node.free_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_emptiest_other_node_is_used_first_and_the_local_one_last() {
        let node = |member, extents: u64| Store {
            member,
            is_local: member == 0,
            free_bytes: extents * EXTENT_BYTES as u64 + u64::from(member),
        };
        let mut nodes = Nodes::new(vec![node(0, 100), node(1, 3), node(2, 1)]);
        assert_eq!([(); 4].map(|()| nodes.assign(true)), [1, 1, 2, 1].map(Some));
        assert_eq!([nodes.route(1), nodes.route(7)], [Some(1), Some(2)]);
        nodes.note_full(1);
        nodes.note_full(2);
        assert_eq!([nodes.assign(false), nodes.assign(true)], [None, Some(0)]);
    }
}
