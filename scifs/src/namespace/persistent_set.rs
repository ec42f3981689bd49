//! An ordered set whose clones share their memory: a B-tree that copies a node when it first changes it.
//!
//! Cloning takes constant time, and every other operation logarithmic time. Nodes are never merged, so the
//! height follows the largest size that the set has had.

use std::sync::Arc;

/// The most keys in a leaf, and children in a branch.
const FANOUT: usize = 64;

#[derive(Clone)]
pub(super) struct PersistentSet {
    root: Arc<Node>,
    len: usize,
}

/// Only the root may be empty, and then it is a leaf.
#[derive(Clone)]
enum Node {
    Leaf(Vec<u64>),
    Branch(Vec<Child>),
}

#[derive(Clone)]
struct Child {
    /// The smallest key below `node`.
    first: u64,
    node: Arc<Node>,
}

impl PersistentSet {
    pub(super) fn new() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns whether one set is an unchanged clone of the other.
    pub(super) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.root, &other.root)
    }

    /// Returns the greatest key that is at most `key`.
    pub(super) fn floor(&self, key: u64) -> Option<u64> {
        self.root.floor(key)
    }

    /// Iterates in ascending order over the keys that are at least `from`.
    pub(super) fn iter_from(&self, from: u64) -> impl Iterator<Item = u64> {
        std::iter::successors(self.root.ceiling(from), |key| self.root.ceiling(key.checked_add(1)?))
    }

    pub(super) fn insert(&mut self, key: u64) {
        if self.floor(key) == Some(key) {
            return;
        }
        self.len += 1;
        if let Some(right) = Arc::make_mut(&mut self.root).insert(key) {
            let left = Child::new(Arc::clone(&self.root));
            self.root = Arc::new(Node::Branch(vec![left, right]));
        }
    }

    pub(super) fn remove(&mut self, key: u64) {
        if self.floor(key) != Some(key) {
            return;
        }
        self.len -= 1;
        Arc::make_mut(&mut self.root).remove(key);
        while let Node::Branch(children) = &*self.root
            && let [only] = children.as_slice()
        {
            self.root = Arc::clone(&only.node);
        }
    }
}

impl Child {
    fn new(node: Arc<Node>) -> Self {
        Self { first: node.first().unwrap_or_default(), node }
    }
}

impl Node {
    fn first(&self) -> Option<u64> {
        match self {
            Self::Leaf(keys) => keys.first().copied(),
            Self::Branch(children) => children.first().map(|child| child.first),
        }
    }

    fn floor(&self, key: u64) -> Option<u64> {
        match self {
            Self::Leaf(keys) => keys[..keys.partition_point(|other| *other <= key)].last().copied(),
            Self::Branch(children) => children[position(children, key)].node.floor(key),
        }
    }

    fn ceiling(&self, key: u64) -> Option<u64> {
        match self {
            Self::Leaf(keys) => keys.get(keys.partition_point(|other| *other < key)).copied(),
            Self::Branch(children) => {
                let at = position(children, key);
                children[at].node.ceiling(key).or_else(|| Some(children.get(at + 1)?.first))
            }
        }
    }

    /// Inserts an absent key. Returns the upper half of this node if it had to be split.
    fn insert(&mut self, key: u64) -> Option<Child> {
        let upper_half = match self {
            Self::Leaf(keys) => {
                keys.insert(keys.partition_point(|other| *other < key), key);
                Self::Leaf(split_if_overfull(keys)?)
            }
            Self::Branch(children) => {
                let at = position(children, key);
                let child = &mut children[at];
                child.first = child.first.min(key);
                let sibling = Arc::make_mut(&mut child.node).insert(key)?;
                children.insert(at + 1, sibling);
                Self::Branch(split_if_overfull(children)?)
            }
        };
        Some(Child::new(Arc::new(upper_half)))
    }

    fn remove(&mut self, key: u64) {
        match self {
            Self::Leaf(keys) => keys.retain(|other| *other != key),
            Self::Branch(children) => {
                let at = position(children, key);
                let child = &mut children[at];
                Arc::make_mut(&mut child.node).remove(key);
                match child.node.first() {
                    Some(first) => child.first = first,
                    None => drop(children.remove(at)),
                }
            }
        }
    }
}

/// Returns the position of the child to which a key belongs.
fn position(children: &[Child], key: u64) -> usize {
    children.partition_point(|child| child.first <= key).saturating_sub(1)
}

fn split_if_overfull<T>(items: &mut Vec<T>) -> Option<Vec<T>> {
    if items.len() <= FANOUT {
        return None;
    }
    let upper_half = items.split_off(FANOUT / 2);
    // With ascending insertions, the lower half never grows again.
    items.shrink_to_fit();
    Some(upper_half)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Counts the nodes that belong to no other set.
    fn private_nodes(node: &Arc<Node>) -> usize {
        match &**node {
            _ if Arc::strong_count(node) > 1 => 0,
            Node::Leaf(_) => 1,
            Node::Branch(children) => {
                1 + children.iter().map(|child| private_nodes(&child.node)).sum::<usize>()
            }
        }
    }

    #[test]
    fn every_clone_matches_a_btree_set_while_the_original_grows_and_shrinks() {
        const KEYS: u64 = 20_011;
        let mut set = PersistentSet::new();
        let mut model = BTreeSet::new();
        let mut clones = Vec::new();
        // The multipliers permute the keys.
        for step in 0..2 * KEYS {
            if step < KEYS {
                set.insert(step * 7919 % KEYS * 3);
                model.insert(step * 7919 % KEYS * 3);
            } else {
                set.remove(step * 4001 % KEYS * 3);
                model.remove(&(step * 4001 % KEYS * 3));
            }
            let probe = step * 31 % (3 * KEYS);
            assert_eq!(set.floor(probe), model.range(..=probe).next_back().copied());
            assert_eq!(set.iter_from(probe).next(), model.range(probe..).next().copied());
            if step % 3000 == 0 {
                clones.push((set.clone(), model.clone()));
            }
        }
        clones.push((set, model));
        for (set, model) in clones {
            assert_eq!(set.len(), model.len());
            assert!(set.iter_from(0).eq(model));
        }
    }

    #[test]
    fn a_change_copies_only_the_path_to_its_key() {
        let mut set = PersistentSet::new();
        for key in 0..100_000 {
            set.insert(2 * key);
        }
        let mut changed = set.clone();
        changed.insert(77_777);
        assert_eq!(private_nodes(&changed.root), 4);
    }
}
