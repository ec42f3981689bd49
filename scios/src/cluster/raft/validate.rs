//! Rejects peer messages that would make raft-rs panic.
//!
//! raft-rs trusts its input: it asserts that entries are consecutive, that commit indexes exist and that
//! configurations are consistent. This module checks those assumptions first. A correct member never sends an
//! invalid message, so such messages are simply dropped.

use std::collections::BTreeSet;

use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};
use raft::{RawNode, Storage};
use thiserror::Error;

use crate::limits::RAFT_NUMBER_MAX;

/// The context of a vote request that results from a leadership transfer.
pub(crate) const TRANSFER: &[u8] = raft::CAMPAIGN_TRANSFER;

/// Limits how far one message can advance the term, so that it cannot exhaust the term space.
const TERM_STEP_MAX: u64 = 1 << 32;

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("invalid Raft message: {0}")]
pub(crate) struct InvalidMessage(pub(super) &'static str);

fn require(holds: bool, what: &'static str) -> Result<(), InvalidMessage> {
    if holds { Ok(()) } else { Err(InvalidMessage(what)) }
}

/// Checks that `node` can safely process `m`. The receiver has already set `m.from` and `m.to`.
pub(super) fn check<S: Storage>(node: &RawNode<S>, m: &Message) -> Result<(), InvalidMessage> {
    use MessageType as T;
    require(super::wire::is_supported(m.get_msg_type()), "unsupported message type")?;
    require(m.from != m.to && m.from != 0, "invalid sender")?;
    require(m.term > 0, "no term")?;
    for number in [m.term, m.log_term, m.index, m.commit, m.commit_term, m.reject_hint] {
        require(number < RAFT_NUMBER_MAX, "term or index out of range")?;
    }
    require(m.term <= node.raft.term.saturating_add(TERM_STEP_MAX), "term too far ahead")?;
    require(m.priority == 0 && m.deprecated_priority == 0, "unexpected priority")?;
    require(m.request_snapshot == 0, "unexpected snapshot request")?;
    let vote = matches!(m.get_msg_type(), T::MsgRequestVote | T::MsgRequestPreVote);
    require(m.context.is_empty() || (vote && m.context == TRANSFER), "unexpected context")?;
    require(m.entries.is_empty() || m.get_msg_type() == T::MsgAppend, "unexpected entries")?;
    let snapshot = m.snapshot.as_ref().filter(|s| !s.is_empty());
    require(snapshot.is_some() == (m.get_msg_type() == T::MsgSnapshot), "unexpected or missing snapshot")?;
    let log = &node.raft.raft_log;
    match m.get_msg_type() {
        T::MsgAppend => check_append(m),
        T::MsgHeartbeat => require(m.commit <= log.last_index(), "commit index past the end of the log"),
        T::MsgAppendResponse | T::MsgHeartbeatResponse => {
            require(m.index <= log.last_index(), "acked index past the end of the log")
        }
        T::MsgSnapshot => match snapshot {
            Some(snapshot) => check_snapshot(node.raft.id, m.term, snapshot),
            None => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Checks an append. Conflicts below the commit index are harmless: raft-rs does not read those entries.
fn check_append(m: &Message) -> Result<(), InvalidMessage> {
    require((m.index == 0) == (m.log_term == 0), "inconsistent index and log term")?;
    require(m.log_term <= m.term, "log term exceeds message term")?;
    let mut index = m.index;
    let mut term = m.log_term;
    for entry in m.entries.iter() {
        require(entry.index == index + 1, "entries are not consecutive")?;
        require(entry.term >= term && entry.term > 0 && entry.term <= m.term, "entry term out of range")?;
        index = entry.index;
        term = entry.term;
    }
    Ok(())
}

fn check_snapshot(me: u64, term: u64, snapshot: &Snapshot) -> Result<(), InvalidMessage> {
    let meta = snapshot.get_metadata();
    require(meta.index > 0 && meta.index < RAFT_NUMBER_MAX, "snapshot index out of range")?;
    require(meta.term > 0 && meta.term <= term, "snapshot term out of range")?;
    check_conf(me, meta.get_conf_state())
}

/// Checks the configuration invariants that raft-rs asserts.
fn check_conf(me: u64, conf: &ConfState) -> Result<(), InvalidMessage> {
    let set = |list: &[u64]| -> Result<BTreeSet<u64>, InvalidMessage> {
        let set: BTreeSet<u64> = list.iter().copied().collect();
        require(set.len() == list.len() && !set.contains(&0), "duplicate or zero node ID")?;
        Ok(set)
    };
    let voters = set(&conf.voters)?;
    let learners = set(&conf.learners)?;
    let outgoing = set(&conf.voters_outgoing)?;
    let next = set(&conf.learners_next)?;
    require(!voters.is_empty(), "no voters")?;
    require(learners.is_disjoint(&voters) && learners.is_disjoint(&outgoing), "learner is also a voter")?;
    require(next.is_subset(&outgoing) && next.is_disjoint(&voters), "next learner is not being demoted")?;
    require(next.is_disjoint(&learners), "next learner is already a learner")?;
    require(!conf.auto_leave, "auto-leave is not supported")?;
    require(
        [&voters, &learners, &outgoing].iter().any(|s| s.contains(&me)),
        "configuration omits the receiver",
    )
}

#[cfg(test)]
mod tests;
