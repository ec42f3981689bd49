//! Recovery after an epoch change. Every node discards its tables, reports its held locks to the new
//! registrars and resends its pending operations. A registrar defers operations until all members have
//! reported, then serves the oldest first.

use std::collections::{BTreeMap, BTreeSet};

use super::limits::LIST_ITEMS_MAX;
use super::local_locks::LocalLocks;
use super::message::{Body, HeldReport, TableOp};
use super::protocol::Context;
use crate::peers::MemberNo;
use crate::procedure::mutant;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recovery {
    awaiting: BTreeSet<MemberNo>,
    deferred: Vec<DeferredRequest>,
}

/// A request that the registrar cannot forward yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct DeferredRequest {
    pub(super) from: MemberNo,
    pub(super) inode: u64,
    pub(super) op: TableOp,
}

impl Recovery {
    pub(super) fn new(cx: &Context) -> Self {
        Self { awaiting: cx.members().collect(), deferred: Vec::new() }
    }

    pub(super) fn defer(&mut self, request: DeferredRequest) {
        self.deferred.push(request);
    }

    /// Stops waiting for a member. After the last one, returns the deferred requests, oldest first.
    pub(super) fn on_reported(&mut self, cx: &Context, from: MemberNo) -> Option<Vec<DeferredRequest>> {
        self.awaiting.remove(&from);
        if !self.awaiting.is_empty() {
            return None;
        }
        // The sort must be stable: an owner may have sent an unlock followed by a lock in this epoch.
        let now = cx.epoch();
        self.deferred.sort_by_key(|request| match &request.op {
            TableOp::Acquire(acquire) => acquire.since.min(now),
            _ => now,
        });
        Some(std::mem::take(&mut self.deferred))
    }
}

/// Sends every member the local locks on the files it is the registrar of, or an empty report if there
/// are none.
pub(super) fn send_reports(cx: &mut Context, locks: &LocalLocks) {
    let mut reports: BTreeMap<MemberNo, Vec<HeldReport>> =
        cx.members().map(|member| (member, Vec::new())).collect();
    let hide = usize::from(mutant!(cx, OmitOneLock));
    for report in locks.report().skip(hide) {
        reports.entry(cx.registrar(report.inode)).or_default().push(report);
    }
    for (to, mut held) in reports {
        loop {
            let rest = held.split_off(held.len().min(LIST_ITEMS_MAX));
            let last = rest.is_empty();
            cx.send(to, Body::Report { held, last });
            if last {
                break;
            }
            held = rest;
        }
    }
}
