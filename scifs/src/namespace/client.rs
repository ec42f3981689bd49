//! A node's end of the name space: commands go through the cluster's log, queries to its leader, unless this node is up to date.
//!
//! What waits here waits for other nodes, so it must not run on a thread that receives from the network, and not on one that
//! the watch's consequences need. Every wait ends after `patience`.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use scios::cluster::{Machine, Outcome, ProposeError};
use scios::node::AnyCluster;
use scios::rpc::{CallError, Incoming, Listener, Responder, Rpc, Service};
use scios::{Nanos, NodeId};

use super::attr::Inode;
use super::codec::{Ask, Asked, Settle, Tell, Told, decode_outcome};
use super::command::{Answer, Applied, Command};
use super::error::{NameError, Refusal};
use super::event::Watch;
use super::query::{Found, Query};
use super::replica::{Replica, Shared};
use super::settling::Settling;
use super::state::{Founding, Names};
use super::xattrs::{XATTR_ADDRESS, address_text};

/// Message kinds that belong to names.
pub const NAMES_KINDS: RangeInclusive<u16> = 272..=287;

/// How long to wait before something is tried again that can't be waited for.
const PAUSE: Duration = Duration::from_millis(5);

/// One membership's access to the names. `new` and `machine` in `Upper::begin`, `set_cluster` in `Upper::cluster`,
/// `end` in `Upper::ended`.
pub struct NamesClient {
    rpc: Arc<Rpc>,
    shared: Arc<Shared>,
    pub(super) cluster: RwLock<Option<Arc<AnyCluster>>>,
    pub(super) patience: Duration,
}

impl NamesClient {
    /// Registers with the endpoint. `founding` counts only if this node founds the cluster. `patience` must be longer than it
    /// takes to find a member dead.
    pub fn new(rpc: &Arc<Rpc>, founding: &Founding, patience: Duration, watch: Arc<dyn Watch>) -> Arc<Self> {
        let (names, settling) = (RwLock::new(Names::new(founding)), Settling::default());
        let shared = Arc::new(Shared { names, settling, watch });
        let client = Self { rpc: Arc::clone(rpc), shared, cluster: RwLock::default(), patience };
        let client = Arc::new(client);
        rpc.serve(NAMES_KINDS, Arc::clone(&client) as Arc<dyn Service>);
        rpc.listen(Arc::clone(&client) as Arc<dyn Listener>);
        client
    }

    /// The state that the cluster is to replicate.
    pub fn machine(&self) -> Box<dyn Machine> {
        Box::new(Replica(Arc::clone(&self.shared)))
    }

    pub fn set_cluster(&self, cluster: &Arc<AnyCluster>) {
        *self.cluster.write() = Some(Arc::clone(cluster));
    }

    /// The membership is over: whoever waits gets an error soon.
    pub fn end(&self) {
        let cluster = self.cluster.write().take();
        drop(cluster);
        self.shared.settling.end();
    }

    /// Has a command applied by every member. When it returns, this node's replica has applied it. Waits.
    pub fn run(&self, command: &Command) -> Result<Applied, NameError> {
        let began = Instant::now();
        loop {
            match self.run_once(command) {
                Err(NameError::Refused(Refusal::Authored { author, inode }))
                    if began.elapsed() < self.patience =>
                {
                    self.have_told(author, inode)?;
                }
                applied => return applied,
            }
        }
    }

    fn run_once(&self, command: &Command) -> Result<Applied, NameError> {
        const OPERATION: &str = "change names";
        command.check()?;
        let nonsense = |why: String| NameError::Nonsense { operation: OPERATION, why };
        let bytes = command.encode().map_err(|why| nonsense(why.to_string()))?;
        let began = Instant::now();
        let decision = loop {
            let left = self.patience.saturating_sub(began.elapsed());
            match self.cluster(OPERATION)?.propose_and_wait(bytes.clone(), left) {
                Err(ProposeError::TooMany { .. }) if began.elapsed() < self.patience => thread::sleep(PAUSE),
                decision => break decision,
            }
        };
        match decision {
            Ok(Outcome::Value(bytes)) => {
                let (index, answer) = decode_outcome(&bytes).map_err(|why| nonsense(why.to_string()))?;
                let mut answer = answer?;
                if let Answer::Attr(attr) = &mut answer {
                    self.shared.correct(index, attr);
                }
                Ok(Applied { index, answer })
            }
            Ok(other) => Err(nonsense(format!("{other:?}"))),
            Err(ProposeError::NotMember) => Err(NameError::NotMember { operation: OPERATION }),
            Err(why) => Err(NameError::Undecided {
                operation: OPERATION,
                waited_ms: began.elapsed().as_millis() as u64,
                why: why.to_string(),
            }),
        }
    }

    /// What the names are now: after every command that had ended anywhere when this began. Waits.
    pub fn ask(&self, query: &Query) -> Result<Found, NameError> {
        Ok(self.ask_at(query)?.1)
    }

    /// As `ask`, and the last command that the answer takes into account: this node's replica, and so its events, may be
    /// behind that.
    pub fn ask_at(&self, query: &Query) -> Result<(u64, Found), NameError> {
        const OPERATION: &str = "look at names";
        query.check()?;
        let began = Instant::now();
        let mut why = "there is no leader".to_owned();
        while began.elapsed() < self.patience {
            let own = self.rpc.fabric().id();
            let asked = match self.serve_query(own, query) {
                Asked::NotLeader => {
                    let Some(leader) = self.cluster(OPERATION)?.leader().filter(|leader| *leader != own)
                    else {
                        thread::sleep(PAUSE);
                        continue;
                    };
                    self.ask_leader(leader, query).inspect_err(|error| self.reconnect(leader, error))
                }
                answered => Ok(answered),
            };
            match asked {
                Ok(Asked::Found { index, found }) => return Ok((index, self.shared.corrected(index, found))),
                Ok(Asked::Refused(Refusal::Authored { author, inode })) => {
                    self.have_told(author, inode)?;
                    continue;
                }
                Ok(Asked::Refused(refusal)) => return self.pinned(query, Err(refusal.into())),
                Ok(Asked::NotLeader) => "the leader has changed".clone_into(&mut why),
                Err(error) => why = error.to_string(),
            }
            thread::sleep(PAUSE);
        }
        Err(NameError::NoAnswer { operation: OPERATION, waited_ms: began.elapsed().as_millis() as u64, why })
    }

    /// As `ask`, without waiting: `done` runs at once where this node leads, else on the thread that receives the leader's answer. It
    /// gets nothing if there is none to be had in this way.
    pub fn ask_then(
        &self,
        query: &Query,
        done: impl FnOnce(Option<Result<Found, NameError>>) + Send + 'static,
    ) {
        let Some(cluster) = self.cluster.try_read().and_then(|cluster| cluster.clone()) else {
            return done(None);
        };
        if let Err(refusal) = query.check() {
            return done(Some(Err(refusal.into())));
        }
        // First ask, then read: see `ClusterNode::is_up_to_date`.
        if cluster.is_up_to_date() {
            let by = || number_of(&cluster, self.rpc.fabric().id());
            let found = self.shared.names.try_read().map(|names| (names.applied(), names.ask(query, by)));
            return done(match found {
                Some((index, Ok(found))) => Some(Ok(self.shared.corrected(index, found))),
                None | Some((_, Err(Refusal::Authored { .. }))) => None,
                Some((_, Err(refusal))) => Some(Err(refusal.into())),
            });
        }
        let Some(leader) = cluster.leader().filter(|leader| *leader != self.rpc.fabric().id()) else {
            return done(None);
        };
        let shared = Arc::clone(&self.shared);
        self.rpc.call(leader, &Ask(query.clone()), &[], self.leader_patience(), move |answer| {
            done(match answer.map(|answer| answer.message) {
                Ok(Asked::Found { index, found }) => Some(Ok(shared.corrected(index, found))),
                Ok(Asked::Refused(Refusal::Authored { .. }) | Asked::NotLeader) | Err(_) => None,
                Ok(Asked::Refused(refusal)) => Some(Err(refusal.into())),
            });
        });
    }

    /// Has a file's author tell how long it is. Whoever wanted to know asks again then. Waits.
    fn have_told(&self, author: u32, inode: Inode) -> Result<(), NameError> {
        let view = self.cluster("ask for a file's size")?.view();
        // An author that has just left is none any more, as soon as this node knows.
        let Some(author) = view.members().find(|member| member.number == author).map(|member| member.id)
        else {
            thread::sleep(PAUSE);
            return Ok(());
        };
        if author == self.rpc.fabric().id() {
            let (tell, told) = sync_channel(1);
            self.shared.watch.tell_size(inode, Box::new(move || drop(tell)));
            // Nothing is ever sent: it ends when there is nobody left to do so.
            let _: Result<(), _> = told.recv_timeout(self.leader_patience());
        } else if let Err(error) = self.rpc.call_wait(author, &Tell { inode }, &[], self.leader_patience()) {
            tracing::debug!(%author, inode, "a file's author did not say how long it is: {error}");
            self.reconnect(author, &error);
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// A leader that died is found out earlier than all patience ends.
    fn leader_patience(&self) -> Duration {
        self.patience / 4
    }

    fn ask_leader(&self, leader: NodeId, query: &Query) -> Result<Asked, CallError> {
        self.rpc.call_wait(leader, &Ask(query.clone()), &[], self.leader_patience())
    }

    /// A file that was never asked for its address has none yet: then this gives it one.
    fn pinned(
        &self,
        query: &Query,
        found: Result<(u64, Found), NameError>,
    ) -> Result<(u64, Found), NameError> {
        match (query, &found) {
            (Query::GetXattr { inode, name }, Err(NameError::Refused(Refusal::NoXattr)))
                if name == XATTR_ADDRESS =>
            {
                match self.pin(*inode) {
                    Ok((index, address)) => Ok((index, Found::Value(address_text(address).into_bytes()))),
                    // What has no address has no such attribute.
                    Err(NameError::Refused(Refusal::IsDirectory | Refusal::WrongKind)) => found,
                    Err(why) => Err(why),
                }
            }
            _ => found,
        }
    }

    /// Where the file lies, for ever from now on. Waits.
    pub fn address(&self, inode: Inode) -> Result<u64, NameError> {
        Ok(self.pin(inode)?.1)
    }

    fn pin(&self, inode: Inode) -> Result<(u64, u64), NameError> {
        let Applied { index, answer } = self.run(&Command::Pin { inode })?;
        match answer {
            Answer::Address(address) => Ok((index, address)),
            other => Err(NameError::Nonsense { operation: "give an address", why: format!("{other:?}") }),
        }
    }

    /// What this node's replica knows, at once; maybe old.
    pub fn local(&self, query: &Query) -> Result<Found, NameError> {
        Ok(self.local_at(query)?.1)
    }

    /// As `local`, and the last command that the answer takes into account.
    pub fn local_at(&self, query: &Query) -> Result<(u64, Found), NameError> {
        let names = self.shared.names.read();
        Ok((names.applied(), names.query(query)?))
    }

    /// One event that `Watch::event` has left for later is done.
    pub fn consequences_done(&self, index: u64) {
        self.shared.settling.done(index);
        self.shared.answer_settled();
    }

    /// This node's number in the cluster.
    pub fn member(&self) -> Option<u32> {
        number_of(&*self.cluster.read().clone()?, self.rpc.fabric().id())
    }

    /// Whether this node alone knows how long the file is, and others have to ask it. As of what its replica has applied.
    pub fn is_author(&self, inode: Inode) -> bool {
        self.member().is_some_and(|member| self.shared.names.read().is_author(inode, member))
    }

    /// Orphans that are said to be open on this node, for after `Event::Restored`.
    pub fn orphans(&self) -> Vec<Inode> {
        self.member().map_or_else(Vec::new, |member| self.shared.names.read().held_by(member).collect())
    }

    pub(super) fn cluster(&self, operation: &'static str) -> Result<Arc<AnyCluster>, NameError> {
        self.cluster.read().clone().ok_or(NameError::NotMember { operation })
    }

    pub(super) fn rpc(&self) -> &Arc<Rpc> {
        &self.rpc
    }

    /// Members aren't all connected to each other from the start.
    pub(super) fn reconnect(&self, peer: NodeId, error: &CallError) {
        if !matches!(error, CallError::PeerLost { .. }) {
            return;
        }
        let cluster = self.cluster.read().clone();
        if let Some(cluster) = cluster {
            cluster.reach(peer);
        }
    }

    /// What this node can answer a member, or itself.
    fn serve_query(&self, peer: NodeId, query: &Query) -> Asked {
        // First ask, then read: see `ClusterNode::is_up_to_date`.
        let Some(cluster) = self.cluster.read().clone().filter(|cluster| cluster.is_up_to_date()) else {
            return Asked::NotLeader;
        };
        let names = self.shared.names.read();
        match names.ask(query, || number_of(&cluster, peer)) {
            Ok(found) => Asked::Found { index: names.applied(), found },
            Err(refusal) => Asked::Refused(refusal),
        }
    }
}

fn number_of(cluster: &AnyCluster, id: NodeId) -> Option<u32> {
    Some(cluster.view().member(id)?.number)
}

impl Service for NamesClient {
    fn request(&self, peer: NodeId, message: Incoming<'_>, responder: Responder) {
        if let Ok(settle) = message.decode::<Settle>() {
            self.shared.settling.keep(settle, responder);
            return self.shared.answer_settled();
        }
        if let Ok(Tell { inode }) = message.decode() {
            let told = move || {
                if let Err(why) = responder.reply(&Told, &[]) {
                    tracing::debug!(%peer, "could not say that a file's size is known: {why}");
                }
            };
            return self.shared.watch.tell_size(inode, Box::new(told));
        }
        let answered = match message.decode::<Ask>() {
            Ok(Ask(query)) => responder.reply(&self.serve_query(peer, &query), &[]),
            Err(why) => return responder.malformed(&why.to_string()),
        };
        if let Err(why) = answered {
            tracing::debug!(%peer, "a query about names was not answered: {why}");
        }
    }

    fn one_way(&self, peer: NodeId, message: Incoming<'_>) {
        tracing::warn!(%peer, kind = message.kind, "a message about names that wants no answer");
    }
}

impl Listener for NamesClient {
    /// Where applying had no consequences, nobody else notices that a request has waited long enough.
    fn tick(&self, _now: Nanos) {
        self.shared.answer_settled();
    }
}

impl fmt::Debug for NamesClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamesClient").field("member", &self.member()).finish_non_exhaustive()
    }
}
