//! Adapts the namespace to the cluster's byte-oriented [`StateMachine`] trait and dispatches its events.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::RwLock;
use scios::NodeId;
use scios::cluster::{StateMachine, View};

use super::attr::{Attr, Kind};
use super::barrier_tracker::BarrierTracker;
use super::command::Command;
use super::error::FsError;
use super::event::{Event, EventStatus, Observer};
use super::leases::Fact;
use super::query::QueryResult;
use super::state::{ApplyResult, Namespace};
use super::wire::{BarrierAck, encode_outcome};
use crate::peers::NodeView;

/// State shared by a node's replica and client.
pub(super) struct Shared {
    pub(super) local_id: NodeId,
    pub(super) namespace: RwLock<Namespace>,
    pub(super) barriers: BarrierTracker,
    pub(super) observer: Arc<dyn Observer>,
}

impl Shared {
    /// Delivers the events of an applied log entry and tracks their completion.
    fn emit(&self, index: u64, events: Vec<Event>) {
        self.observer.set_heap_bytes(self.namespace.read().heap_bytes());
        for event in events {
            self.barriers.begin(index, &event);
            if self.observer.event(index, event) == EventStatus::Done {
                self.barriers.done(index);
            }
        }
        self.barriers.applied(index);
    }

    pub(super) fn recall_leases(&self, facts: &[Fact]) {
        if let Some(holder) = self.observer.lease_holder() {
            holder.recall(facts);
        }
    }

    pub(super) fn reply_to_barriers(&self) {
        self.barriers.reply_ready(|inode| BarrierAck {
            is_open: self.observer.is_open(inode),
            has_short_mappings: self.observer.has_short_mappings(inode),
        });
    }

    /// Merges this node's unreported writes into a query result that reflects the log up to `index`.
    pub(super) fn merge_result(&self, index: u64, mut result: QueryResult) -> QueryResult {
        match &mut result {
            QueryResult::Attr(attr) => {
                // A write may have been reported and forgotten since the query. The replica then has it.
                let replica = self.namespace.read();
                let newer = if replica.applied() > index { replica.attr(attr.inode) } else { None };
                *attr = newer.unwrap_or(*attr);
                self.merge_attr(if newer.is_some() { replica.applied() } else { index }, attr);
            }
            QueryResult::File(info) => self.merge_attr(index, &mut info.attr),
            _ => {}
        }
        result
    }

    pub(super) fn merge_attr(&self, index: u64, attr: &mut Attr) {
        if attr.kind == Kind::File {
            self.observer.merge_local_writes(index, attr);
        }
    }
}

/// This node's replica of the namespace.
pub(super) struct Replica(pub(super) Arc<Shared>);

impl StateMachine for Replica {
    fn apply(&mut self, index: u64, proposer: NodeId, command: &[u8]) -> Vec<u8> {
        let command = Command::decode(command);
        let mut namespace = self.0.namespace.write();
        let ApplyResult { result, events, changes } = match command {
            Ok(command) => namespace.apply(index, &command),
            // Decoding is deterministic, so every member skips the same commands.
            Err(error) => {
                tracing::warn!(index, "skipping malformed namespace command: {error}");
                namespace.skip(index);
                ApplyResult { result: Err(FsError::Malformed), events: Vec::new(), changes: Vec::new() }
            }
        };
        self.0.observer.changed(namespace.revision(), changes, proposer == self.0.local_id);
        drop(namespace);
        self.0.emit(index, events);
        // Cannot fail: an outcome has no length-limited fields.
        encode_outcome(index, &result).unwrap_or_default()
    }

    fn members_changed(&mut self, index: u64, view: &View) {
        let members: BTreeSet<u32> = view.members().map(|member| member.number).collect();
        let mut namespace = self.0.namespace.write();
        if namespace.members != members {
            namespace.skip(index);
        }
        if let Some(member) = view.handed_over {
            namespace.on_handed_over(member);
        }
        let events = namespace.set_members(members);
        namespace.set_anchors(&NodeView::of(view).to_engine());
        namespace.checkpoints.on_view(view);
        // The revision begins with the first view, and jumps in a forced recovery.
        self.0.observer.changed(namespace.revision(), Vec::new(), false);
        drop(namespace);
        self.0.emit(index, events);
    }

    fn recovered(&mut self) {
        self.0.namespace.write().on_forced_recovery();
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.namespace.read().snapshot()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let namespace = Namespace::from_snapshot(snapshot)
            .map_err(|error| format!("invalid namespace snapshot: {error}"))?;
        let index = namespace.applied();
        let events = namespace.replicas().past_rollbacks().chain([Event::Restored]).collect();
        let mut current = self.0.namespace.write();
        *current = namespace;
        self.0.observer.changed(current.revision(), Vec::new(), false);
        drop(current);
        self.0.emit(index, events);
        Ok(())
    }
}
