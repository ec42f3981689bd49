//! A serde adapter for raft-rs messages, so that peer input never reaches the protobuf parser.

use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::cluster::state::ENTRY_BYTES_MAX;
use crate::limits::{APPEND_ENTRIES_MAX, MEMBERS_MAX, SNAPSHOT_BYTES_MAX};
use crate::rpc::codec::{Bounded, BoundedBytes};

const CONTEXT_BYTES_MAX: usize = 32;
const CONF_NODES_MAX: usize = 2 * MEMBERS_MAX;

/// The message types that peers exchange, indexed by wire tag. The others are node-local or unused.
const TYPES: [MessageType; 10] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTimeoutNow,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// Omits `from` and `to`, which the connection identifies.
#[derive(Serialize, Deserialize)]
struct WireMessage<'a> {
    tag: u8,
    term: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    commit_term: u64,
    reject: bool,
    reject_hint: u64,
    #[serde(with = "BoundedBytes::<CONTEXT_BYTES_MAX>")]
    context: &'a [u8],
    #[serde(borrow, with = "Bounded::<APPEND_ENTRIES_MAX>")]
    entries: Vec<WireEntry<'a>>,
    snapshot: Option<WireSnapshot<'a>>,
}

#[derive(Serialize, Deserialize)]
struct WireEntry<'a> {
    is_conf_change: bool,
    term: u64,
    index: u64,
    #[serde(with = "BoundedBytes::<ENTRY_BYTES_MAX>")]
    data: &'a [u8],
    #[serde(with = "BoundedBytes::<ENTRY_BYTES_MAX>")]
    context: &'a [u8],
}

#[derive(Serialize, Deserialize)]
struct WireSnapshot<'a> {
    index: u64,
    term: u64,
    /// Voters, learners, outgoing voters and next learners.
    conf: [NodeList; 4],
    auto_leave: bool,
    #[serde(with = "BoundedBytes::<SNAPSHOT_BYTES_MAX>")]
    data: &'a [u8],
}

#[derive(Serialize, Deserialize)]
struct NodeList(#[serde(with = "Bounded::<CONF_NODES_MAX>")] Vec<u64>);

pub(super) fn is_supported(message_type: MessageType) -> bool {
    TYPES.contains(&message_type)
}

pub(crate) fn serialize<S: Serializer>(m: &Message, to: S) -> Result<S::Ok, S::Error> {
    let wire = WireMessage {
        tag: TYPES.iter().position(|t| *t == m.msg_type).map_or(u8::MAX, |tag| tag as u8),
        term: m.term,
        log_term: m.log_term,
        index: m.index,
        commit: m.commit,
        commit_term: m.commit_term,
        reject: m.reject,
        reject_hint: m.reject_hint,
        context: &m.context,
        entries: m.entries.iter().map(WireEntry::new).collect(),
        snapshot: m.snapshot.as_ref().filter(|s| !s.is_empty()).map(WireSnapshot::new),
    };
    wire.serialize(to)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Box<Message>, D::Error> {
    let m = WireMessage::deserialize(from)?;
    Ok(Box::new(Message {
        msg_type: *TYPES.get(usize::from(m.tag)).ok_or_else(|| de::Error::custom("unknown message type"))?,
        term: m.term,
        log_term: m.log_term,
        index: m.index,
        commit: m.commit,
        commit_term: m.commit_term,
        reject: m.reject,
        reject_hint: m.reject_hint,
        context: m.context.to_vec().into(),
        entries: m.entries.into_iter().map(WireEntry::into_raft).collect(),
        snapshot: m.snapshot.map(WireSnapshot::into_raft).into(),
        ..Message::default()
    }))
}

impl<'a> WireEntry<'a> {
    fn new(e: &'a Entry) -> Self {
        let is_conf_change = e.entry_type != EntryType::EntryNormal;
        Self { is_conf_change, term: e.term, index: e.index, data: &e.data, context: &e.context }
    }

    fn into_raft(self) -> Entry {
        let entry_type =
            if self.is_conf_change { EntryType::EntryConfChangeV2 } else { EntryType::EntryNormal };
        let data = self.data.to_vec().into();
        let context = self.context.to_vec().into();
        Entry { entry_type, term: self.term, index: self.index, data, context, ..Entry::default() }
    }
}

impl<'a> WireSnapshot<'a> {
    fn new(snapshot: &'a Snapshot) -> Self {
        let meta = snapshot.get_metadata();
        let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, .. } =
            meta.get_conf_state().clone();
        let conf = [voters, learners, voters_outgoing, learners_next].map(NodeList);
        Self { index: meta.index, term: meta.term, conf, auto_leave, data: &snapshot.data }
    }

    fn into_raft(self) -> Snapshot {
        let mut snapshot = Snapshot { data: self.data.to_vec().into(), ..Snapshot::default() };
        let meta = snapshot.mut_metadata();
        meta.index = self.index;
        meta.term = self.term;
        let conf = meta.mut_conf_state();
        [conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next] = self.conf.map(|ids| ids.0);
        conf.auto_leave = self.auto_leave;
        snapshot
    }
}
