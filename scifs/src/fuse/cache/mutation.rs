//! Deliberate bugs that the simulator must catch. Compiled only with the `mutations` feature.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A recall leaves the attributes in the kernel.
    KeepAttributes,
    /// A recall that overtakes the grant of its lease has no effect, although the lease is returned.
    UseRecalledGrant,
    /// A node keeps using a lease while its own command changes the fact.
    UseSuspendedLease,
    /// A lookup is answered from the local replica without a lease on the name.
    LookUpWithoutLease,
    /// The leases stay in use after a command whose outcome is unknown.
    TrustUndecidedCommand,
    /// The attributes stay in the kernel when the node's membership lease ends.
    OutliveMembership,
}
