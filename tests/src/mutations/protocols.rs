//! Deliberately broken variants of the `strict` protocol.

use scifs::coherence::{
    ForwardKind, GetRequest, Holders, MapperId, MemberNo, Mode, Plan, Protocol, Revocation, Strict,
};

/// Lets the page cache and local processes write to a page concurrently.
#[derive(Clone, Copy, Debug)]
pub(super) struct IgnoreLocalConflicts;

/// Shares a page without downgrading its writable mappings.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShareWithoutDowngrade;

impl Protocol for IgnoreLocalConflicts {
    fn plan(&self, holders: &Holders, home: MemberNo, request: GetRequest) -> Plan {
        Strict.plan(holders, home, request)
    }

    fn revoke_for_forward(&self, held: Mode, kind: ForwardKind) -> Revocation {
        Strict.revoke_for_forward(held, kind)
    }

    fn revoke_for_local(&self, _: (MapperId, Mode), _: (MapperId, Mode)) -> Revocation {
        Revocation::Nothing
    }
}

impl Protocol for ShareWithoutDowngrade {
    fn plan(&self, holders: &Holders, home: MemberNo, request: GetRequest) -> Plan {
        Strict.plan(holders, home, request)
    }

    fn revoke_for_forward(&self, held: Mode, kind: ForwardKind) -> Revocation {
        if kind == ForwardKind::FwdGetShared {
            Revocation::Nothing
        } else {
            Strict.revoke_for_forward(held, kind)
        }
    }

    fn revoke_for_local(&self, holder: (MapperId, Mode), wanted: (MapperId, Mode)) -> Revocation {
        Strict.revoke_for_local(holder, wanted)
    }
}
