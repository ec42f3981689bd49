//! A node's interface to the namespace. Commands go through the Raft log. Queries go to the leader, unless
//! the local replica is known to be up to date.
//!
//! The blocking methods wait for other nodes, up to the client's timeout. They must not be called on a
//! receive thread, or on a thread that is needed to complete deferred events.

use std::fmt;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use parking_lot::RwLock;
use scios::cluster::{Outcome, ProposeError, Quorum, StateMachine};
use scios::node::AnyCluster;
use scios::rpc::{CallError, Listener, Rpc};
use scios::timer::poll_until;
use scios::{Nanos, NodeId, WorkerPool};

use super::attr::{Attr, Inode};
use super::barrier_tracker::BarrierTracker;
use super::command::{Applied, Command, CommandResult};
use super::error::{FsError, NamespaceError};
use super::event::Observer;
use super::leases::{Fact, OwnLeases};
use super::limits::FACTS_MAX;
use super::query::{Query, QueryResult};
use super::replica::{Replica, Shared};
use super::state::{Namespace, RootAttrs};
use super::wire::{Barrier, QueryReply, QueryRequest, RecallLeases, RecallSize, decode_outcome};
use super::xattrs::{XATTR_ADDRESS, address_text};

/// The delay between retries when there is no event to wait for.
const RETRY_DELAY: Duration = Duration::from_millis(5);
const APPLY_POLL_INTERVAL: Duration = Duration::from_micros(200);

/// A proposer repeats a recall at intervals that double between these bounds. Any number of proposers may be
/// waiting for a silent holder, and they must leave the CPUs to other requests.
const RECALL_INTERVAL_MIN: Duration = Duration::from_millis(4);
const RECALL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// How often a proposer looks for the return of leases before it recalls them again.
const POLLS_PER_RECALL: u32 = 16;

/// The namespace client of one node incarnation.
///
/// The membership hooks call `new` and `machine` when the incarnation begins, `set_cluster` once the cluster
/// handle exists, and `end` when the incarnation ends.
pub struct NamespaceClient {
    rpc: Arc<Rpc>,
    shared: Arc<Shared>,
    pub(super) cluster: RwLock<Option<Arc<AnyCluster>>>,
    pub(super) timeout: Duration,
}

impl NamespaceClient {
    /// Creates the client and registers its RPC service. `root_attrs` is used only if this node creates the
    /// cluster. `timeout` must exceed the failure detection time.
    pub fn new(
        rpc: &Arc<Rpc>,
        root_attrs: &RootAttrs,
        timeout: Duration,
        observer: Arc<dyn Observer>,
    ) -> Arc<Self> {
        let namespace = RwLock::new(Namespace::new(root_attrs));
        let barriers = BarrierTracker::default();
        let shared = Arc::new(Shared { local_id: rpc.fabric().id(), namespace, barriers, observer });
        let client = Self { rpc: Arc::clone(rpc), shared, cluster: RwLock::default(), timeout };
        let client = Arc::new(client);
        rpc.serve(&client, |client, QueryRequest(query), responder| {
            let reply = client.serve_query(responder.peer(), &query);
            responder.reply(&reply);
        });
        rpc.serve(&client.shared, |shared, barrier: Barrier, responder| {
            shared.barriers.enqueue(barrier, responder);
            shared.reply_to_barriers();
        });
        rpc.serve(&client.shared, |shared, RecallSize { inode }, responder| {
            shared.observer.recall_size(inode, Box::new(move || responder.reply(&())));
        });
        rpc.serve(&client.shared, |shared, RecallLeases(facts), responder| {
            shared.recall_leases(&facts);
            responder.reply(&());
        });
        rpc.listen(Arc::clone(&client) as Arc<dyn Listener>);
        client
    }

    /// Returns the state machine for the cluster to replicate.
    pub fn machine(&self) -> Box<dyn StateMachine> {
        Box::new(Replica(Arc::clone(&self.shared)))
    }

    pub fn set_cluster(&self, cluster: &Arc<AnyCluster>) {
        *self.cluster.write() = Some(Arc::clone(cluster));
    }

    /// Shuts the client down. Blocked calls fail shortly afterwards.
    pub fn end(&self) {
        let cluster = self.cluster.write().take();
        drop(cluster);
        self.shared.barriers.end();
    }

    /// Estimates the heap memory of the local replica.
    pub fn heap_bytes(&self) -> usize {
        self.shared.namespace.read().heap_bytes()
    }

    /// Commits a command, recalling size delegations and cache leases as needed. Blocks until the local
    /// replica has applied it.
    pub fn run(&self, command: &Command) -> Result<Applied, NamespaceError> {
        command.check()?;
        let started = Instant::now();
        loop {
            match self.run_past_leases(command, started) {
                result if started.elapsed() >= self.timeout => return result,
                Err(NamespaceError::Fs(FsError::SizeDelegated { holder, inode })) => {
                    self.recall_delegation(holder, inode)?;
                }
                // The local replica now has the lease that the attempt did not know of.
                Err(NamespaceError::Fs(FsError::Leased)) => {}
                result => return result,
            }
        }
    }

    fn run_past_leases(&self, command: &Command, started: Instant) -> Result<Applied, NamespaceError> {
        let mut leases = self.read(|namespace| namespace.leases_against(command, &OwnLeases::default()));
        if let Some(member) = self.member()
            && let Some(facts) = leases.remove(&member)
            && let own = (OwnLeases { member, facts })
            && let Some(exempt) = command.despite(&own)
            && let Some(holder) = self.shared.observer.lease_holder()
        {
            self.recall_leases(command, &own, started)?;
            holder.suspend(&own.facts);
            let result = self.run_once(&exempt);
            holder.resume(&own.facts, matches!(result, Ok(_) | Err(NamespaceError::Fs(_))));
            return result;
        }
        self.recall_leases(command, &OwnLeases::default(), started)?;
        self.run_once(command)
    }

    /// Blocks until the local replica has no lease that is in the way of a command. A holder that does not
    /// answer loses its leases when it is expelled.
    fn recall_leases(
        &self,
        command: &Command,
        own: &OwnLeases,
        started: Instant,
    ) -> Result<(), NamespaceError> {
        const OPERATION: &str = "recall cache leases";
        let remaining = || self.read(|namespace| namespace.leases_against(command, own));
        let mut interval = RECALL_INTERVAL_MIN;
        let mut aside = None;
        loop {
            let leases = remaining();
            if leases.is_empty() {
                return Ok(());
            }
            self.outage_time_left(OPERATION)?;
            if started.elapsed() >= self.timeout {
                let waited_ms = started.elapsed().as_millis() as u64;
                let error = format!("members {:?} have not returned them", leases.keys());
                return Err(NamespaceError::Timeout { operation: OPERATION, waited_ms, error });
            }
            let cluster = self.cluster(OPERATION)?;
            for holder in cluster.view().members() {
                if let Some(facts) = leases.get(&holder.number) {
                    self.send_recall(&cluster, holder.id, &facts[..facts.len().min(FACTS_MAX)]);
                }
            }
            aside.get_or_insert_with(WorkerPool::step_aside);
            poll_until(interval / POLLS_PER_RECALL, interval, || remaining().is_empty());
            interval = RECALL_INTERVAL_MAX.min(interval * 2);
        }
    }

    fn send_recall(&self, cluster: &AnyCluster, holder: NodeId, facts: &[Fact]) {
        if holder == self.rpc.fabric().id() {
            return self.shared.recall_leases(facts);
        }
        cluster.keep_connected(holder);
        // The caller repeats the recall for as long as the leases remain, so its result does not matter.
        self.rpc.call(holder, &RecallLeases(facts.to_vec()), self.rpc_timeout(), |_| {});
    }

    fn run_once(&self, command: &Command) -> Result<Applied, NamespaceError> {
        const OPERATION: &str = "update namespace";
        let protocol_error = |error: String| NamespaceError::Protocol { operation: OPERATION, error };
        let bytes = command.encode().map_err(|error| protocol_error(error.to_string()))?;
        let started = Instant::now();
        let outcome = loop {
            let left = self.outage_time_left(OPERATION)?.min(self.timeout.saturating_sub(started.elapsed()));
            match self.cluster(OPERATION)?.propose_and_wait(bytes.clone(), left) {
                Err(ProposeError::TooMany { .. }) if started.elapsed() < self.timeout => {
                    thread::sleep(RETRY_DELAY)
                }
                outcome => break outcome,
            }
        };
        match outcome {
            Ok(Outcome::Value(bytes)) => {
                let (index, result) =
                    decode_outcome(&bytes).map_err(|error| protocol_error(error.to_string()))?;
                let mut result = result?;
                if let CommandResult::Attr(attr) = &mut result {
                    self.shared.merge_attr(index, attr);
                }
                Ok(Applied { index, result })
            }
            Ok(other) => Err(protocol_error(format!("{other:?}"))),
            Err(ProposeError::NotMember) => Err(NamespaceError::NotMember { operation: OPERATION }),
            Err(error) => Err(NamespaceError::NotCommitted {
                operation: OPERATION,
                waited_ms: started.elapsed().as_millis() as u64,
                error: error.to_string(),
            }),
        }
    }

    /// Runs a linearizable query, which reflects every command completed before the call. Blocks.
    pub fn query(&self, query: &Query) -> Result<QueryResult, NamespaceError> {
        Ok(self.query_with_index(query)?.1)
    }

    /// Runs a linearizable query and also returns the log index that it reflects. The local replica and its
    /// events may lag behind that index.
    pub fn query_with_index(&self, query: &Query) -> Result<(u64, QueryResult), NamespaceError> {
        const OPERATION: &str = "query namespace";
        query.check()?;
        // A layout may exceed a message, so it comes from the local replica once that has caught up. The
        // query for the attributes still recalls the size delegation.
        let request = match query {
            Query::File { inode } => &Query::GetAttr { inode: *inode },
            _ => query,
        };
        let started = Instant::now();
        let mut last_error = "there is no leader".to_owned();
        while started.elapsed() < self.timeout {
            self.outage_time_left(OPERATION)?;
            let cluster_id = self.cluster(OPERATION)?.view().cluster;
            let local_id = self.rpc.fabric().id();
            let reply = match self.serve_query(local_id, request) {
                QueryReply::NotLeader => {
                    let Some(leader) = self.cluster(OPERATION)?.leader().filter(|leader| *leader != local_id)
                    else {
                        thread::sleep(RETRY_DELAY);
                        continue;
                    };
                    self.query_leader(leader, request).inspect_err(|error| self.reconnect(leader, error))
                }
                reply => Ok(reply),
            };
            match reply {
                Ok(QueryReply::Found { index, .. }) if matches!(query, Query::File { .. }) => {
                    if self.wait_until_applied(cluster_id, index, started) {
                        let (index, found) = self.query_local_with_index(query)?;
                        return Ok((index, self.shared.merge_result(index, found)));
                    }
                    "the local replica is behind the leader".clone_into(&mut last_error);
                }
                Ok(QueryReply::Found { index, found }) => {
                    return Ok((index, self.shared.merge_result(index, found)));
                }
                Ok(QueryReply::Failed(FsError::SizeDelegated { holder, inode })) => {
                    self.recall_delegation(holder, inode)?;
                    continue;
                }
                Ok(QueryReply::Failed(error)) => {
                    return self.on_query_failed(query, error);
                }
                Ok(QueryReply::NotLeader) => "the leader has changed".clone_into(&mut last_error),
                Err(error) => last_error = error.to_string(),
            }
            thread::sleep(RETRY_DELAY);
        }
        Err(NamespaceError::Timeout {
            operation: OPERATION,
            waited_ms: started.elapsed().as_millis() as u64,
            error: last_error,
        })
    }

    /// Returns how much longer operations wait for a quorum, or fails. The timeout runs from the loss of the
    /// quorum, because it would otherwise be multiplied by the number of calls that a program makes.
    fn outage_time_left(&self, operation: &'static str) -> Result<Duration, NamespaceError> {
        let cluster = self.cluster(operation)?;
        // A lease implies a quorum, and is cheaper to check.
        if !cluster.has_lease()
            && let Quorum::Lost { since, detail } = cluster.status().quorum
        {
            return self.timeout.checked_sub(since).ok_or(NamespaceError::NoQuorum { operation, detail });
        }
        Ok(self.timeout)
    }

    /// Waits until the local replica reaches `index` in the given cluster's log, which it normally has. The
    /// pager cannot undo a size or layout, so it must never see one that a forced recovery could discard.
    fn wait_until_applied(&self, cluster_id: u64, index: u64, started: Instant) -> bool {
        while let Ok(cluster) = self.cluster("query namespace")
            && started.elapsed() < self.timeout
        {
            let applied = self.shared.namespace.read().applied() >= index;
            let same_log = cluster.view().cluster == cluster_id;
            if applied || !same_log {
                return same_log;
            }
            thread::sleep(APPLY_POLL_INTERVAL);
        }
        false
    }

    /// Attempts a linearizable query without blocking.
    ///
    /// `done` runs immediately if the local replica is up to date, and otherwise on the receive thread. It
    /// gets `None` if the caller must fall back to the blocking query.
    pub fn query_async(
        &self,
        query: &Query,
        done: impl FnOnce(Option<Result<QueryResult, NamespaceError>>) + Send + 'static,
    ) {
        let Some(cluster) = self.cluster.try_read().and_then(|cluster| cluster.clone()) else {
            return done(None);
        };
        if let Err(error) = query.check() {
            return done(Some(Err(error.into())));
        }
        // The freshness check must precede the read; see `ClusterNode::is_up_to_date`.
        if cluster.is_up_to_date() {
            let requester = || number_of(&cluster, self.rpc.fabric().id());
            let Some(namespace) = self.shared.namespace.try_read() else { return done(None) };
            let index = namespace.applied();
            let found = namespace.query_for(query, requester);
            drop(namespace);
            return done(match found {
                Ok(found) => Some(Ok(self.shared.merge_result(index, found))),
                // Recalling the delegation would block.
                Err(FsError::SizeDelegated { .. }) => None,
                Err(error) => Some(Err(error.into())),
            });
        }
        let Some(leader) = cluster.leader().filter(|leader| *leader != self.rpc.fabric().id()) else {
            return done(None);
        };
        let shared = Arc::clone(&self.shared);
        self.rpc.call(leader, &QueryRequest(query.clone()), self.rpc_timeout(), move |result| {
            done(match result {
                Ok(QueryReply::Found { index, found }) => Some(Ok(shared.merge_result(index, found))),
                Ok(QueryReply::Failed(FsError::SizeDelegated { .. }) | QueryReply::NotLeader) | Err(_) => {
                    None
                }
                Ok(QueryReply::Failed(error)) => Some(Err(error.into())),
            });
        });
    }

    /// Asks the holder to report a file's size and return the delegation. Blocks. The caller then retries.
    fn recall_delegation(&self, holder: u32, inode: Inode) -> Result<(), NamespaceError> {
        let _aside = WorkerPool::step_aside();
        let view = self.cluster("recall size delegation")?.view();
        // If the holder has left, the delegation is suspended when the replica applies that membership
        // change.
        let Some(holder) = view.members().find(|member| member.number == holder).map(|member| member.id)
        else {
            thread::sleep(RETRY_DELAY);
            return Ok(());
        };
        if holder == self.rpc.fabric().id() {
            let (sender, receiver) = bounded(1);
            self.shared.observer.recall_size(inode, Box::new(move || drop(sender)));
            // Dropping the sender signals completion.
            let _: Result<(), _> = receiver.recv_timeout(self.rpc_timeout());
        } else if let Err(error) = self.rpc.call_wait(holder, &RecallSize { inode }, self.rpc_timeout()) {
            tracing::debug!(%holder, inode, "failed to recall size delegation: {error}");
            self.reconnect(holder, &error);
            thread::sleep(RETRY_DELAY);
        }
        Ok(())
    }

    /// Returns the timeout of a single RPC, short enough to leave time for retries after a leader failure.
    fn rpc_timeout(&self) -> Duration {
        self.timeout / 4
    }

    fn query_leader(&self, leader: NodeId, query: &Query) -> Result<QueryReply, CallError> {
        self.rpc.call_wait(leader, &QueryRequest(query.clone()), self.rpc_timeout())
    }

    /// Returns the result of a query that failed with `error`. Reading the address of a file that has none
    /// assigns one.
    fn on_query_failed(&self, query: &Query, error: FsError) -> Result<(u64, QueryResult), NamespaceError> {
        if let Query::GetXattr { inode, name } = query
            && name == XATTR_ADDRESS
            && error == FsError::NoXattr
        {
            match self.assign_address(*inode) {
                Ok((index, address)) => {
                    return Ok((index, QueryResult::Value(address_text(address).into_bytes())));
                }
                // Only regular files have this attribute.
                Err(NamespaceError::Fs(FsError::IsDirectory | FsError::WrongKind)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(error.into())
    }

    /// Returns the file's virtual address, assigning one if necessary. Blocks.
    pub fn address(&self, inode: Inode) -> Result<u64, NamespaceError> {
        Ok(self.assign_address(inode)?.1)
    }

    fn assign_address(&self, inode: Inode) -> Result<(u64, u64), NamespaceError> {
        let Applied { index, result } = self.run(&Command::AssignAddress { inode })?;
        match result {
            CommandResult::Address(address) => Ok((index, address)),
            other => {
                Err(NamespaceError::Protocol { operation: "assign address", error: format!("{other:?}") })
            }
        }
    }

    /// Queries the local replica. The result may be stale.
    pub fn query_local(&self, query: &Query) -> Result<QueryResult, NamespaceError> {
        Ok(self.query_local_with_index(query)?.1)
    }

    /// Queries the local replica and also returns its applied index.
    pub fn query_local_with_index(&self, query: &Query) -> Result<(u64, QueryResult), NamespaceError> {
        let namespace = self.shared.namespace.read();
        Ok((namespace.applied(), namespace.query(query)?))
    }

    /// Adds this node's unpublished changes to attributes from the local replica. That must stay locked,
    /// because a change is forgotten once the replica has it.
    pub fn with_local_changes(&self, replica: &Namespace, mut attr: Attr) -> Attr {
        self.shared.merge_attr(replica.applied(), &mut attr);
        attr
    }

    /// Reads the local replica, which may be stale. `read` must not block.
    pub fn read<T>(&self, read: impl FnOnce(&Namespace) -> T) -> T {
        read(&self.shared.namespace.read())
    }

    /// Blocks until the local replica has applied the log up to `index`.
    pub fn wait_for_index(&self, index: u64) -> Result<(), NamespaceError> {
        const OPERATION: &str = "catch up with the leader";
        let started = Instant::now();
        if self.wait_until_applied(self.cluster(OPERATION)?.view().cluster, index, started) {
            return Ok(());
        }
        let waited_ms = started.elapsed().as_millis() as u64;
        let error = "the log is incomplete".into();
        Err(NamespaceError::Timeout { operation: OPERATION, waited_ms, error })
    }

    /// Blocks until the local replica reflects every command completed before the call.
    pub fn catch_up(&self) -> Result<(), NamespaceError> {
        self.wait_for_index(self.query_with_index(&Query::StatFs)?.0)
    }

    /// Blocks until this node has completed the events of a file's resizes up to the applied `index`.
    pub fn wait_for_resizes(&self, inode: Inode, index: u64) -> Result<(), NamespaceError> {
        if poll_until(APPLY_POLL_INTERVAL, self.timeout, || !self.shared.barriers.is_resizing(inode, index)) {
            return Ok(());
        }
        Err(NamespaceError::Timeout {
            operation: "apply the resize of a file",
            waited_ms: self.timeout.as_millis() as u64,
            error: "the kernel has not invalidated its page cache".into(),
        })
    }

    /// Completes one event of `index` that the observer had deferred.
    pub fn complete_event(&self, index: u64) {
        self.shared.barriers.done(index);
        self.shared.reply_to_barriers();
    }

    /// Returns this node's member number.
    pub fn member(&self) -> Option<u32> {
        number_of(&*self.cluster.read().clone()?, self.rpc.fabric().id())
    }

    /// Returns the files whose size is delegated to `member`, according to the local replica.
    pub fn delegated_to(&self, member: u32) -> Vec<Inode> {
        self.shared.namespace.read().delegations.held_by(member).collect()
    }

    /// Returns whether this node holds the file's size delegation, according to the local replica.
    pub fn holds_delegation(&self, inode: Inode) -> bool {
        self.member().is_some_and(|member| self.shared.namespace.read().delegations.is_held_by(inode, member))
    }

    /// Returns the orphans that this node has not released. Used to resynchronize after `Event::Restored`.
    pub fn orphans(&self) -> Vec<Inode> {
        self.member()
            .map_or_else(Vec::new, |member| self.shared.namespace.read().orphans.held_by(member).collect())
    }

    pub(crate) fn cluster(&self, operation: &'static str) -> Result<Arc<AnyCluster>, NamespaceError> {
        self.cluster.read().clone().ok_or(NamespaceError::NotMember { operation })
    }

    /// Returns how long an operation may wait for other members, which exceeds the failure detection time.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn rpc(&self) -> &Arc<Rpc> {
        &self.rpc
    }

    /// Connects to a peer after `PeerLost`. Connections between members are established on demand.
    pub(super) fn reconnect(&self, peer: NodeId, error: &CallError) {
        if !matches!(error, CallError::PeerLost { .. }) {
            return;
        }
        let cluster = self.cluster.read().clone();
        if let Some(cluster) = cluster {
            cluster.keep_connected(peer);
        }
    }

    /// Answers a query from `peer`, which may be this node, if the local replica is up to date.
    fn serve_query(&self, peer: NodeId, query: &Query) -> QueryReply {
        // The freshness check must precede the read; see `ClusterNode::is_up_to_date`.
        let Some(cluster) = self.cluster.read().clone() else { return QueryReply::NotLeader };
        if !cluster.is_up_to_date() {
            return QueryReply::NotLeader;
        }
        let namespace = self.shared.namespace.read();
        match namespace.query_for(query, || number_of(&cluster, peer)) {
            Ok(found) => QueryReply::Found { index: namespace.applied(), found },
            Err(error) => QueryReply::Failed(error),
        }
    }
}

fn number_of(cluster: &AnyCluster, id: NodeId) -> Option<u32> {
    Some(cluster.view().member(id)?.number)
}

impl Listener for NamespaceClient {
    /// Replies to completed barriers. Nothing else does so for a command without deferred events.
    fn tick(&self, _now: Nanos) {
        self.shared.reply_to_barriers();
    }
}

impl fmt::Debug for NamespaceClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NamespaceClient").field("member", &self.member()).finish_non_exhaustive()
    }
}
