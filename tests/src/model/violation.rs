//! The errors reported by the model checker and the simulator.

use scifs::coherence::{MemberNo, PageId, Violation as EngineViolation};
use thiserror::Error;

use super::contents::{Contents, Value};

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    #[error("{page:?}: writable while also mapped on {other:?}")]
    SingleWriter { page: PageId, other: MemberNo },
    #[error("{page:?}: stale read: got write {got}, expected {last}")]
    StaleRead { page: PageId, got: Value, last: Value },
    #[error("{page:?}: stale byte {at} on {node:?}: got {got}, expected one of {expected:?}")]
    StaleByte { page: PageId, at: u8, node: MemberNo, got: u8, expected: Vec<u8> },
    #[error("{page:?}: the copies differ in a quiescent cluster: {copies:?}")]
    Diverged { page: PageId, copies: [Contents; 2] },
    #[error("{0:?}: a diff was lost although no member failed, or a replica is complete")]
    SpuriousDiffLoss(MemberNo),
    #[error("{page:?}: new writer's version {version} is not greater than {last}")]
    VersionReused { page: PageId, version: u64, last: u64 },
    #[error("{0:?}: page data is missing")]
    MissingData(PageId),
    #[error("{0:?}: the supplier's frame changed while its grant was in flight")]
    UnstableFrame(PageId),
    #[error("{0:?}: frame freed while mapped")]
    FreedWhileMapped(PageId),
    #[error("{0:?}: lost although only survivors held it")]
    SpuriousLoss(PageId),
    #[error("{0:?}: still undecided although every failed member has returned")]
    NotRestored(PageId),
    #[error("{0:?}: unavailable or undecided although a replica is complete")]
    NotRecovered(PageId),
    #[error("{0:?}: deadlock: request still pending in a quiescent cluster")]
    Deadlock(PageId),
    #[error("{page:?}: directory mismatch: found {home}, but the holders are {holders}")]
    DirectoryMismatch { page: PageId, home: String, holders: String },
    #[error("{0:?}: deadlock: recovery is incomplete in a quiescent cluster")]
    StuckRecovery(MemberNo),
    #[error("{0:?}: deadlock: a replication job is incomplete in a quiescent cluster")]
    StuckJob(MemberNo),
    #[error("livelock: the state graph has a cycle")]
    Cycle,
    #[error("{page:?}: protocol violation reported for correct peer {peer:?}: {why}")]
    Protocol { peer: MemberNo, page: PageId, why: EngineViolation },
    #[error("a run of pages was not handled like its single pages: {0}")]
    RunDiffers(String),
    #[error("a node reported a skipped view")]
    Rejoin,
    #[error("history is not sequentially consistent: {0}")]
    NotSequential(String),
    #[error("more than {0} states: raise the limit or reduce the scope")]
    StateLimit(usize),
    #[error("simulation did not terminate within {0} events")]
    EventLimit(usize),
}
