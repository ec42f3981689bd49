//! Tests the rules for weak references with a host that follows them as the JVM adapter does.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::*;
use crate::gc::{self, Collector, Local, Phase};
use crate::threading::lock;
use crate::{HEADER_BYTES, Type, TypeLayout};

const CYCLES: u64 = 12;
const NAME: &[u8] = b"offer";
/// The offsets of an object's only reference, and of its tag.
const CHILD: usize = HEADER_BYTES;
const TAG: usize = HEADER_BYTES + 8;

/// An object that has a child. Both have a random tag, which changes if their memory is reused.
#[derive(Clone, Copy, Debug)]
struct Referent {
    address: usize,
    tag: u64,
}

/// The tags of the referents to which any process has cleared a weak reference.
type Cleared = Arc<Mutex<BTreeSet<u64>>>;

/// The references of a process, which has one thread.
#[derive(Default)]
struct References {
    local: Option<Local>,
    phase: Phase,
    strong: Option<Referent>,
    weak: Vec<Referent>,
    /// The objects that the thread has reached through a weak reference since the last handshake.
    followed: Vec<usize>,
    is_sealed: bool,
    has_revived: bool,
}

struct Process {
    heap: Heap,
    references: Mutex<References>,
    cleared: Cleared,
    obeys_seal: bool,
}

impl gc::Host for Process {
    fn handshake(&self, phase: Phase, found: &mut Vec<usize>) {
        let references = &mut *lock(&self.references);
        references.phase = phase;
        let Some(local) = &mut references.local else { return };
        local.enter(phase, found);
        found.append(&mut references.followed);
        match phase {
            Phase::Roots => found.extend(references.strong.map(|referent| referent.address)),
            Phase::Seal => references.is_sealed = true,
            Phase::Revive if !references.has_revived => references.has_revived = true,
            Phase::Revive => {
                let dead = references.weak.extract_if(.., |referent| !local.is_marked(referent.address));
                let tags: Vec<_> = dead.map(|referent| referent.tag).collect();
                lock(&self.cleared).extend(tags);
            }
            Phase::Arm | Phase::Mark => {}
            Phase::Idle | Phase::Clear | Phase::Sweep => {
                references.is_sealed = false;
                references.has_revived = false;
            }
        }
    }
}

impl Process {
    fn word(&self, address: usize) -> &crate::memory::Word {
        self.heap.region().memory.word(address)
    }

    fn create(&self, local: &mut Local, of: &Type) -> Referent {
        let tag = sim::random(u64::MAX);
        let [address, child] = [(); 2].map(|()| local.allocate(of, 0).unwrap());
        self.word(address + TAG).set(tag);
        self.word(child + TAG).set(tag);
        local.write(address + CHILD, child);
        Referent { address, tag }
    }

    fn verify(&self, referent: Referent) {
        assert!(!lock(&self.cleared).contains(&referent.tag), "a reference to a live object was cleared");
        for address in [referent.address, self.word(referent.address + CHILD).get() as usize] {
            assert!(self.heap.region().object_at(address).is_some(), "a live object was freed");
            assert_eq!(self.word(address + TAG).get(), referent.tag, "a live object was overwritten");
        }
    }

    /// Replaces the strong reference, or offers its referent to the other processes.
    fn step(&self, of: &Type) {
        let References { local, strong, weak, followed, is_sealed, .. } = &mut *lock(&self.references);
        let local = local.as_mut().unwrap();
        if let Some(referent) = *strong {
            self.verify(referent);
        }
        match sim::random(8) {
            0 => {
                *strong = Some(self.create(local, of));
                weak.extend(*strong);
            }
            1 => local.bind(NAME, strong.map(|referent| referent.address), true).unwrap(),
            2 => {
                let offer = local.lookup(NAME).unwrap();
                *strong = offer.map(|address| Referent { address, tag: self.word(address + TAG).get() });
                weak.extend(*strong);
            }
            _ if weak.is_empty() => {}
            _ => {
                let referent = pick(weak);
                let is_undecided = *is_sealed && self.obeys_seal && !local.is_marked(referent.address);
                if !is_undecided {
                    followed.push(referent.address);
                    *strong = Some(referent);
                }
            }
        }
    }

    fn run(self: Arc<Self>, cycles: &Arc<AtomicU64>) {
        let layout = TypeLayout { size: 16, references: vec![0], ..TypeLayout::default() };
        let of = self.heap.define_type("referent", &layout).unwrap();
        let collector = Arc::new(Collector::attach(&self.heap, self.clone()).unwrap());
        {
            let mut references = lock(&self.references);
            references.local = Some(collector.local(references.phase).unwrap());
        }
        let leader = sim::spawn(sim::identity().0, {
            let cycles = Arc::clone(cycles);
            let collector = Arc::clone(&collector);
            move || {
                while cycles.fetch_add(1, SeqCst) < CYCLES {
                    sim::sleep(Duration::from_micros(sim::random(300_000)));
                    collector.collect().unwrap();
                }
            }
        });
        while cycles.load(SeqCst) <= CYCLES {
            self.step(of);
            sim::sleep(Duration::from_micros(pick(&[0, 0, 100, 1000, 5000, 20_000])));
        }
        leader.join();
        lock(&self.references).local.take().unwrap().retire();
    }
}

fn run_processes(obeys_seal: bool) {
    sim::run(seeds(30), || {
        let cluster = Cluster::new(1 << 20);
        let cycles = Arc::new(AtomicU64::new(0));
        let cleared = Cleared::default();
        let threads = [1, 2, 3].map(|id| {
            let heap = cluster.open(id);
            let cleared = Arc::clone(&cleared);
            let process = Arc::new(Process { heap, references: Mutex::default(), cleared, obeys_seal });
            let cycles = Arc::clone(&cycles);
            sim::spawn(id.into(), move || process.run(&cycles))
        });
        for thread in threads {
            thread.join();
        }
        assert!(!lock(&cleared).is_empty(), "no weak reference was cleared");
        assert_consistent(&cluster.open(4));
    });
}

#[test]
fn no_process_reaches_an_object_once_any_has_cleared_a_weak_reference_to_it() {
    run_processes(true);
}

#[test]
#[should_panic(expected = "live object")]
fn host_that_ignores_the_seal_is_caught() {
    run_processes(false);
}
