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
    /// The kernel may cache the attributes of a directory that has an outdated entry.
    CacheGatedDirectory,
    /// A recall waits for the lock of a directory whatever its holder is waiting for.
    WaitForLockedDirectory,
    /// The leases stay in use after a command whose outcome is unknown.
    TrustUndecidedCommand,
    /// A timeout may outlast the node's membership.
    OutliveMembership,
}
