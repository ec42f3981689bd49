//! The numbers of the messages that SciFS sends between nodes.

/// Identifies the type of a message on the wire. One enum lists them all, so that the compiler rejects a number
/// that is used twice. SciOS reserves the numbers below 256.
#[derive(Clone, Copy, Debug)]
#[repr(u16)]
pub(crate) enum MessageKind {
    // See `pager/WIRE.md`.
    Coherence = 256,
    FlushAcks = 261,
    // See `sync/WIRE.md`.
    Lock = 288,
    Futex = 304,
}
