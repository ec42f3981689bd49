//! Deliberate bugs that the simulator must catch. Compiled only with the `mutations` feature.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// The reply to a GETATTR or a LOOKUP may change the kernel's size.
    ResizeByReply,
    /// New permissions are left to a reply, which the kernel may ignore.
    PermissionsByReply,
    /// The kernel may get the new link count before it applies the reply to an UNLINK.
    IgnoreRemovals,
    /// The size is raised although the reply to a SETATTR may not have been applied yet.
    ExtendDuringForcedReply,
    /// A refresh counts as the proof for a forced reply that it may have overtaken.
    IgnoreMarks,
    /// Only the inode's lock proves a forced reply applied, although a GETATTR may be holding it.
    WaitForLock,
    /// Writeback is accepted for bytes that the kernel may have zeroed.
    NoCrops,
    /// A page whose writeback is cropped stays in the cache when the file grows.
    KeepCroppedPages,
    /// The reply to a WRITE counts as applied as soon as it has been sent.
    TrustWrites,
    /// The size is raised before the cropped pages have been dropped.
    ExtendOverCrops,
}
