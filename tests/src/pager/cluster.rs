//! Assembles the nodes, and applies views and layouts to each of them at its own pace, as Raft would.

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use scifs::namespace::{Layout, Piece};
use scifs::pager::{File, FileTable, KernelCache, Mutation, Pager, PagerConfig};
use scifs::peers::{Membership, NodeMember, NodeView, Peers};
use scios::limits::PAGE_BYTES;
use scios::memory::Memory;
use scios::metrics::{Registry, Value};
use scios::rpc::Rpc;
use scios::sync::sleep;
use scios::{Nanos, NodeId, WorkerPool};

use super::network::Network;
use super::oracle::{Oracle, TruncationId};
use super::page_cache::PageCache;
use super::plan::{FilePlan, NodePlan, Plan, is_in_crowded_shard, pause_below};
use super::processes::Processes;
use super::runtime::{Runtime, fail, spawn};
use crate::sync_sim::Stats;

const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(100);

/// The metrics that show what a run has reached.
const METRICS: [&str; 8] = [
    "scifs_pages_sent_total",
    "scifs_pages_ahead_total",
    "scifs_pages_given_total",
    "scifs_pages_preserved_total",
    "scifs_twins_total",
    "scifs_diffs_applied_total",
    "scifs_spill_pages_written_total",
    "scifs_spill_pages_read_total",
];

pub(super) struct Cluster {
    pub(super) plan: Plan,
    pub(super) nodes: Vec<Node>,
    pub(super) oracle: Mutex<Oracle>,
    pub(super) runtime: Arc<Runtime>,
    network: Arc<Network>,
    views: Arc<Views>,
    /// The newest layout of each file of the plan.
    layouts: Mutex<Vec<Layout>>,
}

pub(super) struct Node {
    pub(super) rpc: Arc<Rpc>,
    pub(super) pager: Arc<Pager>,
    pub(super) cache: Arc<PageCache>,
    pub(super) processes: Arc<Processes>,
    /// The files of the plan.
    pub(super) files: Vec<Arc<File>>,
    registry: Arc<Registry>,
    layout_thread: WorkerPool,
    /// One for each file.
    invalidation_threads: Vec<WorkerPool>,
}

/// Decides the views. All leases stay valid.
#[derive(Default)]
struct Views {
    /// This is locked while a view is passed on, so that each node gets the views in order.
    state: scios::sync::Mutex<ViewState>,
}

#[derive(Default)]
struct ViewState {
    view: NodeView,
    followers: Vec<Follower>,
    apply_delay_max: Duration,
}

struct Follower {
    pager: Weak<Pager>,
    thread: WorkerPool,
}

impl ViewState {
    fn begin_epoch(&mut self) {
        self.view.departures += 1;
        tracing::debug!("epoch {} begins", self.view.departures);
        self.publish();
    }

    fn publish(&self) {
        for follower in &self.followers {
            let view = self.view.clone();
            let pager = Weak::clone(&follower.pager);
            let delay = pause_below(self.apply_delay_max);
            let apply = move || {
                sleep(delay);
                if let Some(pager) = pager.upgrade() {
                    pager.lifecycle().apply_view(&view);
                }
            };
            follower.thread.execute(apply).expect("the queue has no limit");
        }
    }
}

impl Membership for Views {
    fn may_act(&self, _: Nanos) -> bool {
        true
    }

    fn report_message_loss(&self, departures: u64) {
        let mut state = self.state.lock();
        if state.view.departures == departures {
            state.begin_epoch();
        }
    }

    fn report_unreachable(&self, _: NodeId) {}

    fn rejoin(&self, why: &str) {
        fail(format!("a node wants to rejoin: {why}"));
    }
}

impl Node {
    fn start(
        plan: &Plan,
        node_plan: &NodePlan,
        rpc: Arc<Rpc>,
        views: &Arc<Views>,
        runtime: &Runtime,
        mutation: Option<Mutation>,
    ) -> Self {
        let registry = Registry::new();
        let memory = Memory::new(node_plan.memory_bytes).expect("the budget is valid");
        soil_frames(&memory, plan);
        if node_plan.can_spill {
            memory.set_spill(tempfile::tempfile_in("/dev/shm").expect("/dev/shm is writable"), &registry);
        }
        let cache = Arc::new(PageCache::new(node_plan));
        let processes = Arc::new(Processes::new(runtime.page_tables(), node_plan));
        let peers = Peers::new(&rpc, Arc::clone(views) as _);
        let config = PagerConfig {
            hold_min: plan.hold_min,
            processes: Arc::clone(&processes) as _,
            mutation,
            ..PagerConfig::new(&peers, &FileTable::new(&memory), Arc::clone(&cache) as _)
        };
        let pager = Pager::new(config).expect("a pager can be created");
        pager.register_metrics(&registry);
        cache.mount(&pager);
        for (number, member) in (1..).zip(&plan.nodes) {
            pager.free_memory().add_member(number, member.memory_bytes);
        }
        let open = |plan: &FilePlan| {
            let file = pager.file(plan.inode).expect("no file is deleted");
            file.cached_size().update(0, plan.bytes());
            pager.set_lazy(&file, plan.is_lazy);
            file
        };
        let files = plan.files.iter().map(open).collect();
        rpc.start().expect("the fabric starts");
        pager.lifecycle().serve();
        let layout_thread = WorkerPool::new("layouts", 1, usize::MAX);
        let invalidation_threads =
            plan.files.iter().map(|_| WorkerPool::new("invalidations", 1, usize::MAX)).collect();
        Self { rpc, pager, cache, processes, files, registry, layout_thread, invalidation_threads }
    }

    /// Does not block, because the invalidation may wait for a READ that only a later layout can end.
    fn invalidate_stale_pages(&self, file: usize, truncation: Arc<PendingTruncation>) {
        let inode = self.files[file].inode();
        let stale = self.files[file].generations().take_stale_ranges();
        let cache = Arc::clone(&self.cache);
        let invalidate = move || {
            for (first, last) in stale.ranges {
                let page_bytes = PAGE_BYTES as u64;
                cache.invalidate(
                    inode,
                    u64::from(first) * page_bytes,
                    (u64::from(last - first) + 1) * page_bytes,
                );
            }
            drop((stale.in_progress, truncation));
        };
        self.invalidation_threads[file].execute(invalidate).expect("the queue has no limit");
    }
}

/// Leaves old data in the free frames, as on a node that has been running for a while.
fn soil_frames(memory: &Memory, plan: &Plan) {
    let pages: usize = plan.files.iter().map(|file| file.pages.len()).sum();
    let bytes = (pages * PAGE_BYTES).min(memory.budget_bytes() as usize);
    memory.segment(0).fill(0, &vec![0xdd; bytes]).expect("the pool has frames");
}

impl Drop for Node {
    /// The endpoint and its services refer to each other until it stops.
    fn drop(&mut self) {
        self.rpc.stop();
    }
}

impl Cluster {
    pub(super) fn start(runtime: &Arc<Runtime>, plan: Plan, mutation: Option<Mutation>) -> Arc<Self> {
        let network = Network::start(&plan);
        let views = Arc::<Views>::default();
        views.state.lock().apply_delay_max = plan.apply_delay_max;
        let mut nodes = Vec::new();
        for (number, node_plan) in (1..).zip(&plan.nodes) {
            let id = NodeId::new(number.into()).expect("the ID is not zero");
            let node =
                Node::start(&plan, node_plan, Rpc::new(network.add_node(id)), &views, runtime, mutation);
            let mut state = views.state.lock();
            let address = node.rpc.fabric().address();
            state.view.members.push(NodeMember {
                number,
                node: id,
                address,
                joined: 0,
                lanes: plan.lanes,
                is_client: false,
            });
            let thread = WorkerPool::new("views", 1, usize::MAX);
            state.followers.push(Follower { pager: Arc::downgrade(&node.pager), thread });
            drop(state);
            nodes.push(node);
        }
        views.state.lock().begin_epoch();

        let layouts = Mutex::new(vec![Layout::default(); plan.files.len()]);
        let runtime = Arc::clone(runtime);
        let cluster =
            Arc::new(Self { plan, nodes, oracle: Mutex::default(), runtime, network, views, layouts });
        let this = Arc::clone(&cluster);
        spawn("announcements", move || {
            loop {
                this.announce_free_memory();
                sleep(ANNOUNCEMENT_INTERVAL);
            }
        });
        cluster
    }

    fn announce_free_memory(&self) {
        for (number, member) in (1..).zip(&self.nodes) {
            let free_bytes = member.pager.memory().status().free_bytes;
            let spill = member.pager.memory().spill_status();
            for node in &self.nodes {
                node.pager.free_memory().set(number, free_bytes);
                node.pager.free_memory().set_spill(number, spill);
            }
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.views.state.lock().view.departures
    }

    /// Starts an epoch although no message was lost, as a join does.
    pub(super) fn begin_epoch(&self) {
        self.views.state.lock().begin_epoch();
    }

    pub(super) fn layouts(&self) -> Vec<Layout> {
        self.layouts.lock().clone()
    }

    /// Gives some pages of a file a new generation, as a truncation or a hole does. Returns before the nodes
    /// have applied that. Calls must not be concurrent.
    pub(super) fn truncate(self: &Arc<Self>, file: usize, pages: Range<u32>) {
        let FilePlan { inode, .. } = self.plan.files[file];
        let size = self.plan.files[file].bytes();
        let before = self.layouts()[file].clone();
        let is_suitable = |generation: &u32| !self.plan.is_crowded || is_in_crowded_shard(inode, *generation);
        let generation = (before.newest() + 1..).find(is_suitable).expect("the range is endless");
        let mut pieces: Vec<_> = before.pieces().filter(|piece| piece.first_page < pages.start).collect();
        pieces.push(Piece { first_page: pages.start, generation });
        if pages.end < self.plan.files[file].pages.end {
            pieces.push(Piece { first_page: pages.end, generation: before.generation(pages.end) });
            pieces.extend(before.pieces().filter(|piece| piece.first_page > pages.end));
        }
        let layout = Layout::new(&pieces);

        let id = self.oracle.lock().begin_truncation(file, pages);
        self.layouts.lock()[file] = layout.clone();
        let pending = Arc::new(PendingTruncation { cluster: Arc::clone(self), id });
        for (index, node) in self.nodes.iter().enumerate() {
            let layout = layout.clone();
            let pending = Arc::clone(&pending);
            let apply = move || {
                sleep(pause_below(pending.cluster.plan.apply_delay_max));
                let node = &pending.cluster.nodes[index];
                node.pager.apply_layout(&node.files[file], &layout, generation.into(), size);
                tracing::debug!("node {index} has applied generation {generation} of file {file}");
                node.invalidate_stale_pages(file, Arc::clone(&pending));
            };
            node.layout_thread.execute(apply).expect("the queue has no limit");
        }
    }

    pub(super) fn stats(&self) -> Stats {
        let mut stats = self.runtime.take_stats();
        for node in &self.nodes {
            let metrics = node.registry.snapshot();
            let received_bytes = node.pager.counts().received * PAGE_BYTES as u64;
            let has_evicted = received_bytes > node.pager.memory().budget_bytes();
            stats.add("nodes that have outgrown their memory", has_evicted.into());
            for name in METRICS {
                if let Some(Value::Counter(count)) = metrics.value(name, &[]) {
                    stats.add(name, *count);
                }
            }
        }
        stats.add("epochs", self.epoch() - 1);
        // The digests of many seeds are added up.
        stats.add("digest", self.network.digest() >> 32);
        stats
    }
}

/// Each node holds this until it has applied a truncation, which thus ends when this is dropped.
struct PendingTruncation {
    cluster: Arc<Cluster>,
    id: TruncationId,
}

impl Drop for PendingTruncation {
    fn drop(&mut self) {
        self.cluster.oracle.lock().end_truncation(self.id);
    }
}
