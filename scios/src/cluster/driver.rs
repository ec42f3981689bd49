//! Runs a [`Cluster`] on a node's RPC endpoint. Events are handled on the thread that received them.
//!
//! The state machine's lock is held only while it processes an input. Effects are queued in order and
//! performed outside that lock by one thread at a time. Watchers therefore see views in order and may call
//! back into the driver.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::api::{Config, Effect, Input, ProposeError, Standing, Termination};
use super::engine::Cluster;
use super::message::ClusterMessage;
use super::state::{ClusterPhase, Outcome, StateMachine, View};
use super::status::Status;
use crate::memory::SpillStatus;
use crate::rpc::{Listener, Rpc};
use crate::verbs::{ConnectError, DownReason, FabricError};
use crate::{Nanos, NodeId, failpoint};

/// Observes membership changes. Called in order on receive threads, so it must not block.
pub trait Watcher: Send + Sync + 'static {
    /// Reports a new view. Outgoing messages already carry its epoch.
    fn on_view(&self, _view: &Arc<View>) {}
    fn on_standing(&self, _standing: Standing) {}
    /// Reports the end of the membership. Rejoining requires a new `NodeId`.
    fn on_ended(&self, _end: &Termination) {}
}

/// The result of a proposal.
pub type Decision = Result<Outcome, ProposeError>;
type Completion = Box<dyn FnOnce(Decision) + Send>;

/// Lock-free copies of frequently read state. Updated under the state machine's lock after each input, before
/// any of that input's effects is performed.
#[derive(Debug, Default)]
struct Published {
    /// Zero if no leader is known.
    leader: AtomicU64,
    applied: AtomicU64,
    local_reads_until: AtomicU64,
    /// Set by `is_up_to_date` to make the next tick request a read lease.
    read_requested: AtomicBool,
}

impl Published {
    fn update<M: StateMachine>(&self, cluster: &Cluster<M>) {
        self.leader.store(cluster.leader().map_or(0, NodeId::get), Ordering::Release);
        self.applied.store(cluster.applied(), Ordering::Release);
        self.local_reads_until.store(cluster.local_reads_until().0, Ordering::Release);
    }
}

/// A read lease in use is renewed this long before it expires. Must exceed two fabric ticks.
const READ_LEASE_RENEWAL_MARGIN: Duration = Duration::from_millis(60);

/// A thread-safe handle to a node's running membership.
pub struct ClusterNode<M: StateMachine> {
    me: Weak<Self>,
    rpc: Arc<Rpc>,
    cluster: Mutex<Cluster<M>>,
    /// Effects that have not been performed yet.
    effects: Mutex<VecDeque<Effect>>,
    performing: Mutex<()>,
    lease_until: AtomicU64,
    published: Published,
    view: RwLock<Arc<View>>,
    /// The last proposal token issued, and the completions of proposals in flight.
    completions: Mutex<(u64, BTreeMap<u64, Completion>)>,
    watcher: Arc<dyn Watcher>,
    /// The nodes whose connections the failpoint has closed.
    silenced: Mutex<BTreeSet<NodeId>>,
}

impl<M: StateMachine> ClusterNode<M> {
    /// Registers with the endpoint. Call [`Self::start`] after starting the endpoint.
    pub fn new(rpc: &Arc<Rpc>, config: Config, machine: M, watcher: Arc<dyn Watcher>) -> Arc<Self> {
        let cluster = Cluster::new(config, machine);
        let node = Arc::new_cyclic(|me| Self {
            me: Weak::clone(me),
            rpc: Arc::clone(rpc),
            view: RwLock::new(Arc::clone(cluster.view())),
            cluster: Mutex::new(cluster),
            effects: Mutex::default(),
            performing: Mutex::default(),
            lease_until: AtomicU64::new(0),
            published: Published::default(),
            completions: Mutex::default(),
            watcher,
            silenced: Mutex::default(),
        });
        rpc.receive(&node, |node, from, message: ClusterMessage, _| {
            node.feed(Input::Message { from, message })
        });
        rpc.listen(Arc::clone(&node) as Arc<dyn Listener>);
        node
    }

    /// Starts joining, or bootstraps a new cluster with the random ID `cluster`.
    pub fn start(&self, cluster: u64) {
        self.feed(Input::Start { cluster });
    }

    /// Returns whether the node's lease is valid now. Check this before every operation that needs it.
    pub fn has_lease(&self) -> bool {
        self.rpc.fabric().now().0 < self.lease_until.load(Ordering::Acquire)
    }

    /// Returns the lease's expiry time on the fabric's clock.
    pub fn lease_until(&self) -> Nanos {
        Nanos(self.lease_until.load(Ordering::Acquire))
    }

    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read())
    }

    pub fn status(&self) -> Status {
        let cluster = self.cluster.lock();
        cluster.status(self.rpc.fabric().now())
    }

    /// Calls `inspect` with the membership state locked.
    pub fn with<T>(&self, inspect: impl FnOnce(&Cluster<M>) -> T) -> T {
        inspect(&self.cluster.lock())
    }

    /// Calls `inspect` with the local replica of the upper layers' state machine locked.
    pub fn machine<T>(&self, inspect: impl FnOnce(&M) -> T) -> T {
        self.with(|cluster| inspect(cluster.machine()))
    }

    /// Returns the last known leader.
    pub fn leader(&self) -> Option<NodeId> {
        NodeId::new(self.published.leader.load(Ordering::Acquire))
    }

    /// Returns whether the local replica reflects every command that completed anywhere before this call.
    /// Call it *before* reading; see "Leader reads" in `LEASES.md`.
    ///
    /// On a follower this also triggers a read lease request, so later calls may succeed.
    pub fn is_up_to_date(&self) -> bool {
        if !self.published.read_requested.load(Ordering::Relaxed) {
            self.published.read_requested.store(true, Ordering::Relaxed);
        }
        self.rpc.fabric().now().0 < self.published.local_reads_until.load(Ordering::Acquire)
    }

    /// Returns the index of the last applied log entry.
    pub fn applied(&self) -> u64 {
        self.published.applied.load(Ordering::Acquire)
    }

    /// Proposes a command. `done` runs exactly once, on a receive thread or on the calling thread.
    pub fn propose(&self, command: Vec<u8>, timeout: Duration, done: impl FnOnce(Decision) + Send + 'static) {
        let token = {
            let mut completions = self.completions.lock();
            completions.0 += 1;
            let token = completions.0;
            completions.1.insert(token, Box::new(done));
            token
        };
        self.feed(Input::Propose { token, command, timeout });
    }

    /// Proposes a command and blocks for its result. Must not be called on a receive thread.
    pub fn propose_and_wait(&self, command: Vec<u8>, timeout: Duration) -> Decision {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        self.propose(command, timeout, move |decision| {
            // The receiver is gone if the caller timed out.
            let _ = sender.try_send(decision);
        });
        let waited_ms = timeout.as_millis() as u64;
        receiver.recv_timeout(timeout * 2).unwrap_or(Err(ProposeError::TimedOut { waited_ms }))
    }

    /// Sets the free memory, load and spill space that this node reports to the cluster.
    pub fn announce(&self, free: u64, load: u32, spill: SpillStatus) {
        self.feed(Input::Announce { free, load, spill });
    }

    /// Reports that messages to or from a live member were lost while `View::departures` was
    /// `departures_seen`. Given a quorum, the counter is incremented once, however many members report it.
    pub fn report_message_loss(&self, departures_seen: u64) {
        self.feed(Input::MessageLoss { departures_seen });
    }

    /// Announces that this node can take up its duties, and that it has the memory of all its incarnations
    /// from member number `first` on. Repeat this until the view shows `Member::ready`.
    pub fn announce_ready(&self, first: u32) {
        self.feed(Input::Ready { first });
    }

    /// Proposes new values for these fields of this node's `Member`. Repeat this until the view shows them.
    pub fn describe(&self, memory: u64, is_persistent: bool) {
        self.feed(Input::Describe { memory, is_persistent });
    }

    /// Proposes a change of the cluster's phase. Repeat this until the view shows it.
    ///
    /// The cluster stops or ends only if it has no member with a higher number than `newest`, which would
    /// know nothing of that. An ended cluster stays ended.
    pub fn set_phase(&self, phase: ClusterPhase, newest: u32) {
        self.feed(Input::SetPhase { phase, newest });
    }

    /// Keeps a connection to `member` open while both nodes are members. By default, members connect only to
    /// the voters and the leader.
    ///
    /// Returns whether the connection is already up. If not, the endpoint's listeners are notified later.
    pub fn keep_connected(&self, member: NodeId) -> bool {
        let up = self.with(|cluster| cluster.is_connected(member));
        self.feed(Input::KeepConnected { peer: member });
        up
    }

    /// Starts a graceful leave, which ends with [`Watcher::on_ended`].
    ///
    /// `handed_over_at` is the value of `View::departures` when the node finished handing over its data. If
    /// it is `None`, the other members recover as they would from a crash. If it becomes outdated before the
    /// removal, the node remains a member until it has repeated the handover and this call.
    pub fn leave(&self, handed_over_at: Option<u64>) {
        self.feed(Input::Leave { handed_over_at });
    }

    /// Ends the membership immediately, because the node's state can no longer be trusted. The watcher gets
    /// [`Termination::Expelled`], which makes a [`Node`](crate::node::Node) rejoin.
    pub fn abandon(&self, why: &str) {
        self.feed(Input::Abandon { why: why.into() });
    }

    /// Starts a forced recovery under the random ID `cluster`, or a dry run. [`Cluster::recovery`] reports
    /// the progress.
    pub fn recover(&self, cluster: Option<u64>) {
        self.feed(Input::Recover { cluster });
    }

    /// Removes a member that has exited, if this node is the leader.
    pub fn declare_dead(&self, member: NodeId) {
        self.feed(Input::TimeOut { member });
    }

    fn feed(&self, input: Input) {
        {
            let mut cluster = self.cluster.lock();
            // Read the clock under the lock, so that the state machine sees monotonic time.
            let effects = cluster.handle(self.rpc.fabric().now(), input);
            self.published.update(&cluster);
            self.effects.lock().extend(effects);
        }
        while let Some(performing) = self.performing.try_lock() {
            loop {
                // A separate statement, so that the queue is unlocked while the effect runs.
                let next = self.effects.lock().pop_front();
                let Some(effect) = next else { break };
                self.perform(effect);
            }
            drop(performing);
            // Another thread may have queued an effect between the last pop and the unlock.
            if self.effects.lock().is_empty() {
                break;
            }
        }
    }

    fn perform(&self, effect: Effect) {
        match effect {
            Effect::Send { to, message } => {
                if let Err(why) = self.rpc.one_way(to, &message, &[]) {
                    tracing::debug!(peer = %to, "failed to send cluster message: {why}");
                    self.feed(Input::SendFailed { peer: to });
                }
            }
            Effect::Connect { address } => self.connect(&address),
            Effect::Joined { cluster, number } => tracing::info!(cluster, number, "joined the cluster"),
            Effect::View(view) => self.install_view(view),
            Effect::Lease { until } => self.lease_until.store(until.0, Ordering::Release),
            Effect::Standing(standing) => self.watcher.on_standing(standing),
            Effect::Decided { token, outcome } => {
                let done = self.completions.lock().1.remove(&token);
                if let Some(done) = done {
                    done(outcome);
                }
            }
            Effect::Ended(end) => self.watcher.on_ended(&end),
        }
    }

    fn connect(&self, address: &str) {
        let me = Weak::clone(&self.me);
        let target = address.to_owned();
        self.rpc.dial(address, move |why| {
            let what = match why {
                FabricError::Stopped => return,
                other => other.to_string(),
            };
            let reason = ConnectError::Fabric { address: target.clone(), fabric: "this fabric", what };
            if let Some(node) = me.upgrade() {
                node.feed(Input::ConnectFailed { address: target, reason });
            }
        });
    }

    fn install_view(&self, view: Arc<View>) {
        self.rpc.set_epoch(view.epoch);
        let before = std::mem::replace(&mut *self.view.write(), Arc::clone(&view));
        let gone: Vec<NodeId> = before.members().map(|m| m.id).filter(|id| !view.contains(*id)).collect();
        for id in &gone {
            self.forget_if_gone(*id);
        }
        self.watcher.on_view(&view);
        if let Some(failpoint) = failpoint::Directory::get() {
            for id in gone {
                self.finish_forced_timeout(failpoint, id);
            }
        }
    }

    /// Imitates the silence of the members that a test wants to have expelled. Their connections time out
    /// first, so that a stopped one does not find its removal in a socket's buffer when it continues.
    fn force_timeouts(&self, failpoint: &failpoint::Directory) {
        for member in failpoint.silent_nodes().into_iter().filter(|id| self.view().contains(*id)) {
            self.silence(member);
            if !self.with(|cluster| cluster.is_connected(member)) {
                self.feed(Input::TimeOut { member });
            }
        }
    }

    /// Reports a removal to the test. The leader may have been faster than this node's `force_timeouts`.
    fn finish_forced_timeout(&self, failpoint: &failpoint::Directory, removed: NodeId) {
        if failpoint.silent_nodes().contains(&removed) {
            self.silence(removed);
        }
        failpoint.note_removal(removed);
    }

    fn silence(&self, peer: NodeId) {
        // Closing a connection again would make it linger for longer.
        if !self.silenced.lock().insert(peer) {
            return;
        }
        for endpoint in std::iter::once(&self.rpc).chain(self.rpc.lanes()) {
            endpoint.fabric().disconnect(peer);
        }
    }

    /// Drops a non-member's session and fails its pending calls. A connected peer keeps its session, so that
    /// it can be notified of its removal.
    fn forget_if_gone(&self, peer: NodeId) {
        if !self.view().contains(peer) && !self.with(|c| c.is_connected(peer)) {
            self.rpc.forget(peer);
        }
    }
}

impl<M: StateMachine> Listener for ClusterNode<M> {
    fn up(&self, peer: NodeId, _address: &str) {
        self.feed(Input::Up { peer });
    }

    fn down(&self, peer: NodeId, _reason: &DownReason) {
        self.feed(Input::Down { peer });
        self.forget_if_gone(peer);
    }

    fn connect_failed(&self, address: &str, reason: &ConnectError) {
        self.feed(Input::ConnectFailed { address: address.into(), reason: reason.clone() });
    }

    fn tick(&self, now: Nanos) {
        self.feed(Input::Tick);
        if let Some(failpoint) = failpoint::Directory::get() {
            self.force_timeouts(failpoint);
        }
        let until = Nanos(self.published.local_reads_until.load(Ordering::Acquire));
        if self.published.read_requested.swap(false, Ordering::Relaxed)
            && until < now + READ_LEASE_RENEWAL_MARGIN
        {
            self.feed(Input::RequestReadLease);
        }
    }
}

impl<M: StateMachine> fmt::Debug for ClusterNode<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterNode").field("id", &self.rpc.fabric().id()).finish_non_exhaustive()
    }
}
