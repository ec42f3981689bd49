//! Tests of the queries and of `forget`. The model checker and the simulator test the protocol itself.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use scios::Nanos;

use super::Engine;
use crate::coherence::consistency::Consistency;
use crate::coherence::context::Config;
use crate::coherence::ids::{MapperId, Mode, PageId, SegmentId, Token};
use crate::coherence::input::{Effect, Fault, Input};
use crate::coherence::limits::CROWD_COPIES;
use crate::coherence::message::{Body, Message};
use crate::coherence::placement::{FirstTouch, NoReplicas};
use crate::coherence::strict::Strict;
use crate::peers::{Epoch, Member, MemberNo, View};

/// Creates the engine of member 0 in a cluster of `members`, with no hold time.
fn engine_of(members: &[u32]) -> Engine {
    engine_at(0, members)
}

fn engine_at(me: u32, members: &[u32]) -> Engine {
    let config = Config {
        hold_min: Duration::ZERO,
        crowd_copies: CROWD_COPIES,
        placement: Arc::new(FirstTouch),
        protocol: Arc::new(Strict),
        replicas: Arc::new(NoReplicas),
        unflushed: Arc::default(),
        #[cfg(feature = "mutations")]
        mutation: None,
    };
    let member = |no: &u32| Member::contributor(MemberNo(*no), Epoch(0));
    let view = View::new(Epoch(1), members.iter().map(member).collect());
    Engine::new(MemberNo(me), Arc::new(config), view).0
}

fn fault(segment: u64, token: u64) -> Input {
    fault_of(MapperId::FILE, segment, token)
}

fn fault_of(mapper: MapperId, segment: u64, token: u64) -> Input {
    let page = PageId { segment: SegmentId(segment), index: 7 };
    let token = Token(token);
    Input::Fault(Fault {
        consistency: Consistency::Strict,
        page,
        mapper,
        mode: Mode::Write,
        overwrite: false,
        keep: false,
        run: 1,
        token,
    })
}

/// Gives a member an input, and delivers the resulting messages until none is left.
fn settle(engines: &mut [Engine], member: u32, input: Input) {
    let mut inputs = VecDeque::from([(MemberNo(member), input)]);
    while let Some((from, input)) = inputs.pop_front() {
        for effect in engines[from.0 as usize].handle(Nanos(1), input).as_slice() {
            if let Effect::Send { to, message } = effect {
                inputs.push_back((*to, Input::Message { from, message: message.clone() }));
            }
        }
    }
}

#[test]
fn owner_knows_whether_a_page_cache_waits_for_the_end_of_its_hold_time() {
    let page = PageId { segment: SegmentId(1), index: 7 };
    let cases = [(1, MapperId::VM, false), (1, MapperId::FILE, true), (0, MapperId::FILE, true)];
    for (member, mapper, is_awaited) in cases {
        let mut engines = [engine_at(0, &[0, 1]), engine_at(1, &[0, 1])];
        settle(&mut engines, 0, fault_of(MapperId::VM, 1, 1));
        settle(&mut engines, 0, Input::Hold { page, until: Nanos(1000) });
        settle(&mut engines, member, fault_of(mapper, 1, 2));
        assert_eq!(engines[0].is_awaited_by_cache(page), is_awaited, "{mapper:?} of member {member}");
    }
}

#[test]
fn forget_discards_only_the_given_segments() {
    let mut engine = engine_of(&[0]);
    for segment in 1..=4 {
        engine.handle(Nanos(1), fault(segment, segment));
    }
    assert_eq!(engine.pages().count(), 4);
    assert!(engine.forget(SegmentId(2)..=SegmentId(3)).is_empty());
    let left: Vec<_> = engine.pages().map(|page| page.page.segment.0).collect();
    assert_eq!(left, [1, 4]);
    assert_eq!(engine.homes().count(), 2);
    assert_eq!((engine.roles.extents.len(), engine.roles.registry.len()), (2, 2));
}

/// A registrar would otherwise give a forgotten extent a second home.
#[test]
fn forget_discards_the_messages_that_wait_for_their_epoch() {
    let mut engine = engine_of(&[0, 1]);
    for segment in 1..=20 {
        let page = PageId { segment: SegmentId(segment), index: 0 };
        let message = Message { epoch: Epoch(2), page, run: 1, body: Body::HomeLookup };
        engine.handle(Nanos(1), Input::Message { from: MemberNo(1), message });
    }
    engine.forget(SegmentId(2)..=SegmentId(20));
    let left: Vec<_> = engine.future_messages.iter().map(|future| future.message.page.segment).collect();
    assert_eq!(left, [SegmentId(1)]);
}

#[test]
fn forget_returns_pending_faults() {
    let mut engine = engine_of(&[0, 1]);
    let segment = (1..).find(|s| {
        let sent = engine.handle(Nanos(1), fault(*s, *s));
        matches!(sent.as_slice(), [Effect::Send { to: MemberNo(1), .. }])
    });
    let segment = SegmentId(segment.unwrap());
    let page = PageId { segment, index: 7 };
    assert_eq!(engine.forget(segment..=segment), [(page, Token(segment.0))]);
    assert!(engine.page(page).is_none() && engine.home(page).is_none());
}

#[test]
fn forgotten_segment_reads_as_zeros() {
    let mut engine = engine_of(&[0]);
    engine.handle(Nanos(1), fault(1, 1));
    engine.forget(SegmentId(0)..=SegmentId(u64::MAX));
    let effects = engine.handle(Nanos(2), fault(1, 2));
    let zeroed = |e: &Effect| matches!(e, Effect::Zero { .. });
    assert!(effects.as_slice().iter().any(zeroed), "{effects:?}");
}

#[test]
fn run_ends_at_the_first_mismatching_page() {
    let mut engine = engine_of(&[0]);
    let page = |index| PageId { segment: SegmentId(1), index };
    let last = page(0).extent().last().index;
    for (index, mode) in [
        (3, Mode::Read),
        (4, Mode::Read),
        (5, Mode::Write),
        (7, Mode::Read),
        (last, Mode::Read),
        (last + 1, Mode::Read),
    ] {
        let token = Token(index.into());
        engine.handle(
            Nanos(1),
            Input::Fault(Fault {
                consistency: Consistency::Strict,
                page: page(index),
                mapper: MapperId::VM,
                mode,
                overwrite: false,
                keep: false,
                run: 1,
                token,
            }),
        );
    }
    let accessible = |first, pages| engine.accessible_run(page(first), pages, MapperId::VM, Mode::Read);
    let mapped = |first, mode| engine.mapped_run(page(first), 64, MapperId::VM, |has| has == mode);
    assert_eq!(
        [accessible(3, 64), accessible(3, 2), accessible(3, 0), accessible(6, 64), accessible(last, 64)],
        [3, 2, 0, 0, 1]
    );
    assert_eq!([mapped(3, Mode::Read), mapped(3, Mode::Write), mapped(5, Mode::Write)], [2, 0, 1]);
}
