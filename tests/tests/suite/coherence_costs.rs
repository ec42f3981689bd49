//! Tests of the coherence protocol's message counts, deferred acks and handling of invalid messages.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use scifs::coherence::limits::CROWD_COPIES;
use scifs::coherence::{
    Body, Config, Confirm, Consistency, Data, Diff, DiffMessage, Effect, Engine, Epoch, Fault, FirstTouch,
    ForwardKind, ForwardedRequest, Grant, HeldAs, Input, LINE_BYTES, MapperId, Member, MemberNo, Message,
    Mode, NoReplicas, PageId, PageReport, ReadAhead, SegmentId, Strict, Token, View, Wanted,
};
use scifs_tests::model::runs::handle_checked;
use scios::Nanos;

const PROCESS: MapperId = MapperId(1);

/// A cluster with immediate message delivery and immediate, batched revocation.
struct Net {
    engines: Vec<Engine>,
    messages: Vec<(MemberNo, MemberNo, Message)>,
    installed: Vec<(usize, PageId)>,
    /// Defers completion acks until the next message to the same member or a `FlushAcks`.
    defer_acks: bool,
    deferred: Vec<(MemberNo, MemberNo, Message)>,
    flush_requested: HashSet<(MemberNo, PageId)>,
    consistency: Consistency,
    diffs_done: usize,
}

fn page(index: u32) -> PageId {
    PageId { segment: SegmentId(7), index }
}

fn read_ahead(first: u32, run: u16, mode: Mode, wanted: Wanted) -> Input {
    Input::ReadAhead(ReadAhead { page: page(first), run, mode, consistency: Consistency::Strict, wanted })
}

fn one_byte_diff() -> Diff {
    diff_of_byte(0)
}

fn diff_of_byte(at: usize) -> Diff {
    let mut line = [0; LINE_BYTES];
    line[at] = 1;
    Diff::take(&mut [0; LINE_BYTES], &line).expect("a byte differs")
}

impl Net {
    fn new(nodes: u32) -> Self {
        let members = (0..nodes).map(|no| Member::contributor(MemberNo(no), Epoch(0))).collect();
        let view = View::new(Epoch(1), members);
        let config = Arc::new(Config {
            hold_min: Duration::ZERO,
            crowd_copies: CROWD_COPIES,
            placement: Arc::new(FirstTouch),
            protocol: Arc::new(Strict),
            replicas: Arc::new(NoReplicas),
            unflushed: Arc::default(),
            mutation: None,
        });
        let engine = |no| Engine::new(MemberNo(no), Arc::clone(&config), view.clone()).0;
        Self {
            engines: (0..nodes).map(engine).collect(),
            messages: Vec::new(),
            installed: Vec::new(),
            defer_acks: false,
            deferred: Vec::new(),
            flush_requested: HashSet::new(),
            consistency: Consistency::Strict,
            diffs_done: 0,
        }
    }

    /// Creates a cluster in which all nodes map the lazy pages of one extent, which node 0 has written.
    fn sharing_lazily(nodes: u32, credit: u8) -> Self {
        let mut net = Self { consistency: Consistency::lazy(credit), ..Self::new(nodes) };
        for node in 0..nodes as usize {
            let mode = if node == 0 { Mode::Write } else { Mode::Read };
            for index in 0..512 {
                net.fault(node, page(index), mode, 1);
            }
        }
        net.count();
        net
    }

    /// Stores to pages and performs a release. Returns the number of diffs.
    fn store_and_release(&mut self, node: usize, pages: &[PageId]) -> usize {
        for page in pages.iter() {
            self.fault(node, *page, Mode::Write, 1);
        }
        let twinned = pages.iter().filter(|page| self.engines[node].needs_twin(**page));
        let diffs: Vec<_> = twinned.map(|page| (*page, one_byte_diff())).collect();
        let submitted = diffs.len();
        self.feed(node, Input::Diffs { diffs, token: Token(0) });
        assert_eq!(std::mem::take(&mut self.diffs_done), submitted);
        submitted
    }

    fn fault(&mut self, node: usize, page: PageId, mode: Mode, run: u16) {
        let fault = Fault {
            keep: false,
            page,
            mapper: PROCESS,
            mode,
            overwrite: false,
            run,
            token: Token(0),
            consistency: self.consistency,
        };
        self.feed(node, Input::Fault(fault));
    }

    /// Feeds an input to a node and runs the cluster until it is quiescent.
    fn feed(&mut self, node: usize, input: Input) {
        self.feed_all(VecDeque::from([(node, input)]));
    }

    /// Works like `feed` for inputs that occur at the same time.
    fn feed_all(&mut self, mut todo: VecDeque<(usize, Input)>) {
        while let Some((node, input)) = todo.pop_front() {
            let effects = handle_checked(&mut self.engines[node], Nanos::ZERO, input).unwrap();
            let mut released: Vec<(PageId, u16, MapperId, Option<Mode>)> = Vec::new();
            let mut release = |page: PageId, mapper: MapperId, left: Option<Mode>| match released.last_mut() {
                Some((first, run, m, l))
                    if (*m, *l) == (mapper, left)
                        && first.offset_in_extent(u32::from(*run)) == Some(page) =>
                {
                    *run += 1;
                }
                _ => released.push((page, 1, mapper, left)),
            };
            for effect in effects {
                match effect {
                    Effect::Send { to, message } => {
                        let from = MemberNo(node as u32);
                        let defer = self.defer_acks
                            && matches!(message.body, Body::GrantAck | Body::Unblock)
                            && !self.flush_requested.remove(&(from, message.page));
                        self.deferred.push((from, to, message));
                        if !defer {
                            todo.extend(self.flush(from, Some(to)));
                        }
                    }
                    Effect::FlushAcks { member, page } => {
                        if self.engines[member.0 as usize].page(page).is_some_and(|page| page.busy) {
                            self.flush_requested.insert((member, page));
                        }
                        todo.extend(self.flush(member, None));
                    }
                    Effect::Revoke { page, mapper } => release(page, mapper, None),
                    Effect::Downgrade { page, mapper } => release(page, mapper, Some(Mode::Read)),
                    Effect::ContinueRecovery => todo.push_back((node, Input::ContinueRecovery)),
                    Effect::Install { page, .. } => self.installed.push((node, page)),
                    Effect::DiffDone { lost: false, .. } => self.diffs_done += 1,
                    Effect::ProtocolViolation { why, .. } => panic!("{why}"),
                    _ => {}
                }
            }
            let released = released.into_iter();
            todo.extend(
                released.map(|(page, run, mapper, left)| (node, Input::Released { page, run, mapper, left })),
            );
        }
    }

    fn flush(&mut self, from: MemberNo, to: Option<MemberNo>) -> Vec<(usize, Input)> {
        let selected =
            |sent: &mut (MemberNo, MemberNo, Message)| sent.0 == from && to.is_none_or(|to| sent.1 == to);
        let flushed: Vec<_> = self.deferred.extract_if(.., selected).collect();
        self.messages.extend(flushed.iter().cloned());
        flushed
            .into_iter()
            .map(|(from, to, message)| (to.0 as usize, Input::Message { from, message }))
            .collect()
    }

    /// Starts the next epoch without the last node, which has failed. Returns the extents and pages reported.
    fn fail_last_node(&mut self) -> (usize, usize) {
        self.count();
        self.engines.pop();
        let member = |no| Member::contributor(MemberNo(no), Epoch(0));
        let members = (0..self.engines.len() as u32).map(member).collect();
        let epoch = self.engines[0].epoch().next();
        let view = View { last_absent: Some(epoch), ..View::new(epoch, members) };
        for node in 0..self.engines.len() {
            self.feed(node, Input::View(view.clone()));
        }
        assert!(!self.engines.iter().any(Engine::recovering));
        self.messages.iter().fold((0, 0), |(extents, pages), (.., message)| match &message.body {
            Body::Report(report) => (extents + report.extents.len(), pages),
            Body::PageList(list) => (extents, pages + list.len()),
            _ => (extents, pages),
        })
    }

    fn count(&mut self) -> usize {
        std::mem::take(&mut self.messages).len()
    }
}

#[test]
fn private_pages_need_no_messages_after_home_lookup() {
    let mut net = Net::new(3);
    net.fault(1, page(0), Mode::Write, 1);
    net.count();
    for index in 0..512 {
        net.fault(1, page(index), Mode::Read, 1);
        net.fault(1, page(index), Mode::Write, 1);
    }
    assert_eq!(net.count(), 0);
}

#[test]
fn departure_costs_only_what_the_departed_node_held_or_managed() {
    const EXTENTS: u32 = 400;
    let mut net = Net::new(9);
    for extent in 0..EXTENTS {
        net.fault(0, page(extent * 512), Mode::Write, 16);
        net.fault(1, page(extent * 512), Mode::Read, 16);
    }
    net.fault(7, page(0), Mode::Read, 1);
    // The empty node was the registrar of about a ninth of the extents.
    let (extents, pages) = net.fail_last_node();
    assert!((1..4 * 4 * EXTENTS as usize / 7).contains(&extents), "{extents}");
    assert_eq!(pages, 0);
    assert_eq!(net.fail_last_node().1, 16, "only the extent that node 7 read is rebuilt");
}

#[test]
fn a_fault_waits_for_three_messages_at_most() {
    let mut net = Net::new(3);
    net.fault(0, page(0), Mode::Write, 1);
    for node in [1, 2] {
        net.fault(node, page(1), Mode::Read, 1);
    }
    net.fault(1, page(0), Mode::Write, 1);
    net.count();
    // Home 0, owner 1, requester 2. The acks follow the three messages on the critical path.
    net.fault(2, page(0), Mode::Write, 1);
    let bodies: Vec<_> = std::mem::take(&mut net.messages).into_iter().map(|(.., m)| m.body).collect();
    assert!(
        matches!(
            bodies[..],
            [
                Body::Get { .. },
                Body::Forward(ForwardedRequest { kind: ForwardKind::FwdGetExclusive, .. }),
                Body::Grant(_),
                Body::GrantAck,
                Body::Unblock
            ]
        ),
        "{bodies:?}"
    );
}

/// Redundant copies must remain evictable, or the peers may have no memory for the pages being handed over.
#[test]
fn leaving_home_allows_eviction_of_all_but_the_last_remote_copy() {
    let mut net = Net::new(4);
    net.fault(0, page(0), Mode::Write, 1);
    for node in 1..4 {
        net.fault(node, page(0), Mode::Read, 1);
    }
    net.feed(0, Input::Leave);
    for node in 1..4 {
        net.feed(node, Input::Released { page: page(0), run: 1, mapper: PROCESS, left: None });
        net.feed(node, Input::Evict { page: page(0), run: 1 });
    }
    let copies: Vec<_> = (1..4).filter(|node| net.engines[*node].page(page(0)).is_some()).collect();
    assert_eq!(copies, [3]);
}

#[test]
fn deferred_acks_never_stall_a_fault() {
    let mut net = Net::new(4);
    net.defer_acks = true;
    let mut number = 88_172_645_463_325_252_u64;
    for _ in 0..20_000 {
        number ^= number << 13;
        number ^= number >> 7;
        number ^= number << 17;
        let node = number as usize % 4;
        let page = page((number >> 8) as u32 % 3);
        let mode = if number >> 16 & 1 == 0 { Mode::Read } else { Mode::Write };
        net.installed.clear();
        net.fault(node, page, mode, 1);
        assert!(net.installed.contains(&(node, page)), "node {node} stalled on {page:?}: {:?}", net.deferred);
    }
}

#[test]
fn a_run_of_pages_is_one_message_each_way() {
    let mut net = Net::new(2);
    for index in 0..64 {
        net.fault(0, page(index), Mode::Write, 1);
    }
    net.fault(1, page(100), Mode::Read, 1);
    net.count();
    net.installed.clear();
    net.fault(1, page(0), Mode::Read, 16);
    assert_eq!(net.count(), 2, "{:?}", net.messages);
    assert_eq!(net.installed.len(), 16);
}

#[test]
fn no_node_sends_more_than_one_copy_of_a_broadcast() {
    const PAGES: u16 = 32;
    for nodes in [64, 256, 1024] {
        for is_simultaneous in [true, false] {
            let mut net = Net::new(nodes);
            net.fault(0, page(0), Mode::Write, PAGES);
            net.count();
            // An order that is unrelated to the member numbers.
            let readers = (1..nodes as usize).map(|n| n * 37 % nodes as usize);
            let requests = readers.map(|node| (node, read_ahead(0, PAGES, Mode::Read, Wanted::All)));
            if is_simultaneous {
                net.feed_all(requests.collect());
            } else {
                for (node, request) in requests {
                    net.feed(node, request);
                }
            }
            assert!(net.engines.iter().all(|engine| engine.pages().count() == usize::from(PAGES)));
            let mut pages_sent = vec![0; nodes as usize];
            for (from, _, message) in &net.messages {
                if message.body.carries_pages() {
                    pages_sent[from.0 as usize] += message.run;
                }
            }
            assert_eq!(pages_sent.iter().max(), Some(&PAGES), "{nodes} nodes");
        }
    }
}

#[test]
fn a_reader_that_another_supplies_costs_the_home_three_messages() {
    let mut net = Net::new(3);
    net.fault(0, page(0), Mode::Write, 257);
    net.feed(1, read_ahead(0, 256, Mode::Read, Wanted::All));
    // The supplier's copies differ, because it has mapped some of them.
    net.fault(1, page(100), Mode::Read, 20);
    net.fault(2, page(256), Mode::Read, 1);
    net.count();
    net.feed(2, read_ahead(0, 256, Mode::Read, Wanted::All));
    let at_home = net.messages.iter().filter(|(from, to, _)| from.0 == 0 || to.0 == 0);
    let bodies: Vec<_> = at_home.map(|(.., message)| &message.body).collect();
    assert!(
        matches!(bodies[..], [Body::GetAhead { .. }, Body::Forward(_), Body::GrantsReceived]),
        "{bodies:?}"
    );
}

#[test]
fn tentative_readahead_takes_only_untouched_pages() {
    let mut net = Net::new(2);
    net.fault(0, page(20), Mode::Write, 10);
    net.feed(1, read_ahead(0, 40, Mode::Write, Wanted::Unheld));
    let held = |node: usize| net.engines[node].pages().map(|view| view.page.index).collect::<Vec<_>>();
    assert_eq!(held(0), Vec::from_iter(20..30));
    assert_eq!(held(1), Vec::from_iter((0..20).chain(30..40)));
}

#[test]
fn readahead_of_written_pages_fills_no_holes() {
    let mut net = Net::new(2);
    net.fault(0, page(20), Mode::Write, 10);
    net.fault(0, page(5), Mode::Read, 1);
    net.feed(1, read_ahead(0, 40, Mode::Read, Wanted::Written));
    assert!(net.engines[1].pages().map(|view| view.page.index).eq(20..30));
}

#[test]
fn a_uniform_extent_takes_one_record_for_each_role() {
    let mut net = Net::new(2);
    let records = |net: &Net| [0, 1].map(|node| net.engines[node].records());
    net.fault(0, page(0), Mode::Write, 512);
    net.feed(1, read_ahead(0, 512, Mode::Read, Wanted::All));
    assert_eq!(records(&net), [2, 1]);
    net.fault(0, page(7), Mode::Write, 1);
    assert_eq!(records(&net), [6, 2]);
    net.feed(0, Input::Released { page: page(0), run: 512, mapper: PROCESS, left: None });
    net.feed(1, read_ahead(0, 7, Mode::Write, Wanted::All));
    net.feed(1, read_ahead(8, 504, Mode::Write, Wanted::All));
    assert_eq!(records(&net), [4, 2]);
}

#[test]
fn a_reduction_takes_at_most_five_messages_for_each_node_and_drops_no_copy() {
    for (nodes, writers_per_page) in [(16, 1), (16, 4), (32, 32)] {
        let mut net = Net::sharing_lazily(nodes, 64);
        let nodes = nodes as usize;
        let part = |node: usize| page((node / writers_per_page) as u32);
        for node in 0..nodes {
            net.fault(node, part(node), Mode::Write, 1);
            net.feed(
                node,
                Input::EarlyDiffs { diffs: vec![(part(node), diff_of_byte(node))], token: Token(0) },
            );
        }
        assert_eq!(net.diffs_done, 0);
        net.feed_all((0..nodes).map(|node| (node, Input::Propagate)).collect());
        assert_eq!(net.diffs_done, nodes);
        assert!(net.messages.len() <= 5 * nodes, "{} messages for {nodes} nodes", net.messages.len());
        assert!(net.engines.iter().all(|engine| engine.pages().count() == 512));
    }
}

#[test]
fn the_updates_of_a_page_grow_linearly_with_its_writers() {
    for nodes in [8, 32] {
        let mut net = Net::sharing_lazily(nodes, 64);
        let writers = 0..nodes as usize;
        for node in writers.clone() {
            net.fault(node, page(0), Mode::Write, 1);
        }
        net.count();
        let diff = || Input::Diffs { diffs: vec![(page(0), one_byte_diff())], token: Token(0) };
        net.feed_all(writers.map(|node| (node, diff())).collect());
        assert_eq!(net.diffs_done, nodes as usize);
        let messages = net.count();
        assert!(messages <= 6 * nodes as usize, "{messages} messages for {nodes} writers");
    }
}

#[test]
fn two_hundred_sharers_are_tracked_and_invalidated() {
    let mut net = Net::new(200);
    net.fault(0, page(0), Mode::Write, 1);
    for node in 1..200 {
        net.fault(node, page(0), Mode::Read, 1);
    }
    net.count();
    net.fault(150, page(0), Mode::Write, 1);
    let acks =
        net.messages.iter().filter(|(_, to, m)| m.body == Body::InvAck && *to == MemberNo(150)).count();
    assert_eq!(acks, 199);
    let holders = net.engines.iter().filter(|e| e.page(page(0)).is_some()).count();
    assert_eq!(holders, 1);
}

#[test]
fn a_release_of_scattered_pages_takes_one_message_per_hop() {
    let pages: Vec<_> = (0..512).step_by(3).map(page).collect();
    for (nodes, messages) in [(2, 2), (3, 4), (4, 6)] {
        let mut net = Net::sharing_lazily(nodes, 1);
        assert_eq!(net.store_and_release(1, &pages), pages.len());
        assert_eq!(net.count(), messages, "{nodes} nodes");
    }
}

#[test]
fn a_release_makes_other_nodes_refetch_only_the_pages_that_changed() {
    for (credit, expected) in [(0, vec![page(7), page(300)]), (1, vec![])] {
        let mut net = Net::sharing_lazily(3, credit);
        net.store_and_release(1, &[page(7), page(300)]);
        let is_fetched = |page: &PageId| {
            net.count();
            net.fault(2, *page, Mode::Read, 1);
            net.count() > 0
        };
        assert_eq!((0..512).map(page).filter(is_fetched).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_sole_writer_owns_its_pages_once_the_readers_credit_is_used_up() {
    let pages: Vec<_> = (0..8).map(page).collect();
    for credit in [0, 3] {
        let mut net = Net::sharing_lazily(3, credit);
        for _ in 0..=credit {
            assert_eq!(net.store_and_release(1, &pages), pages.len());
        }
        net.count();
        assert_eq!((net.store_and_release(1, &pages), net.count()), (0, 0));
    }
}

#[test]
fn random_messages_are_rejected_without_panic() {
    let mut net = Net::new(3);
    for node in 0..3 {
        net.fault(node, page(0), Mode::Write, 2);
        net.fault(node, page(600), Mode::Read, 2);
    }
    let mut number = 88_172_645_463_325_252_u64;
    let mut random = |below: u64| {
        number ^= number << 13;
        number ^= number >> 7;
        number ^= number << 17;
        number % below
    };
    let mut rejected = 0;
    for _ in 0..200_000 {
        let mode = if random(2) == 0 { Mode::Read } else { Mode::Write };
        let kind = [
            ForwardKind::FwdGetShared,
            ForwardKind::FwdGetExclusive,
            ForwardKind::Invalidate,
            ForwardKind::Evict,
        ][random(4) as usize];
        let data = [Data::Upgrade, Data::Zero, Data::Carried, Data::Omitted][random(4) as usize];
        let confirm = [Confirm::None, Confirm::PreviousOwner, Confirm::Home][random(3) as usize];
        let to = MemberNo(random(70_000) as u32);
        let acks = random(70_000) as u16;
        let version = random(u64::MAX);
        let body = match random(27) {
            0 => Body::HomeLookup,
            1 => Body::HomeReply { home: to },
            2 => Body::HomeBackup { home: to },
            3 => Body::HomeBackupAck,
            4 => Body::Get { mode, overwrite: random(2) == 0, is_for_cache: random(2) == 0 },
            5 => Body::Forward(ForwardedRequest {
                kind,
                to,
                acks,
                version,
                overwrite: random(2) == 0,
                is_ahead: random(2) == 0,
                keeps_fallback: random(2) == 0,
                is_for_cache: random(2) == 0,
            }),
            6 => Body::Grant(Grant { mode, data, acks, version, confirm }),
            7 => Body::PageLost,
            8 => Body::InvAck,
            9 => Body::GrantAck,
            10 => Body::Unblock,
            11 => Body::Put,
            12 => Body::Resolve { keep: random(2) == 0 },
            13 => Body::ReportAck,
            14 => Body::PageQuery,
            15 => Body::PageList([PageReport { offset: acks, held: HeldAs::Retained(to.0), version }].into()),
            16 => Body::Discard,
            17 => Body::GetLazy,
            21 => Body::Refetch { version },
            22 => Body::GetAhead {
                mode,
                lazy: random(2) == 0,
                wanted: [Wanted::All, Wanted::Unheld, Wanted::Written][random(3) as usize],
            },
            23 => Body::Declined,
            24 => Body::GrantsSent,
            25 => Body::GrantsReceived,
            18..21 => {
                let diff = one_byte_diff();
                let flag = random(2) == 0;
                let item = match random(10) {
                    0 => DiffMessage::Diff(diff),
                    1 => DiffMessage::Update { diff, version, may_drop: flag, is_crowded: random(2) == 0 },
                    2 => DiffMessage::UpdateAck { dropped: flag },
                    3 => DiffMessage::DiffAck { version, alone: flag, is_widely_shared: flag },
                    4 => DiffMessage::DiffLost,
                    5 => DiffMessage::Logged { diff, version },
                    6 => DiffMessage::Replay { diff, version },
                    7 => DiffMessage::EarlyDiff(diff),
                    8 => DiffMessage::Propagate,
                    _ => DiffMessage::RelayInvAck { to },
                };
                Body::Diffs([([0, 1, acks][random(3) as usize], item)].into_iter().collect())
            }
            _ => Body::Report(Default::default()),
        };
        let page =
            PageId { segment: SegmentId(7 + random(2)), index: [0, 1, 600, u32::MAX][random(4) as usize] };
        let run = if matches!(body, Body::Diffs(_)) { random(3) } else { random(20) } as u16;
        let message = Message { epoch: Epoch(random(3)), page, run, body };
        let from = MemberNo(random(4) as u32);
        let effects = net.engines[0].handle(Nanos::ZERO, Input::Message { from, message });
        rejected +=
            usize::from(effects.as_slice().iter().any(|e| matches!(e, Effect::ProtocolViolation { .. })));
    }
    assert!(rejected > 50_000, "{rejected}");
}
