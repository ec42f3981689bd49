//! Deadlock detection for POSIX locks. One node of the cluster runs all searches, one at a time.
//!
//! A search starts when a request blocks and others may be waiting for its owner. The detector builds the
//! wait-for graph by querying one owner after another. The replies are not a consistent snapshot, so if they
//! contain a cycle it makes a second pass. An edge seen in both passes existed throughout the interval
//! between them, so a cycle of such edges is a real deadlock, and the request is aborted. Conversely, a real
//! deadlock persists, so both passes for the request that closed the cycle see it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ids::Owner;
use super::message::{Body, DeadlockCheck, Edge, TableOp, WaitReason};
use super::protocol::Context;
use crate::procedure::mutant;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Detector {
    queue: VecDeque<DeadlockCheck>,
    search: Option<Box<Search>>,
    /// The number of the latest pass. Messages carry it in their `search` field.
    last_pass: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Search {
    check: DeadlockCheck,
    pass: u64,
    /// The edges of the first pass, set during the second.
    first: Option<BTreeSet<Edge>>,
    edges: BTreeSet<Edge>,
    queried: BTreeSet<Owner>,
    /// The number of outstanding `WaitCount` replies.
    unanswered: usize,
    /// The number of edge lists announced by `WaitCount` replies so far.
    lists_expected: u64,
    lists_received: u64,
    /// A `Bypass` is outstanding.
    bypassing: bool,
}

impl Search {
    fn has_all_replies(&self) -> bool {
        self.unanswered == 0 && self.lists_received == self.lists_expected
    }

    fn owner(&self) -> Owner {
        Owner { node: self.check.waiter.node, local: self.check.owner }
    }
}

impl Detector {
    pub(super) fn on_deadlock_check(&mut self, cx: &mut Context, check: DeadlockCheck) {
        self.queue.push_back(check);
        if self.search.is_none() {
            self.next_search(cx);
        }
    }

    fn next_search(&mut self, cx: &mut Context) {
        self.search = None;
        if let Some(check) = self.queue.pop_front() {
            self.begin_pass(cx, check, None);
        }
    }

    fn begin_pass(&mut self, cx: &mut Context, check: DeadlockCheck, first: Option<BTreeSet<Edge>>) {
        self.last_pass += 1;
        let pass = self.last_pass;
        let DeadlockCheck { waiter, owner } = check;
        let queried = BTreeSet::from([Owner { node: waiter.node, local: owner }]);
        let edges = BTreeSet::new();
        let search = Search {
            check,
            pass,
            first,
            edges,
            queried,
            unanswered: 1,
            lists_expected: 0,
            lists_received: 0,
            bypassing: false,
        };
        self.search = Some(Box::new(search));
        let query = Body::QueryWaits { search: pass, owner, only: Some(waiter.token) };
        cx.send(waiter.node, query);
    }

    /// Returns the current search, or `None` if `pass` is stale.
    fn search_for(&mut self, pass: u64) -> Option<&mut Search> {
        self.search.as_deref_mut().filter(|search| search.pass == pass)
    }

    pub(super) fn on_wait_count(&mut self, cx: &mut Context, pass: u64, requests: u32) {
        let Some(search) = self.search_for(pass) else { return };
        search.unanswered = search.unanswered.saturating_sub(1);
        search.lists_expected += u64::from(requests);
        self.finish_pass(cx);
    }

    pub(super) fn on_edges(&mut self, cx: &mut Context, pass: u64, edges: Vec<Edge>, last: bool) {
        let Some(search) = self.search_for(pass) else { return };
        let mut new_owners = Vec::new();
        for edge in edges {
            search.edges.insert(edge);
            if search.queried.insert(edge.to) {
                search.unanswered += 1;
                new_owners.push(edge.to);
            }
        }
        if last {
            search.lists_received += 1;
        }
        for Owner { node, local } in new_owners {
            cx.send(node, Body::QueryWaits { search: pass, owner: local, only: None });
        }
        self.finish_pass(cx);
    }

    fn finish_pass(&mut self, cx: &mut Context) {
        let single_pass = mutant!(cx, AbortAfterOnePass);
        let Some(search) = self.search.take_if(|search| search.has_all_replies()) else { return };
        let Search { check, ref edges, .. } = *search;
        let owner = search.owner();
        match &search.first {
            None if !edges.iter().any(|edge| edge.to == owner) => self.next_search(cx),
            None if !single_pass => self.begin_pass(cx, check, Some(search.edges)),
            first => {
                let first = first.as_ref().unwrap_or(edges);
                let stable_edges: Vec<_> = edges.intersection(first).copied().collect();
                self.resolve(cx, *search, &stable_edges);
            }
        }
    }

    fn resolve(&mut self, cx: &mut Context, search: Search, edges: &[Edge]) {
        let owner = search.owner();
        let check = search.check;
        let held = |edge: &&Edge| matches!(edge.reason, WaitReason::Holds { .. });
        if find_cycle(owner, edges.iter().filter(held)).is_some() {
            let skip_wait = mutant!(cx, DontWaitForVictim);
            let token = check.waiter.token;
            cx.send(check.waiter.node, Body::Abort { search: search.pass, token });
            // Hold back the next search until the victim has failed, so that it does not see the same cycle.
            self.search = Some(Box::new(search));
            if skip_wait {
                self.next_search(cx);
            }
            return;
        }
        let cycle = find_cycle(owner, edges.iter()).unwrap_or_default();
        match cycle.iter().find(|edge| !held(edge)) {
            // The cycle exists only because of FIFO ordering. Give up fairness rather than fail the request.
            Some(Edge { inode, waiter, .. }) => {
                let bypass = TableOp::Bypass { search: search.pass, waiter: *waiter };
                cx.send(cx.registrar(*inode), Body::Request { inode: *inode, op: bypass });
                self.search = Some(Box::new(Search { bypassing: true, ..search }));
            }
            None => self.next_search(cx),
        }
    }

    pub(super) fn on_resolved(&mut self, cx: &mut Context, pass: u64) {
        let Some(&mut Search { bypassing, check, .. }) = self.search_for(pass) else { return };
        if bypassing {
            // Search again: another cycle may remain after the bypass.
            self.begin_pass(cx, check, None);
        } else {
            self.next_search(cx);
        }
    }
}

/// Finds a cycle through `owner` by breadth-first search.
fn find_cycle<'a>(owner: Owner, edges: impl Iterator<Item = &'a Edge>) -> Option<Vec<Edge>> {
    let mut from: BTreeMap<Owner, Vec<Edge>> = BTreeMap::new();
    for edge in edges {
        from.entry(edge.from).or_default().push(*edge);
    }
    let mut incoming: BTreeMap<Owner, Edge> = BTreeMap::new();
    let mut next = VecDeque::from([owner]);
    while let Some(at) = next.pop_front() {
        for edge in from.get(&at).into_iter().flatten() {
            if incoming.contains_key(&edge.to) {
                continue;
            }
            incoming.insert(edge.to, *edge);
            if edge.to == owner {
                return Some(trace_cycle(owner, &incoming));
            }
            next.push_back(edge.to);
        }
    }
    None
}

fn trace_cycle(owner: Owner, incoming: &BTreeMap<Owner, Edge>) -> Vec<Edge> {
    let mut path = Vec::new();
    let mut at = owner;
    while let Some(edge) = incoming.get(&at) {
        path.push(*edge);
        at = edge.from;
        if at == owner {
            break;
        }
    }
    path
}
