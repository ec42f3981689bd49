//! A deterministic, panic-safe wrapper around raft-rs's `RawNode`.
//!
//! It works around three behaviours of the library:
//! - raft-rs panics on invalid messages. [`validate`] rejects those, and any remaining panic is caught and
//!   returned as [`FatalError`].
//! - It draws election timeouts from the thread-local RNG. They are replaced by values derived from a seed.
//! - It sends heartbeats to every learner. Heartbeats to up-to-date learners are dropped.

use std::panic::{AssertUnwindSafe, catch_unwind};

use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot};
use raft::{Config, ProgressState, RawNode, StateRole};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::conf_change::{self, Change};
use super::log::Log;
use super::validate::{self, InvalidMessage};
use crate::NodeId;
use crate::cluster::timing::{ELECTION_TICKS, HEARTBEAT_TICKS};
use crate::limits::{
    APPEND_BYTES_MAX, APPENDS_IN_FLIGHT_MAX, LOG_ENTRIES_KEPT, LOG_ENTRIES_MAX,
    LOG_SNAPSHOT_RETENTION_FACTOR, LOG_STATE_BYTES_PER_ENTRY, UNCOMMITTED_BYTES_MAX,
};

/// A forced recovery skips this many terms, to outrank every election that a survivor may have seen.
const RECOVERY_TERM_GAP: u64 = 1 << 20;

/// The last entry of a log. A greater position is more up to date, as in Raft's elections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// An unrecoverable Raft failure. It ends the node's membership.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("fatal Raft error: {0}")]
pub(crate) struct FatalError(pub(crate) String);

/// A committed update to the replicated state.
#[derive(Debug)]
pub(crate) enum Committed<'a> {
    Snapshot { data: &'a [u8], index: u64 },
    Entry { index: u64, data: &'a [u8] },
}

pub(crate) struct RaftNode {
    node: RawNode<Log>,
    seed: u64,
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftNode").field("id", &self.node.raft.id).field("term", &self.term()).finish()
    }
}

impl RaftNode {
    /// Creates the only voter of a new cluster. `state` is the initial snapshot.
    pub(crate) fn bootstrap(me: NodeId, seed: u64, state: Vec<u8>) -> Result<Self, FatalError> {
        let mut snapshot = Snapshot { data: state.into(), ..Snapshot::default() };
        snapshot.mut_metadata().index = 1;
        snapshot.mut_metadata().term = 1;
        snapshot.mut_metadata().mut_conf_state().voters = vec![me.get()];
        let mut consensus = Self::new(me, seed, Log::from_snapshot(snapshot), 1)?;
        consensus.campaign()?;
        Ok(consensus)
    }

    /// Creates a newly admitted node with an empty log. The leader will send it a snapshot.
    pub(crate) fn join(me: NodeId, seed: u64) -> Result<Self, FatalError> {
        Self::new(me, seed, Log::empty(), 0)
    }

    fn new(me: NodeId, seed: u64, log: Log, applied: u64) -> Result<Self, FatalError> {
        let config = Config {
            id: me.get(),
            election_tick: ELECTION_TICKS,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied,
            max_size_per_msg: APPEND_BYTES_MAX as u64,
            max_inflight_msgs: APPENDS_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = catch_panic(|| RawNode::new(&config, log, &logger)).and_then(|r| r.map_err(fatal))?;
        let mut consensus = Self { node, seed };
        consensus.reset_election_timeout();
        Ok(consensus)
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        NodeId::new(self.node.raft.leader_id)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Returns whether this node is leader and has applied everything that earlier leaders committed.
    pub(crate) fn is_ready_leader(&self) -> bool {
        self.is_leader() && self.node.raft.apply_to_current_term()
    }

    pub(crate) fn applied(&self) -> u64 {
        self.node.raft.raft_log.applied
    }

    /// Returns whether every entry in the local log has been applied.
    pub(crate) fn has_applied_all(&self) -> bool {
        self.applied() == self.node.raft.raft_log.last_index()
    }

    pub(crate) fn conf(&self) -> &ConfState {
        self.node.store().conf()
    }

    /// Returns the voters; during joint consensus, those of the incoming configuration.
    pub(crate) fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.conf().voters.iter().copied().filter_map(NodeId::new)
    }

    /// Returns the voters of the outgoing configuration. Empty except during joint consensus.
    pub(crate) fn outgoing_voters(&self) -> impl Iterator<Item = NodeId> {
        self.conf().voters_outgoing.iter().copied().filter_map(NodeId::new)
    }

    /// Returns whether `id` votes in the incoming or the outgoing configuration.
    pub(crate) fn is_voter(&self, id: NodeId) -> bool {
        self.conf().voters.contains(&id.get()) || self.conf().voters_outgoing.contains(&id.get())
    }

    /// Returns whether `nodes` form a quorum in the current configuration.
    pub(crate) fn is_quorum(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        let nodes = nodes.into_iter().map(NodeId::get).collect();
        self.node.raft.prs().has_quorum(&nodes)
    }

    /// Returns whether a member has replicated nearly the whole log.
    pub(crate) fn is_caught_up(&self, id: NodeId) -> bool {
        let last = self.node.raft.raft_log.last_index();
        self.node
            .raft
            .prs()
            .get(id.get())
            .is_some_and(|pr| pr.matched > 0 && pr.matched + LOG_ENTRIES_KEPT >= last)
    }

    /// Returns the highest index known to be replicated on a member.
    pub(crate) fn matched(&self, id: NodeId) -> u64 {
        self.node.raft.prs().get(id.get()).map_or(0, |pr| pr.matched)
    }

    /// Advances time by one tick. A follower does not start an election while `suppress_election` is set.
    pub(crate) fn tick(&mut self, suppress_election: bool) -> Result<(), FatalError> {
        if suppress_election && !self.is_leader() {
            self.node.raft.election_elapsed = 0;
        }
        catch_panic(|| self.node.tick())?;
        self.reset_election_timeout();
        Ok(())
    }

    /// Validates and processes a peer's message.
    pub(crate) fn step(&mut self, message: Message) -> Result<Result<(), InvalidMessage>, FatalError> {
        if let Err(invalid) = validate::check(&self.node, &message) {
            return Ok(Err(invalid));
        }
        // An error only means that raft-rs ignored the message.
        let _ignored = catch_panic(|| self.node.step(message))?;
        self.reset_election_timeout();
        Ok(Ok(()))
    }

    /// Appends an entry. Returns false if this node is not the leader or has too many uncommitted entries.
    pub(crate) fn propose(&mut self, data: Vec<u8>) -> Result<bool, FatalError> {
        if !self.is_leader() {
            return Ok(false);
        }
        catch_panic(|| self.node.propose(Vec::new(), data)).map(|r| r.is_ok())
    }

    /// Returns whether a configuration change is pending. Only one may be in progress at a time.
    pub(crate) fn has_pending_change(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    pub(crate) fn is_joint(&self) -> bool {
        !self.conf().voters_outgoing.is_empty()
    }

    /// Proposes a configuration change. An empty list leaves joint consensus.
    pub(crate) fn propose_change(&mut self, changes: &[Change]) -> Result<bool, FatalError> {
        let change = conf_change::to_raft(changes, self.conf());
        let context = conf_change::encode(changes).map_err(fatal)?;
        catch_panic(|| self.node.propose_conf_change(context, change)).map(|r| r.is_ok())
    }

    pub(crate) fn position(&self) -> LogPosition {
        let log = &self.node.raft.raft_log;
        LogPosition { term: log.last_term(), index: log.last_index() }
    }

    pub(crate) fn campaign(&mut self) -> Result<(), FatalError> {
        catch_panic(|| self.node.campaign())?.map_err(fatal)
    }

    /// Starts a forced recovery: enters a new term and commits the whole local log, any entry of which the
    /// old leader may have committed.
    pub(crate) fn force_new_term(&mut self) -> Result<(), FatalError> {
        let term = self.term() + RECOVERY_TERM_GAP;
        catch_panic(|| self.node.raft.become_follower(term, raft::INVALID_ID))?;
        self.force_command(Vec::new())
    }

    /// Commits an entry without a quorum.
    pub(crate) fn force_command(&mut self, data: Vec<u8>) -> Result<(), FatalError> {
        self.force(Entry { data: data.into(), ..Entry::default() })
    }

    /// Commits, without a quorum, the changes that make `me` the only voter. The log must be fully applied.
    pub(crate) fn force_sole_voter(&mut self, me: NodeId) -> Result<(), FatalError> {
        let demoted = self.voters().filter(|id| *id != me).map(Change::AddLearner);
        let enter_joint = std::iter::once(Change::AddVoter(me)).chain(demoted).collect();
        let leave_joint = Vec::new;
        for changes in self.is_joint().then(leave_joint).into_iter().chain([enter_joint, leave_joint()]) {
            let context = conf_change::encode(&changes).map_err(fatal)?.into();
            self.force(Entry { entry_type: EntryType::EntryConfChangeV2, context, ..Entry::default() })?;
        }
        Ok(())
    }

    fn force(&mut self, entry: Entry) -> Result<(), FatalError> {
        let term = self.term();
        let index = self.position().index + 1;
        let log = &mut self.node.raft.raft_log;
        catch_panic(|| {
            log.append(&[Entry { term, index, ..entry }]);
            log.commit_to(index);
        })
    }

    pub(crate) fn step_down(&mut self) -> Result<(), FatalError> {
        let term = self.term();
        catch_panic(|| self.node.raft.become_follower(term, raft::INVALID_ID))
    }

    /// Starts a leadership transfer.
    pub(crate) fn transfer_leadership(&mut self, to: NodeId) -> Result<(), FatalError> {
        catch_panic(|| self.node.transfer_leader(to.get()))
    }

    /// Reports that messages to a member, including any snapshot, may have been lost.
    pub(crate) fn report_unreachable(&mut self, id: NodeId) -> Result<(), FatalError> {
        catch_panic(|| {
            self.node.report_unreachable(id.get());
            self.node.report_snapshot(id.get(), raft::SnapshotStatus::Failure);
        })
    }

    /// Drains raft-rs's `Ready` state: stores new entries, applies committed ones and emits messages.
    pub(crate) fn process_ready(
        &mut self,
        mut apply: impl FnMut(Committed<'_>),
        mut send: impl FnMut(NodeId, Message),
    ) -> Result<(), FatalError> {
        while self.node.has_ready() {
            catch_panic(|| self.process_one_ready(&mut apply, &mut send)).and_then(|r| r)?;
        }
        self.reset_election_timeout();
        Ok(())
    }

    fn process_one_ready(
        &mut self,
        apply: &mut impl FnMut(Committed<'_>),
        send: &mut impl FnMut(NodeId, Message),
    ) -> Result<(), FatalError> {
        let mut ready = self.node.ready();
        self.send_all(ready.take_messages(), send);
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            let index = snapshot.get_metadata().index;
            apply(Committed::Snapshot { data: &snapshot.data, index });
            self.node.mut_store().install(snapshot);
        }
        self.node.mut_store().append(ready.take_entries());
        if let Some(hard) = ready.hs() {
            self.node.mut_store().set_hard_state(hard.clone());
        }
        self.send_all(ready.take_persisted_messages(), send);
        self.apply_all(ready.take_committed_entries(), apply)?;
        let mut light = self.node.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.node.mut_store().set_commit(commit);
        }
        self.send_all(light.take_messages(), send);
        self.apply_all(light.take_committed_entries(), apply)?;
        self.node.advance_apply();
        Ok(())
    }

    fn send_all(&self, messages: Vec<Message>, send: &mut impl FnMut(NodeId, Message)) {
        for message in messages {
            if let Some(to) = NodeId::new(message.to)
                && !self.is_idle_heartbeat(&message)
            {
                send(to, message);
            }
        }
    }

    /// Detects a heartbeat to an up-to-date learner. It is redundant: learners never start elections, and
    /// lease renewals already show liveness.
    fn is_idle_heartbeat(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        message.get_msg_type() == MessageType::MsgHeartbeat
            && raft.prs().conf().learners().contains(&message.to)
            && raft.prs().get(message.to).is_some_and(|pr| {
                pr.matched == raft.raft_log.last_index() && pr.committed_index >= raft.raft_log.committed
            })
    }

    fn apply_all(
        &mut self,
        entries: Vec<raft::eraftpb::Entry>,
        apply: &mut impl FnMut(Committed<'_>),
    ) -> Result<(), FatalError> {
        for entry in entries {
            match entry.get_entry_type() {
                // Empty entries are a new leader's no-op or a configuration change that raft-rs dropped.
                EntryType::EntryNormal if entry.data.is_empty() => {}
                EntryType::EntryNormal => apply(Committed::Entry { index: entry.index, data: &entry.data }),
                _ => self.apply_conf_change(&entry.context)?,
            }
        }
        Ok(())
    }

    fn apply_conf_change(&mut self, context: &[u8]) -> Result<(), FatalError> {
        let change = conf_change::to_raft(&conf_change::decode(context).map_err(fatal)?, self.conf());
        let conf = self.node.apply_conf_change(&change).map_err(fatal)?;
        self.node.mut_store().set_conf(conf);
        // raft-rs does not step down a leader that lost its vote, but later asserts that leaders vote.
        if self.is_leader() && !self.node.raft.promotable() {
            self.step_down()?;
        }
        Ok(())
    }

    /// Returns a member that needs a newer snapshot. Provide one with [`Self::store_snapshot`].
    pub(crate) fn snapshot_wanted(&self) -> Option<u64> {
        self.node.store().snapshot_wanted()
    }

    /// Returns whether a member has yet to acknowledge the snapshot at `index`.
    pub(crate) fn is_snapshot_pending(&self, id: NodeId, index: u64) -> bool {
        self.is_leader()
            && self
                .node
                .raft
                .prs()
                .get(id.get())
                .is_some_and(|pr| pr.state == ProgressState::Snapshot && pr.pending_snapshot == index)
    }

    /// Discards old entries if that is due. This takes no snapshot, because nothing is ever recovered from
    /// the log, and the applied state can supply one at any time.
    pub(crate) fn compact(&mut self) {
        if self.needs_compaction() {
            let index = self.compaction_index();
            self.node.mut_store().compact(index);
        }
    }

    /// Returns whether the log is long, and enough of it can be discarded.
    pub(crate) fn needs_compaction(&self) -> bool {
        let log = self.node.store();
        let threshold = self.compaction_threshold();
        log.len() > threshold && self.compaction_index() + LOG_ENTRIES_KEPT >= log.base() + threshold as u64
    }

    /// Returns the log length that triggers compaction. It grows with the cost of sending a snapshot.
    fn compaction_threshold(&self) -> usize {
        LOG_ENTRIES_MAX.max(self.node.store().snapshot_bytes() / LOG_STATE_BYTES_PER_ENTRY)
    }

    /// Returns the last index that may be discarded. The leader retains entries that members still need, even
    /// disconnected ones, unless the log has grown too long.
    fn compaction_index(&self) -> u64 {
        let index = self.applied().saturating_sub(LOG_ENTRIES_KEPT);
        if !self.is_leader()
            || self.node.store().len() > self.compaction_threshold() * LOG_SNAPSHOT_RETENTION_FACTOR
        {
            return index;
        }
        let prs = self.node.raft.prs().iter();
        let replicated =
            prs.map(|(_, pr)| pr.matched.max(pr.pending_snapshot)).filter(|replicated| *replicated > 0);
        replicated.min().map_or(index, |replicated| index.min(replicated))
    }

    /// Stores `data` as the snapshot at the applied index, and sends it to the member that wants it.
    pub(crate) fn store_snapshot(&mut self, data: Vec<u8>) -> Result<(), FatalError> {
        let applied = self.applied();
        let wanted = self.snapshot_wanted();
        self.node.mut_store().set_snapshot(applied, data);
        match wanted.filter(|to| self.is_leader() && self.node.raft.prs().get(*to).is_some()) {
            Some(to) => catch_panic(|| self.node.raft.send_append(to)),
            None => Ok(()),
        }
    }

    /// Overrides the random election timeout with a seeded one. It differs per term, which breaks ties.
    fn reset_election_timeout(&mut self) {
        let raft = &mut self.node.raft;
        let draw = splitmix64(self.seed ^ splitmix64(raft.term)) as usize % ELECTION_TICKS;
        raft.set_randomized_election_timeout(ELECTION_TICKS + draw);
    }
}

/// Computes one round of SplitMix64.
pub(crate) fn splitmix64(seed: u64) -> u64 {
    SplitMix64::seed_from_u64(seed).next_u64()
}

fn fatal(error: impl std::fmt::Display) -> FatalError {
    FatalError(error.to_string())
}

/// Calls into raft-rs and converts a panic into an error.
fn catch_panic<R>(run: impl FnOnce() -> R) -> Result<R, FatalError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        fatal(text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("unknown panic"))
    })
}
