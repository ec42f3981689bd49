//! An in-process test cluster with a fake membership service.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, unbounded};
use parking_lot::Mutex;
use scios::memory::Memory;
use scios::rpc::Rpc;
use scios::verbs::tcp::TcpFabric;
use scios::verbs::{Fabric, FabricConfig};
use scios::{Nanos, NodeId};

use super::kernel::{Kernel, TIMEOUT};
use super::nic::Nics;
use crate::coherence::PageId;
use crate::pager::host::NoProcesses;
use crate::pager::shard::{DeferredActions, ShardContext, Shards, shard_of};
use crate::pager::{File, FileTable, Pager, PagerConfig, ProcessMappings};
use crate::peers::{Membership, NodeMember, NodeView, Peers};

pub(super) struct Node {
    pub id: NodeId,
    pub rpc: Arc<Rpc>,
    pub pager: Arc<Pager>,
    pub kernel: Arc<Kernel>,
}

pub(super) struct Cluster {
    pub nodes: Vec<Node>,
    coordinator: Arc<Coordinator>,
}

/// Stands in for Raft: decides the views and publishes them in order.
struct Coordinator {
    state: Mutex<State>,
    /// The reasons passed to `Membership::rejoin`.
    rejoin_reasons: Mutex<Vec<String>>,
    events: Sender<Event>,
}

struct State {
    view: NodeView,
    listeners: Vec<(NodeId, Weak<Pager>)>,
}

enum Event {
    View(NodeView, Vec<(NodeId, Weak<Pager>)>),
}

impl Coordinator {
    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        self.events.send(Event::View(state.view.clone(), state.listeners.clone())).unwrap();
    }
}

struct FakeMembership(Arc<Coordinator>);

impl Membership for FakeMembership {
    fn may_act(&self, _: Nanos) -> bool {
        true
    }

    fn report_message_loss(&self, departures: u64) {
        self.0.change(|state| {
            if state.view.departures == departures {
                state.view.departures += 1;
                state.view.handed_over = None;
            }
        });
    }

    fn report_unreachable(&self, _: NodeId) {}

    fn rejoin(&self, reason: &str) {
        self.0.rejoin_reasons.lock().push(reason.into());
    }
}

pub(super) struct ClusterOptions {
    pub nodes: usize,
    pub memory_bytes: u64,
    pub workers: usize,
    pub hold_min: Duration,
    pub processes: Arc<dyn ProcessMappings>,
    pub isolation_timeout: Duration,
    /// Gives the nodes one-sided transfers.
    pub nics: Option<Arc<Nics>>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        let hold_min = crate::pager::limits::HOLD_MIN;
        let processes = Arc::new(NoProcesses);
        let isolation_timeout = crate::pager::limits::ISOLATION_TIMEOUT;
        Self {
            nodes: 2,
            memory_bytes: 64 << 20,
            workers: 3,
            hold_min,
            processes,
            isolation_timeout,
            nics: None,
        }
    }
}

static IDS: AtomicU64 = AtomicU64::new(1);

impl Cluster {
    pub(super) fn new(options: &ClusterOptions) -> Self {
        let (events, receiver) = unbounded();
        let view = NodeView { departures: 1, ..NodeView::default() };
        let state = Mutex::new(State { view, listeners: Vec::new() });
        let coordinator = Arc::new(Coordinator { state, rejoin_reasons: Mutex::default(), events });
        std::thread::spawn(move || {
            while let Ok(Event::View(view, listeners)) = receiver.recv() {
                for (_, pager) in listeners {
                    if let Some(pager) = pager.upgrade() {
                        pager.lifecycle().apply_view(&view);
                    }
                }
            }
        });
        let mut cluster = Self { nodes: Vec::new(), coordinator };
        for _ in 0..options.nodes {
            cluster.add(options);
        }
        cluster
    }

    pub(super) fn add(&mut self, options: &ClusterOptions) {
        let id = NodeId::new(IDS.fetch_add(1, Ordering::Relaxed)).unwrap();
        // Members need not have the same number of lanes.
        let lanes = if options.nics.is_some() { 0 } else { [4, 3, 1, 0][self.nodes.len() % 4] };
        let fabric = TcpFabric::new(FabricConfig { lanes, ..FabricConfig::new(id) }).unwrap();
        let rpc = Rpc::new(match &options.nics {
            Some(nics) => nics.wrap(fabric),
            None => fabric as Arc<dyn Fabric>,
        });
        let files = FileTable::new(&Memory::new(options.memory_bytes).unwrap());
        let kernel = Kernel::new(options.workers);
        let membership = Arc::new(FakeMembership(Arc::clone(&self.coordinator)));
        let cache = Arc::clone(&kernel) as Arc<dyn crate::pager::KernelCache>;
        let config = PagerConfig {
            hold_min: options.hold_min,
            processes: Arc::clone(&options.processes),
            isolation_timeout: options.isolation_timeout,
            ..PagerConfig::new(&Peers::new(&rpc, membership), &files, cache)
        };
        let pager = Pager::new(config).unwrap();
        kernel.mount(&pager);
        rpc.start().unwrap();
        pager.lifecycle().serve();
        self.coordinator.change(|state| {
            let number = state.view.members.iter().map(|m| m.number + 1).max().unwrap_or(0);
            let address = rpc.fabric().address();
            // Only the founder belongs to epoch 0.
            let joined = if number == 0 { 0 } else { state.view.departures };
            state.view.members.push(NodeMember {
                number,
                node: id,
                address,
                joined,
                lanes,
                is_client: false,
            });
            state.listeners.push((id, Arc::downgrade(&pager)));
        });
        self.nodes.push(Node { id, rpc, pager, kernel });
        // As in the daemon, a join ends with an epoch in which the new member becomes a registrar.
        self.begin_epoch();
        self.nodes.last().unwrap().write(u64::MAX >> 24, 0, b"a member").unwrap();
    }

    /// Simulates a crash.
    pub(super) fn kill(&mut self, index: usize) {
        self.remove_node(index, None);
    }

    /// Makes a node leave gracefully. Returns whether its handover succeeded.
    pub(super) fn leave(&mut self, index: usize) -> bool {
        let handed_over_at = self.nodes[index].hand_over(|| ());
        self.remove_node(index, handed_over_at)
    }

    fn remove_node(&mut self, index: usize, handed_over_at: Option<u64>) -> bool {
        let node = self.nodes.remove(index);
        self.remove_from_view(node, handed_over_at)
    }

    /// Removes a node from the view. Returns whether its handover epoch was still current.
    pub(super) fn remove_from_view(&self, node: Node, handed_over_at: Option<u64>) -> bool {
        let id = node.id;
        self.coordinator.change(|state| state.listeners.retain(|(listener, _)| *listener != id));
        // A leaving node stops after the view change, and a crashing node before it.
        let node = handed_over_at.map(|_| node);
        let mut handover_valid = false;
        self.coordinator.change(|state| {
            handover_valid = handed_over_at == Some(state.view.departures);
            let departed =
                state.view.members.iter().find(|member| member.node == id).map(|member| member.number);
            state.view.handed_over = if handover_valid { departed } else { None };
            state.view.departures += 1;
            if !handover_valid {
                state.view.last_absent = Some(state.view.departures);
            }
            state.view.members.retain(|member| member.node != id);
        });
        drop(node);
        handover_valid
    }

    pub(super) fn begin_epoch(&self) {
        self.coordinator.change(|state| state.view.departures += 1);
        let epoch = self.departures();
        eventually("all nodes see the view", || self.nodes.iter().all(|node| node.pager.epoch() >= epoch));
    }

    pub(super) fn departures(&self) -> u64 {
        self.coordinator.state.lock().view.departures
    }

    pub(super) fn take_rejoin_reasons(&self) -> Vec<String> {
        std::mem::take(&mut self.coordinator.rejoin_reasons.lock())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(self.take_rejoin_reasons(), [""; 0], "unexpected rejoin");
        }
    }
}

impl Node {
    /// Breaks the lanes to `other`, but not the main connection.
    pub(super) fn break_lanes(&self, other: NodeId) {
        for lane in self.rpc.lanes() {
            lane.fabric().disconnect(other);
        }
    }

    /// Hands all pages over, and calls `on_poll` regularly meanwhile.
    pub(super) fn hand_over(&self, mut on_poll: impl FnMut()) -> Option<u64> {
        let mut recipients = None;
        eventually("all members report their capacity", || {
            let replies = self.pager.queries().query_capacity(true).into_iter();
            recipients = replies.map(|(id, reply)| Some((id, reply?))).collect::<Option<Vec<_>>>();
            recipients.is_some()
        });
        let deadline = Instant::now() + TIMEOUT;
        self.pager.lifecycle().hand_over(&recipients?, &mut |_| {
            on_poll();
            Instant::now() < deadline
        })
    }

    pub(super) fn shards(&self) -> &Shards {
        self.pager.dispatcher().shards()
    }

    /// Calls `f` with the shard of `page` locked.
    pub(super) fn with_shard<T>(&self, page: PageId, f: impl FnOnce(&mut ShardContext<'_>) -> T) -> T {
        self.shards().with(shard_of(page), &mut DeferredActions::default(), f)
    }

    pub(super) fn file(&self, inode: u64) -> Arc<File> {
        self.pager.file(inode).unwrap()
    }

    pub(super) fn read(
        &self,
        inode: u64,
        offset: u64,
        bytes: usize,
    ) -> Result<Vec<u8>, crate::pager::PagerError> {
        let (sender, receiver) = unbounded();
        let file = self.file(inode);
        self.kernel.request(move |pager| {
            pager.io().read(&file, offset, bytes, move |result| sender.send(result).unwrap_or_default())
        });
        receiver.recv_timeout(TIMEOUT).expect("read timed out")
    }

    pub(super) fn write(&self, inode: u64, offset: u64, data: &[u8]) -> Result<(), crate::pager::PagerError> {
        let (sender, receiver) = unbounded();
        let file = self.file(inode);
        let data = data.to_vec();
        self.kernel.request(move |pager| {
            pager.io().write(&file, offset, data, move |result| sender.send(result).unwrap_or_default())
        });
        receiver.recv_timeout(TIMEOUT).expect("write timed out")
    }

    /// Opens a file for writing.
    pub(super) fn open(&self, inode: u64) {
        self.pager.io().begin_writing(&self.file(inode));
    }

    /// Loads the counter at the start of a mapped page.
    pub(super) fn load(&self, inode: u64, page: u32) -> u64 {
        let read =
            |bytes: &mut super::kernel::Bytes| (u64::from_le_bytes(*bytes.first_chunk().unwrap()), false);
        self.kernel.with(inode, page, read).unwrap()
    }

    /// Atomically increments the counter at the start of a mapped page and returns its old value.
    pub(super) fn increment(&self, inode: u64, page: u32) -> u64 {
        let access = |bytes: &mut super::kernel::Bytes| {
            let number = bytes.first_chunk_mut().unwrap();
            let before = u64::from_le_bytes(*number);
            *number = (before + 1).to_le_bytes();
            (before, true)
        };
        self.kernel.with(inode, page, access).unwrap()
    }
}

impl Drop for Node {
    /// Stops the node in a way that looks like a crash to its peers.
    fn drop(&mut self) {
        self.rpc.stop();
        self.pager.lifecycle().end();
        self.pager.lifecycle().retire();
        self.kernel.unmount();
        if !std::thread::panicking() {
            assert_eq!(self.shards().broken_invariant(), None);
        }
    }
}

/// Polls until `condition` holds, and panics on timeout.
pub(super) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::yield_now();
    }
}
