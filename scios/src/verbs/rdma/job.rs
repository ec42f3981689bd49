//! Messages and operations waiting to be posted, and the resources they require.

use std::sync::Arc;

use super::ffi::{Registration, Remote, Sge, WorkKind};
use crate::verbs::OpId;

#[derive(Debug)]
pub(super) enum Job {
    Message(Box<[u8]>),
    Operation(Operation),
}

/// A validated one-sided operation whose local memory is registered.
#[derive(Debug)]
pub(super) struct Operation {
    pub(super) id: OpId,
    pub(super) kind: OperationKind,
    /// Local buffers. Empty for atomics, which store their result in a send buffer slot.
    pub(super) sges: Vec<Sge>,
    /// Keeps the local memory registered until the operation completes.
    pub(super) registrations: Vec<Arc<Registration>>,
    /// The message that follows a `Place`.
    pub(super) head: Option<Box<[u8]>>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum OperationKind {
    Read { from: Remote },
    Write { into: Remote },
    WriteImm { into: Remote, imm: u32 },
    CompareAndSwap { at: Remote, expected: u64, new: u64 },
    FetchAdd { at: Remote, add: u64 },
}

/// Resources required to post a job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Requirements {
    pub(super) work_requests: u64,
    /// Consumes a receive buffer at the peer, and therefore a credit.
    pub(super) message: bool,
    /// Required send buffer size, or 0 if no buffer is needed.
    pub(super) slot_bytes: usize,
}

/// Per-message overhead charged against the send queue limit, so that empty messages are bounded too.
pub(super) const MESSAGE_COST_BYTES: usize = 64;

/// Size of an atomic's result.
pub(super) const ATOMIC_BYTES: usize = 8;

impl OperationKind {
    pub(super) fn is_atomic(self) -> bool {
        matches!(self, Self::CompareAndSwap { .. } | Self::FetchAdd { .. })
    }

    pub(super) fn work(self) -> WorkKind<'static> {
        match self {
            Self::Read { from } => WorkKind::Read { from },
            Self::Write { into } => WorkKind::Write { into },
            Self::WriteImm { into, imm } => WorkKind::WriteImm { into, imm },
            Self::CompareAndSwap { at, expected, new } => WorkKind::CompareAndSwap { at, expected, new },
            Self::FetchAdd { at, add } => WorkKind::FetchAdd { at, add },
        }
    }
}

impl Operation {
    pub(super) fn head_bytes(&self) -> usize {
        self.head.as_ref().map_or(0, |head| head.len())
    }

    pub(super) fn needs(&self, inline_bytes: usize) -> Requirements {
        let slot_bytes = match &self.head {
            Some(head) => message_needs(head.len(), inline_bytes).slot_bytes,
            None if self.kind.is_atomic() => ATOMIC_BYTES,
            None => 0,
        };
        let message = self.head.is_some() || matches!(self.kind, OperationKind::WriteImm { .. });
        Requirements { work_requests: 1 + u64::from(self.head.is_some()), message, slot_bytes }
    }
}

impl Job {
    pub(super) fn needs(&self, inline_bytes: usize) -> Requirements {
        match self {
            Self::Message(bytes) => message_needs(bytes.len(), inline_bytes),
            Self::Operation(operation) => operation.needs(inline_bytes),
        }
    }
}

/// Returns the requirements of a message. Short messages are sent inline and need no buffer.
pub(super) fn message_needs(bytes: usize, inline_bytes: usize) -> Requirements {
    let slot_bytes = if bytes <= inline_bytes { 0 } else { bytes };
    Requirements { work_requests: 1, message: true, slot_bytes }
}
