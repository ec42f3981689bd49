//! Node identifiers, lane numbers and membership epochs.

use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroU64;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::limits::NODE_NAMES_MAX;

/// The names of recent members, oldest first. Process-wide, so that even the transports log peers by name.
static NAMES: RwLock<VecDeque<(NodeId, String)>> = RwLock::new(VecDeque::new());

/// Distinguishes the connections between two nodes. See [`Fabric::lanes`](crate::verbs::Fabric::lanes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Lane(pub u8);

impl Lane {
    /// The connection of the fabric itself. Its lanes are numbered from 1.
    pub const MAIN: Self = Self(0);
}

/// Identifies one incarnation of a node. It is chosen at random on startup, so peers cannot confuse a
/// restarted node, which has lost its memory, with its previous incarnation.
///
/// It is never zero, which raft-rs reserves as the invalid id.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId(NonZeroU64);

impl NodeId {
    /// Returns `None` if `raw` is zero.
    pub fn new(raw: u64) -> Option<Self> {
        NonZeroU64::new(raw).map(Self)
    }

    /// Generates an id with `getrandom(2)`.
    pub fn random() -> std::io::Result<Self> {
        loop {
            let mut bytes = [0u8; 8];
            let got = rustix::rand::getrandom(&mut bytes[..], rustix::rand::GetRandomFlags::empty())?;
            if got == bytes.len()
                && let Some(id) = Self::new(u64::from_le_bytes(bytes))
            {
                return Ok(id);
            }
        }
    }

    /// Makes `Display` print `name` instead of the hexadecimal id.
    pub(crate) fn set_name(self, name: &str) {
        let mut names = NAMES.write();
        if names.len() == NODE_NAMES_MAX {
            names.pop_front();
        }
        names.push_back((self, name.into()));
    }

    pub(crate) fn to_hex(self) -> String {
        format!("{:016x}", self.0)
    }

    pub fn get(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.read().iter().rfind(|(id, _)| id == self) {
            Some((_, name)) => f.write_str(name),
            None => f.write_str(&self.to_hex()),
        }
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({self})")
    }
}

/// The version of the membership view. It increases with every view change; zero means no view yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}", self.0)
    }
}
