//! The state that a node keeps from one incarnation to the next.

use std::sync::Arc;

use scios::memory::Memory;

use super::incarnations::Incarnations;
use super::orphans::Orphans;
use crate::pager::FileTable;

/// Shared by the node's services and its front end.
#[derive(Clone, Debug)]
pub struct NodeState {
    pub(crate) files: Arc<FileTable>,
    pub(crate) incarnations: Arc<Incarnations>,
    pub(crate) orphans: Arc<Orphans>,
}

impl NodeState {
    pub fn new(memory: &Arc<Memory>, is_client: bool) -> Self {
        Self {
            files: FileTable::for_role(memory, is_client),
            incarnations: Arc::default(),
            orphans: Arc::default(),
        }
    }
}
