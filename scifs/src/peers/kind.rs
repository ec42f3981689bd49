//! The numbers of the messages that SciFS sends between nodes.

/// Identifies a call or a one-way message on the wire. One enum lists them all, so that the compiler rejects a
/// number that is used twice. SciOS reserves the numbers below 256.
#[derive(Clone, Copy, Debug)]
#[repr(u16)]
pub(crate) enum MessageKind {
    // See `pager/WIRE.md`.
    Coherence = 256,
    DirectoryQuery = 257,
    ResidencyQuery = 259,
    FlushAcks = 261,
    CopyQuery = 262,
    Transfer = 263,
    ScrubQuery = 264,
    CapacityQuery = 268,
    HotQuery = 270,
    // See `namespace/WIRE.md`.
    NamespaceQuery = 272,
    Barrier = 274,
    RecallSize = 276,
    RecallLeases = 278,
    // See `sync/WIRE.md`.
    Lock = 288,
    Futex = 304,
    Message = 464,
    // See `replication/DESIGN.md`.
    FetchReplicas = 320,
    FlushReplicas = 322,
    FileCutStep = 324,
    // See `checkpoint/WIRE.md`.
    CutStep = 352,
    // See `gateway/WIRE.md`.
    GatewayTicket = 480,
    // See `daemon/WIRE.md`.
    ShutdownStep = 336,
    DrainStep = 368,
    SampleQuery = 432,
    MapQuery = 434,
}
