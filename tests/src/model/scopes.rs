//! Builders for the bounded cluster configurations (scopes) that the model checker explores.

use std::sync::Arc;
use std::time::Duration;

use scifs::coherence::limits::CROWD_COPIES;
use scifs::coherence::{
    Config, ExtentId, FirstTouch, MapperId, MemberNo, Mutation, PageId, Placement, Protocol, SegmentId,
    Strict,
};

use super::host::Op;
use super::jobs::{FromTable, ReplicaSetup};
use super::twins::LazyPages;
use super::world::Scope;

/// Homes segment `n` on member `n`, which lets a scope control placement.
#[derive(Clone, Copy, Debug)]
pub struct BySegment;

impl Placement for BySegment {
    fn home(&self, extent: ExtentId, _: MemberNo, _: MemberNo) -> MemberNo {
        MemberNo(extent.segment.0 as u32)
    }
}

const PROCESS: MapperId = MapperId(1);

pub const fn page(segment: u64) -> PageId {
    PageId { segment: SegmentId(segment), index: 0 }
}

fn config() -> Arc<Config> {
    Arc::new(Config {
        hold_min: Duration::ZERO,
        crowd_copies: CROWD_COPIES,
        placement: Arc::new(BySegment),
        protocol: Arc::new(Strict),
        replicas: Arc::new(FromTable),
        unflushed: Arc::default(),
        mutation: None,
    })
}

/// Creates a scope in which one thread per node reads and writes `pages` pages with different homes.
pub fn failure_free(nodes: usize, pages: u64, ops_per_thread: u32) -> Scope {
    Scope {
        config: config(),
        threads: vec![vec![PROCESS]; nodes],
        ops: (0..pages).flat_map(|n| [Op::Read(page(n)), Op::Write(page(n))]).collect(),
        ops_per_thread,
        programs: Vec::new(),
        setup: Vec::new(),
        lazy: LazyPages::default(),
        replication: ReplicaSetup::default(),
        run: 1,
        races: false,
        background: 0,
        sync_revoke: true,
        evictions: 0,
        crashes: 0,
        restarts: 0,
        expulsions: 0,
        ops_after_rejoin: 0,
        epoch_bumps: 0,
        leaves: 0,
        may_fail: (0..nodes).collect(),
        may_leave: None,
        clients: Vec::new(),
        readers: Vec::new(),
        warm: true,
        mixed_epochs: false,
    }
}

/// Creates a scope in which one node crashes and restarts at any point.
pub fn crash_and_restart(nodes: usize, pages: u64, ops_per_thread: u32) -> Scope {
    Scope { crashes: 1, restarts: 1, ..failure_free(nodes, pages, ops_per_thread) }
}

/// Creates a scope in which one node crashes and does not restart.
pub fn crash_only(nodes: usize, pages: u64, ops_per_thread: u32) -> Scope {
    Scope { restarts: 0, ..crash_and_restart(nodes, pages, ops_per_thread) }
}

/// Starts without assigned homes, which exercises home lookup and first-touch placement.
pub fn cold(scope: Scope) -> Scope {
    let config = Config { placement: Arc::new(FirstTouch), ..(*scope.config).clone() };
    Scope { warm: false, config: Arc::new(config), ..scope }
}

/// Creates a scope with asynchronous revocation, during which mappers keep storing. Every node has a process,
/// and node 0 also uses the page cache.
pub fn slow_mappers(nodes: usize, ops_per_thread: u32) -> Scope {
    let mut threads = vec![vec![PROCESS]; nodes];
    threads[0].insert(0, MapperId::FILE);
    Scope { threads, sync_revoke: false, ..failure_free(nodes, 1, ops_per_thread) }
}

/// Creates a scope with a non-zero hold time.
pub fn with_hold_time(nodes: usize, pages: u64, ops_per_thread: u32) -> Scope {
    let scope = failure_free(nodes, pages, ops_per_thread);
    let config = Config { hold_min: Duration::from_micros(10), ..(*scope.config).clone() };
    Scope { config: Arc::new(config), ..scope }
}

/// Allows up to `evictions` evictions.
pub fn evicting(scope: Scope, evictions: u8) -> Scope {
    Scope { evictions, threads: vec![vec![MapperId::DIRECT]; scope.threads.len()], ..scope }
}

/// Adds full-page overwrites, which make lost pages usable again.
pub fn overwriting(scope: Scope) -> Scope {
    let mut ops = scope.ops.clone();
    ops.extend(scope.ops.iter().filter_map(|op| match op {
        Op::Write(page) => Some(Op::Overwrite(*page)),
        _ => None,
    }));
    Scope { ops, ..scope }
}

/// Adds full-page overwrites of page 0 that are cancelled. No page may be lost.
pub fn cancelling(scope: Scope) -> Scope {
    let scope = overwriting(scope);
    let threads = vec![vec![MapperId::DIRECT]; scope.threads.len()];
    Scope { ops: [&scope.ops[..], &[Op::CancelledOverwrite(page(0))]].concat(), threads, ..scope }
}

/// Creates a scope with a crash and a second epoch change, so that a view can arrive during recovery.
pub fn two_epoch_changes(nodes: usize, pages: u64, ops_per_thread: u32) -> Scope {
    Scope { epoch_bumps: 1, restarts: 0, ..crash_and_restart(nodes, pages, ops_per_thread) }
}

/// Allows up to `expulsions` expulsions at any point, after each of which the node rejoins with its memory.
pub fn expelling(scope: Scope, expulsions: u8) -> Scope {
    Scope { expulsions, ..scope }
}

/// Runs threads only on the given nodes, which keeps scopes with several failures small.
pub fn threads_on(scope: Scope, nodes: &[usize]) -> Scope {
    let mut threads = scope.threads.clone();
    for (no, threads) in threads.iter_mut().enumerate() {
        if !nodes.contains(&no) {
            threads.clear();
        }
    }
    Scope { threads, ..scope }
}

/// Removes the reads.
pub fn writing(mut scope: Scope) -> Scope {
    scope.ops.retain(|op| !matches!(op, Op::Read(_)));
    scope
}

/// Allows one epoch change without a departure.
pub fn bumping(scope: Scope) -> Scope {
    Scope { epoch_bumps: 1, ..scope }
}

/// Allows one of these nodes to crash at any point.
pub fn crashing(scope: Scope, nodes: &[usize]) -> Scope {
    Scope { crashes: 1, may_fail: nodes.to_vec(), ..scope }
}

/// Allows one graceful leave at any point.
pub fn leaving(scope: Scope) -> Scope {
    Scope { leaves: 1, ..scope }
}

/// Allows the graceful leave of one node and the crash of another, in any order.
pub fn leaving_and_crashing(scope: Scope, leaves: usize, crashes: usize) -> Scope {
    Scope { may_leave: Some(vec![leaves]), ..leaving(crashing(scope, &[crashes])) }
}

/// Treats every shared lazy page as crowded, so that updates invalidate its other writers.
pub fn crowded(scope: Scope) -> Scope {
    let config = Config { crowd_copies: 2, ..(*scope.config).clone() };
    Scope { config: Arc::new(config), ..scope }
}

/// Allows messages to be delivered across an epoch change.
pub fn mixed_epochs(scope: Scope) -> Scope {
    Scope { mixed_epochs: true, ..scope }
}

impl Scope {
    pub fn with_mutation(mut self, mutation: Mutation) -> Self {
        self.config = Arc::new(Config { mutation: Some(mutation), ..(*self.config).clone() });
        self
    }

    pub fn with_protocol(mut self, protocol: Arc<dyn Protocol>) -> Self {
        self.config = Arc::new(Config { protocol, ..(*self.config).clone() });
        self
    }
}
