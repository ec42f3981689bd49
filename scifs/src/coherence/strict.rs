//! The `strict` protocol: single writer or multiple readers, with write invalidation.
//!
//! A writer waits for every invalidation ack, so all accesses are ordered in real time and a read returns the
//! latest write.
//!
//! ```text
//! State          Read by C                      Write by C (other sharers are invalidated)
//! Untouched      Shared{C}, zero fill           Exclusive(C), zero fill
//! Shared(set)    Shared(set+C), from a sharer   Exclusive(C), upgrade or from a sharer
//! Exclusive(A)   Shared{A,C}, from A            Exclusive(C), from A
//! Lost           error                          error, unless C overwrites the whole page
//! ```

use super::copyset::CopySet;
use super::ids::{MapperId, Mode};
use super::message::ForwardKind;
use super::protocol::{GetRequest, Holders, Plan, Protocol, Revocation, Source};
use crate::peers::MemberNo;

#[derive(Clone, Copy, Debug)]
pub struct Strict;

impl Protocol for Strict {
    fn plan(&self, holders: &Holders, home: MemberNo, request: GetRequest) -> Plan {
        match request.mode {
            Mode::Read => read(holders, home, request.requester),
            Mode::Write => write(holders, home, request),
        }
    }

    fn revoke_for_forward(&self, held: Mode, kind: ForwardKind) -> Revocation {
        match (kind, held) {
            (ForwardKind::FwdGetShared, Mode::Read) => Revocation::Nothing,
            (ForwardKind::FwdGetShared, Mode::Write) => Revocation::Write,
            (ForwardKind::FwdGetExclusive | ForwardKind::Invalidate | ForwardKind::Evict, _) => {
                Revocation::All
            }
        }
    }

    /// Applies the single-writer rule between the page cache, which has a private copy, and the other
    /// mappers. Those share the frame, so the hardware keeps them coherent.
    fn revoke_for_local(&self, holder: (MapperId, Mode), wanted: (MapperId, Mode)) -> Revocation {
        let (current_mapper, current_mode) = holder;
        let (next_mapper, next_mode) = wanted;
        if current_mapper.has_private_copy() == next_mapper.has_private_copy() {
            return Revocation::Nothing;
        }
        match (current_mode, next_mode) {
            (Mode::Read, Mode::Read) => Revocation::Nothing,
            (Mode::Write, Mode::Read) => Revocation::Write,
            (_, Mode::Write) => Revocation::All,
        }
    }
}

fn read(holders: &Holders, home: MemberNo, requester: MemberNo) -> Plan {
    let source = match holders {
        Holders::Lost => Source::Lost,
        Holders::Untouched => Source::Zero,
        held if held.contains(requester) => Source::Requester,
        Holders::Exclusive(owner) => Source::From(*owner),
        Holders::Shared(set) => supplier(set, home),
    };
    let after = match source {
        Source::Lost | Source::Requester => holders.clone(),
        Source::Zero | Source::From(_) => {
            let mut sharers = members_of(holders);
            sharers.insert(requester);
            Holders::Shared(sharers)
        }
    };
    Plan { source, invalidate: CopySet::default(), after }
}

fn write(holders: &Holders, home: MemberNo, request: GetRequest) -> Plan {
    let source = match holders {
        Holders::Lost if !request.overwrite => {
            return Plan { source: Source::Lost, invalidate: CopySet::default(), after: Holders::Lost };
        }
        held if held.contains(request.requester) => Source::Requester,
        Holders::Lost | Holders::Untouched => Source::Zero,
        Holders::Exclusive(owner) => Source::From(*owner),
        Holders::Shared(set) => supplier(set, home),
    };
    let mut invalidate = members_of(holders);
    invalidate.remove(request.requester);
    // The transfer itself takes away the supplier's copy.
    if let Source::From(supplier) = source {
        invalidate.remove(supplier);
    }
    Plan { source, invalidate, after: Holders::Exclusive(request.requester) }
}

fn members_of(holders: &Holders) -> CopySet {
    match holders {
        Holders::Shared(set) => set.clone(),
        Holders::Exclusive(owner) => CopySet::one(*owner),
        Holders::Untouched | Holders::Lost => CopySet::default(),
    }
}

/// Picks the sharer that supplies the data, preferring the home because that saves a hop.
fn supplier(set: &CopySet, home: MemberNo) -> Source {
    let supplier = if set.contains(home) { Some(home) } else { set.first() };
    supplier.map_or(Source::Zero, Source::From)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOME: MemberNo = MemberNo(0);

    fn shared(members: &[u32]) -> Holders {
        Holders::Shared(members.iter().map(|m| MemberNo(*m)).collect())
    }

    fn request(requester: u32, mode: Mode) -> GetRequest {
        GetRequest::new(MemberNo(requester), mode)
    }

    #[test]
    fn write_invalidates_all_other_sharers() {
        let plan = Strict.plan(&shared(&[0, 1, 2, 3]), HOME, request(2, Mode::Write));
        assert_eq!(plan.source, Source::Requester);
        assert_eq!(plan.invalidate, [0, 1, 3].map(MemberNo).into_iter().collect());
        assert_eq!(plan.after, Holders::Exclusive(MemberNo(2)));
        let plan = Strict.plan(&shared(&[1, 3]), HOME, request(2, Mode::Write));
        assert_eq!(plan.source, Source::From(MemberNo(1)));
        assert_eq!(plan.invalidate, CopySet::one(MemberNo(3)));
    }

    #[test]
    fn read_downgrades_only_the_owner() {
        let plan = Strict.plan(&Holders::Exclusive(MemberNo(1)), HOME, request(2, Mode::Read));
        assert_eq!((plan.source, plan.after), (Source::From(MemberNo(1)), shared(&[1, 2])));
        assert_eq!(Strict.revoke_for_forward(Mode::Write, ForwardKind::FwdGetShared), Revocation::Write);
        assert_eq!(Strict.revoke_for_forward(Mode::Read, ForwardKind::FwdGetShared), Revocation::Nothing);
    }

    #[test]
    fn lost_page_is_granted_only_for_a_full_overwrite() {
        for mode in [Mode::Read, Mode::Write] {
            assert_eq!(Strict.plan(&Holders::Lost, HOME, request(1, mode)).source, Source::Lost);
        }
        let plan =
            Strict.plan(&Holders::Lost, HOME, GetRequest { overwrite: true, ..request(1, Mode::Write) });
        assert_eq!((plan.source, plan.after), (Source::Zero, Holders::Exclusive(MemberNo(1))));
    }

    #[test]
    fn page_cache_coexists_with_other_mappers_only_for_reads() {
        let file = MapperId::FILE;
        let process = MapperId(7);
        let takes = |a, b| Strict.revoke_for_local(a, b);
        assert_eq!(takes((process, Mode::Write), (MapperId(8), Mode::Write)), Revocation::Nothing);
        assert_eq!(takes((file, Mode::Read), (process, Mode::Read)), Revocation::Nothing);
        assert_eq!(takes((file, Mode::Read), (process, Mode::Write)), Revocation::All);
        assert_eq!(takes((process, Mode::Write), (file, Mode::Read)), Revocation::Write);
        assert_eq!(takes((file, Mode::Write), (MapperId::DIRECT, Mode::Read)), Revocation::Write);
    }
}
