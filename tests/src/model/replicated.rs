//! Scopes with replicated pages and without failures. Node 0 is the home, and the setup ends with a sync.

use scifs::coherence::{MapperId, PageId};

use super::host::Op::{self, Load, Read, Release, Store, Write};
use super::jobs::{Budget, ReplicaSetup};
use super::programs::running;
use super::scopes::page;
use super::twins::LazyPages;
use super::world::Scope;

const X: PageId = page(0);

impl Scope {
    /// Replicates all pages on these nodes, and allows one flush at any point.
    pub fn replicated_on(self, replicas: &[usize]) -> Self {
        let budget = Budget { flushes: 1, ..Budget::default() };
        Self { replication: ReplicaSetup::placed_on(replicas, budget), ..self }
    }

    /// Makes these nodes clients that write back to node `target`, and allows one flush at any point.
    pub fn with_writing_clients(self, clients: &[usize], target: usize) -> Self {
        let budget = Budget { flushes: 1, ..Budget::default() };
        let replication =
            ReplicaSetup { wanted: 1, roomiest: Some(target), budget, ..ReplicaSetup::default() };
        Self { replication, clients: clients.to_vec(), ..self }
    }

    pub fn with_flushes(mut self, flushes: u32) -> Self {
        self.replication.budget.flushes = flushes;
        self
    }

    /// Allows a new replica to replace one that has failed or retired.
    pub fn repairing(mut self) -> Self {
        self.replication.budget.repairs = 1;
        self
    }

    pub fn retiring(mut self) -> Self {
        self.replication.budget.retirements = 1;
        self.repairing()
    }
}

/// Creates a scope with a strict page that the last node has written.
fn strict(programs: &[&[Op]]) -> Scope {
    Scope { lazy: LazyPages::default(), setup: vec![(programs.len() - 1, Write(X))], ..running(programs) }
}

/// The home, two replicas and the writer are four different nodes.
pub fn separate_roles() -> Scope {
    strict(&[&[], &[], &[], &[Write(X)]]).replicated_on(&[1, 2])
}

/// Node 2 writes a page twice, and node 1 reads it.
pub fn writer_and_reader(replicas: &[usize]) -> Scope {
    strict(&[&[], &[Read(X)], &[Write(X), Write(X)]]).replicated_on(replicas)
}

/// Nodes 1 and 2 write a page.
pub fn two_writers(replicas: &[usize]) -> Scope {
    strict(&[&[], &[Write(X)], &[Write(X)]]).replicated_on(replicas)
}

/// Node 2 writes a page directly, so that it is never mapped and can be evicted.
pub fn one_writer(replicas: &[usize]) -> Scope {
    strict(&[&[], &[], &[Write(X)]]).through(2, MapperId::DIRECT).replicated_on(replicas)
}

/// Node 2 writes a page that no replica has yet.
pub fn first_write(replicas: &[usize]) -> Scope {
    Scope { setup: Vec::new(), ..one_writer(replicas) }
}

/// Node 2 stores twice to a lazy page.
pub fn lazy_writer(replicas: &[usize]) -> Scope {
    running(&[&[], &[], &[Store(X, 0, 1), Store(X, 0, 2)]]).shared(X, &[2]).replicated_on(replicas)
}

/// Nodes 1 and 2 store to adjacent bytes of a lazy page.
pub fn lazy_writers(replicas: &[usize]) -> Scope {
    running(&[&[], &[Store(X, 0, 1), Release], &[Store(X, 1, 1)]]).shared(X, &[1, 2]).replicated_on(replicas)
}

/// Nodes 1 and 2 have their stores to a lazy page combined in one update.
pub fn combined_writers(replicas: &[usize]) -> Scope {
    let scope = running(&[&[], &[Store(X, 0, 1), Release], &[Store(X, 1, 1), Release]]);
    scope.shared(X, &[1, 2]).sending_early().replicated_on(replicas)
}

/// The home takes ownership of a page from a lazy writer, so that only its copy receives the diff.
pub fn invalidated_writer(replicas: &[usize]) -> Scope {
    let scope = running(&[&[Store(X, 1, 1)], &[Store(X, 0, 1), Release, Load(X, 0)], &[]]);
    scope.through(0, MapperId::DIRECT).shared(X, &[1]).replicated_on(replicas).with_flushes(0)
}

/// Node 2 takes ownership of a page from a lazy writer, and then overwrites its byte twice.
pub fn overwritten_diff(replicas: &[usize]) -> Scope {
    let taker = [Store(X, 1, 1), Store(X, 0, 2), Store(X, 0, 3)];
    let scope = running(&[&[], &[Store(X, 0, 1), Release], &taker]);
    scope.through(2, MapperId::DIRECT).shared(X, &[1]).replicated_on(replicas)
}

/// Node 3 takes ownership of a page from two lazy writers, so that no backup has both diffs.
pub fn invalidated_writers() -> Scope {
    let scope = running(&[&[], &[Store(X, 0, 1)], &[Store(X, 1, 1)], &[Store(X, 2, 1)]]);
    scope.through(3, MapperId::DIRECT).shared(X, &[1, 2]).replicated_on(&[0, 1]).with_flushes(0)
}

/// Creates a scope without replicas, with a strict page that node 1 has written. The later nodes are clients.
fn with_clients(programs: &[&[Op]]) -> Scope {
    let clients = Vec::from_iter(2..programs.len());
    Scope { setup: vec![(1, Write(X))], ..strict(programs) }.with_writing_clients(&clients, 1)
}

/// A client writes a page twice, and the home reads it.
pub fn client_writes() -> Scope {
    with_clients(&[&[Read(X)], &[], &[Write(X), Write(X)]])
}

/// A client writes a page once, and never flushes it.
pub fn client_keeps_a_page() -> Scope {
    with_clients(&[&[], &[], &[Write(X)]]).with_flushes(0)
}

/// A client and node 1 write a page that the home has written before.
pub fn client_and_contributor_write() -> Scope {
    Scope { setup: vec![(0, Write(X))], ..with_clients(&[&[], &[Write(X)], &[Write(X)]]) }
}

/// One client writes a page, and another reads and then writes it.
pub fn two_clients_write() -> Scope {
    with_clients(&[&[], &[], &[Write(X)], &[Read(X), Write(X)]])
}

/// A client stores twice to a lazy page that it shares with node 1.
pub fn client_stores_lazily() -> Scope {
    let scope = running(&[&[], &[], &[Store(X, 0, 1), Release, Store(X, 0, 2)]]);
    scope.shared(X, &[1, 2]).with_writing_clients(&[2], 1)
}
