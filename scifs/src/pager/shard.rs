//! One slice of the page space: an engine, and who waits for its answers. Everything here is behind the shard's lock.

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};
use scios::NodeId;

use super::access::Waiting;
use super::limits::SHARDS;
use super::peers::Roster;
use super::pocket::Pocket;
use super::spare::Spare;
use super::tokens::Tokens;
use super::word::HeldBack;
use crate::coherence::{Engine, ExtentId, Message, PageId};

#[derive(Default)]
pub(super) struct Shard {
    /// From the first view with this node in it on, until the membership ends.
    pub(super) engine: Option<Engine>,
    pub(super) ended: bool,
    pub(super) waiting: Tokens<Waiting>,
    pub(super) roster: Arc<Roster>,
    /// What nodes said that are no members yet as far as this shard knows, in order.
    pub(super) strangers: VecDeque<Stranger>,
    /// What was said that nobody waits for, in order. Heard before anything else about the same page.
    pub(super) word: Vec<Stranger>,
    /// Pages that the kernel is dropping, and whether it has asked for the page again in the meantime.
    pub(super) dropping: FxHashMap<PageId, bool>,
    pub(super) held_back: HeldBack,
    /// Pages of which somebody waits for word.
    pub(super) urged: FxHashSet<PageId>,
    /// Pages that are being taken from programs, by one thread each. Until that is over they are given to none.
    pub(super) withheld: FxHashSet<PageId>,
    /// Frames without a page.
    pub(super) spare: Spare,
    /// Pages without a frame.
    pub(super) pocket: Pocket,
}

impl Shard {
    pub(super) fn new(pocket: Pocket) -> Self {
        Self { pocket, ..Self::default() }
    }
}

pub(super) struct Stranger {
    pub(super) node: NodeId,
    pub(super) message: Message,
}

pub(super) fn number_of(extent: ExtentId) -> usize {
    extent.hash() as usize % SHARDS
}
