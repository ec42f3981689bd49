//! The state of in-flight requests. There is one request type for each of the engine's mappers.

mod access;
mod early_diffs;
mod fault;
mod release;
mod write_gate;
mod write_ledger;

use std::sync::Arc;

pub use access::PendingWrite;
pub(super) use access::{Access, AccessDone, AccessKind, part_of};
pub(super) use fault::{CacheFault, ProcessFault};
pub use fault::{FaultRange, MapGrant, ReceivedPage};
pub(super) use release::{Release, Releases};
pub use write_gate::WriteGate;
pub(super) use write_gate::WritePermit;
pub use write_ledger::{CutPages, DirtyFile, WriteLedger};

use super::file::File;
use crate::coherence::Mode;

/// A request for one page, while it waits for memory or for the engine.
pub(crate) enum PageRequest {
    /// The page with this index in a direct read or write (`MapperId::DIRECT`).
    Access(Arc<Access>, u32),
    /// A fault on the FUSE path (`MapperId::FILE`).
    Cache(CacheFault),
    /// A fault on the fast path (`MapperId::VM`).
    Process(ProcessFault),
}

impl PageRequest {
    pub(crate) fn file(&self) -> &File {
        match self {
            Self::Access(access, _) => &access.file,
            Self::Cache(fault) => &fault.file,
            Self::Process(fault) => &fault.file,
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        let mode = match self {
            Self::Access(access, _) => access.mode(),
            Self::Cache(fault) => fault.mode(),
            Self::Process(fault) => fault.mode,
        };
        mode == Mode::Write
    }
}
