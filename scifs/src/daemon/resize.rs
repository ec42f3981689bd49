//! Changes the memory that a running node donates. Reclaim then lowers the budget step by step.

use indicatif::HumanBytes;

use crate::namespace::limits::MEMORY_SHARE_DIVISOR;
use crate::services::Services;

#[derive(Debug, thiserror::Error)]
pub enum ResizeError {
    #[error("it is rejoining its cluster; retry shortly")]
    Rejoining,
    #[error(
        "the cluster would lack {} for its data; delete files, add a node or choose a larger size",
        HumanBytes(*.0)
    )]
    Data(u64),
    #[error("every node needs at least {} for the cluster's metadata; choose a larger size", HumanBytes(*.0))]
    Metadata(u64),
}

/// Sets the target for the node's budget, unless the data would not fit any more.
pub(super) fn resize(services: &Services, bytes: u64) -> Result<(), ResizeError> {
    if bytes < services.memory.status().budget_bytes {
        let minimum = services.namespace.heap_bytes() as u64 * MEMORY_SHARE_DIVISOR;
        if bytes < minimum {
            return Err(ResizeError::Metadata(minimum));
        }
        if let missing @ 1.. = services.pager.queries().shortage(bytes, 0) {
            return Err(ResizeError::Data(missing));
        }
    }
    tracing::info!(bytes, "resizing the memory budget");
    services.memory.resize(bytes);
    Ok(())
}
