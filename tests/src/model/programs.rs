//! Scopes in which threads run small, fixed programs on lazy pages. Each starts with copies already in place,
//! and without failures. `X` is homed on node 0, and `Y` on node 1.

use scifs::coherence::{MapperId, PageId};

use super::host::Op::{self, Await, Load, Read, Release, Store, Write};
use super::scopes::{failure_free, page};
use super::twins::LazyPages;
use super::world::Scope;

const X: PageId = page(0);
const Y: PageId = page(1);
const AFTER_X: PageId = PageId { index: 1, ..X };
/// The only page that no node treats as lazy.
const LOCK: PageId = PageId { index: 8, ..X };

/// Creates a scope with one process on each node.
pub(super) fn running(programs: &[&[Op]]) -> Scope {
    Scope {
        ops: Vec::new(),
        programs: programs.iter().map(|program| program.to_vec()).collect(),
        lazy: LazyPages { pages: [X, AFTER_X, Y].into(), credit: 0, sends_early: false },
        ..failure_free(programs.len(), 0, 0)
    }
}

impl Scope {
    /// Starts with a page that the first of `nodes` has written, and the others have read.
    pub(super) fn shared(mut self, page: PageId, nodes: &[usize]) -> Self {
        self.setup.extend([(nodes[0], Store(page, 3, 1)), (nodes[0], Release)]);
        self.setup.extend(nodes[1..].iter().map(|node| (*node, Load(page, 3))));
        self
    }

    fn with_credit(mut self, credit: u8) -> Self {
        self.lazy.credit = credit;
        self
    }

    /// Makes explicit releases send their diffs early, so that the home combines them.
    pub fn sending_early(mut self) -> Self {
        self.lazy.sends_early = true;
        self
    }

    /// Makes a node's first thread use another mapper.
    pub(super) fn through(mut self, node: usize, mapper: MapperId) -> Self {
        self.threads[node][0] = mapper;
        self
    }

    /// Adds a thread to the last node.
    fn and_thread(mut self, mapper: MapperId, program: &[Op]) -> Self {
        if let Some(threads) = self.threads.last_mut() {
            threads.push(mapper);
        }
        self.programs.push(program.to_vec());
        self
    }
}

/// All three nodes store to adjacent bytes of an untouched page, and read a neighbour's.
pub fn first_touch() -> Scope {
    let program = |at| [Store(X, at, 1), Release, Load(X, (at + 1) % 3)];
    running(&[&program(0), &program(1), &program(2)])
}

/// Two nodes read an untouched page, and one of them then writes it.
pub fn untouched_copy() -> Scope {
    running(&[&[], &[Load(X, 0), Store(X, 0, 1), Release], &[Load(X, 0)]])
}

/// Two nodes store to adjacent bytes of a page that the home also holds.
pub fn concurrent_writers() -> Scope {
    running(&[&[], &[Store(X, 0, 1), Release], &[Store(X, 1, 1), Release]]).shared(X, &[1, 2, 0])
}

/// Two nodes have their diffs combined, while a third fetches the page.
pub fn reduction() -> Scope {
    let scope = running(&[&[Load(X, 3)], &[Store(X, 0, 1), Release], &[Store(X, 1, 1), Release]]);
    scope.shared(X, &[1, 2]).sending_early()
}

/// One node has two diffs in flight, the second of which restores the first value. Another fetches the page.
pub fn restoring_store() -> Scope {
    let scope = running(&[&[Load(X, 0)], &[Store(X, 0, 1), Store(X, 0, 0), Release], &[]]);
    Scope { background: 1, ..scope.shared(X, &[1, 2]).with_credit(2) }
}

/// Two nodes store to the same byte, in either order, under a lock that is not in memory.
pub fn explicit_handover() -> Scope {
    let scope = running(&[&[], &[Store(X, 0, 1), Release], &[Store(X, 0, 2), Release]]);
    scope.shared(X, &[2, 1]).with_credit(1)
}

/// Two nodes store to the same byte without a lock.
pub fn racing_writers() -> Scope {
    Scope { races: true, ..explicit_handover() }
}

/// A byte passes from node 1 through node 2 to node 0, under a lock word in a strict page.
pub fn lock_chain() -> Scope {
    let first = [Store(X, 0, 1), Write(LOCK)];
    let second = [Await(LOCK, 1), Store(X, 0, 2), Write(LOCK)];
    running(&[&[Await(LOCK, 2), Load(X, 0)], &first, &second]).shared(X, &[0, 1, 2]).with_credit(1)
}

/// Node 1 stores to a byte and sets a flag, twice, while node 2 waits for the flag.
pub fn flag() -> Scope {
    let writer = [Store(X, 0, 1), Write(LOCK), Store(X, 0, 2), Write(LOCK)];
    running(&[&[], &writer, &[Await(LOCK, 1), Load(X, 0)]]).shared(X, &[2, 1]).with_credit(1)
}

/// Two nodes each pin a page for its lock word, and write the other's page lazily. The homes request both.
pub fn crossed_pins() -> Scope {
    let scope = running(&[&[Read(X)], &[Read(Y)], &[Store(X, 0, 1), Write(Y)], &[Store(Y, 0, 1), Write(X)]]);
    scope.shared(X, &[3, 2]).shared(Y, &[2, 3])
}

/// Node 2 takes ownership of a page from a lazy writer, which then fetches it again.
pub fn refetching_writer() -> Scope {
    let scope = running(&[&[], &[Store(X, 0, 1), Load(X, 0)], &[Store(X, 1, 1), Store(X, 0, 2)]]);
    Scope { races: true, ..scope.through(2, MapperId::DIRECT).shared(X, &[1, 2]).with_credit(2) }
}

/// Node 2 takes ownership of a page from a lazy writer, which then pins it and takes it back.
pub fn pinning_writer() -> Scope {
    running(&[&[], &[Store(X, 0, 1), Write(X)], &[Write(X)]]).shared(X, &[1, 2])
}

/// A lazy writer supplies a page that the home prefetches for writing, while a third node is invalidated.
pub fn supplying_writer() -> Scope {
    let scope = running(&[&[Store(X, 0, 1)], &[Store(AFTER_X, 0, 1)], &[]]);
    Scope { run: 2, ..scope.through(0, MapperId::DIRECT).shared(AFTER_X, &[1, 2]) }
}

/// A lazy writer supplies a copy to node 1, which supplies one to the home.
pub fn copy_of_a_copy() -> Scope {
    running(&[&[Load(X, 0)], &[Load(X, 0)], &[Store(X, 0, 1)], &[]]).shared(X, &[2, 3])
}

/// A node stores to one byte through a twin and then directly, before another node reads it.
pub fn direct_and_lazy_store() -> Scope {
    let scope = running(&[&[Load(X, 0)], &[Store(X, 0, 1), Release]]).shared(X, &[1, 0]).with_credit(1);
    scope.and_thread(MapperId::DIRECT, &[Store(X, 0, 2), Load(X, 0)])
}

/// The page cache of one node and a process of another write a page, with asynchronous revocation.
pub fn page_cache_writer() -> Scope {
    let scope = running(&[&[], &[Store(X, 0, 1), Release], &[Store(X, 1, 1), Store(X, 1, 0), Release]]);
    Scope { sync_revoke: false, ..scope.through(2, MapperId::FILE).shared(X, &[1, 2]) }
}

/// Returns the programs that are small enough to combine with any failure.
pub fn small() -> Vec<(&'static str, Scope)> {
    vec![
        ("an untouched copy", untouched_copy()),
        ("concurrent writers", concurrent_writers()),
        ("a restoring store", restoring_store()),
        ("an explicit handover", explicit_handover()),
        ("racing writers", racing_writers()),
        ("a reduction", reduction()),
        ("a reduction with a race", racing_writers().sending_early()),
        ("a lock chain", lock_chain()),
        ("a flag", flag()),
        ("a refetching writer", refetching_writer()),
        ("a pinning writer", pinning_writer()),
        ("a supplying writer", supplying_writer()),
        ("a direct and a lazy store", direct_and_lazy_store()),
        ("a page cache writer", page_cache_writer()),
    ]
}

/// Returns the other programs.
pub fn large() -> Vec<(&'static str, Scope)> {
    vec![
        ("first touch", first_touch()),
        ("crossed pins", crossed_pins()),
        ("a copy of a copy", copy_of_a_copy()),
    ]
}
