//! Deliberate bugs that the simulator must catch. Compiled only with the `mutations` feature.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A reply counts as applied as soon as it has been sent.
    IgnoreUnappliedReplies,
    /// A recall leaves the attributes in the kernel.
    KeepAttributes,
    /// A recall that overtakes the grant of its lease has no effect, although the lease is returned.
    UseRecalledGrant,
    /// The new name of a cached entry is not recorded.
    ForgetRenamedEntry,
    /// Local processes may use a cached name while a local command changes it.
    NoGateForOwnChanges,
    /// Path walks may enter a directory that has an outdated entry.
    OpenGate,
    /// An outdated entry is only expired, although a reply under way may give it a new timeout.
    NeverInvalidate,
    /// A recall waits for the lock of a directory whatever its holder is waiting for.
    WaitForLockedDirectory,
    /// The leases stay in use after a command whose outcome is unknown.
    TrustUndecidedCommand,
    /// The attributes stay in the kernel when the node's membership lease ends.
    OutliveMembership,
}
