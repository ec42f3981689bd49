//! One-sided writes: a node opens some memory to one peer, whose NIC then fills it without a copy.

use crate::memory::RegionSlice;

/// A remote address and the key that gives access to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remote {
    pub address: u64,
    pub key: u32,
}

/// The one-sided operations of one connection.
///
/// Both pin the pages that a slice has at the time of the call, and keep a clone of the slice meanwhile. If a
/// hole is punched there afterwards, the NIC goes on using the old pages. Both may be refused for lack of
/// resources, and the caller must then use messages.
pub trait OneSided: Send + Sync {
    /// Creates a key with which the peer can write to `memory`, and to nothing else.
    fn open(&self, memory: &RegionSlice) -> Option<Box<dyn WriteAccess>>;

    /// Starts writing `from` to the peer's memory, and returns whether it has. No later message arrives
    /// before the data. A write with a revoked key breaks the connection.
    fn write(&self, from: &RegionSlice, to: Remote) -> bool;
}

/// A peer's permission to write to some memory. Dropping it revokes the key at once.
pub trait WriteAccess: Send {
    fn remote(&self) -> Remote;
}
