//! A worker process of the heap tests (`tests/tests/suite/heap.rs`).
//!
//! Usage: `mutator DIRECTORY WORKER SEED`. It answers each request on stdin with one line.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::ptr::NonNull;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use scifs_client::primitives::{Acquired, Limit, Mutex, Robustness};
use scifs_client::{Access, Segment};
use scifs_heap::{Elements, Handle, Heap, Mutator, Runtime, Type, TypeLayout};
use scifs_tests::model::random::Random;
use scifs_tests::shared::subprocess::serve;
use serde_json::json;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const HEAP_BYTES: u64 = 64 << 20;
/// Worker `w` writes only the references whose index is `w` modulo this. Its private record of those writes
/// is thus an exact model of its part of the graph.
const WORKERS: u64 = 3;
/// A node's ID and its checksum precede its references.
const FIELDS: usize = 16;
const ROOT_REFERENCES: u32 = 300;
const ROOT_ID: u64 = 1;

struct Graph<'h> {
    heap: &'h Heap,
    runtime: &'h Runtime,
    node: &'h Type,
    bytes: &'h Type,
    worker: u64,
    seed: u64,
}

/// Maps a node's ID and the index of a reference to the ID of its target.
type Edges = BTreeMap<(u64, u64), u64>;

fn id_of(node: &Handle<'_>) -> Result<u64> {
    let id = node.load(0)?;
    if id != 0 && node.load(8)? == !id {
        Ok(id)
    } else {
        Err(format!("{:#x} was overwritten", node.address()).into())
    }
}

fn reference(index: u64) -> usize {
    FIELDS + 8 * index as usize
}

impl Graph<'_> {
    fn create<'m>(&self, mutator: &'m Mutator<'_>, id: u64, references: u32) -> Result<Handle<'m>> {
        let node = mutator.allocate(self.node, references)?;
        node.store(0, id)?;
        node.store(8, !id)?;
        Ok(node)
    }

    fn root<'m>(&self, mutator: &'m Mutator<'_>) -> Result<Handle<'m>> {
        if mutator.lookup("root")?.is_none() {
            // Another worker may win the race.
            let _ = mutator.bind_new("root", &self.create(mutator, ROOT_ID, ROOT_REFERENCES)?);
        }
        Ok(mutator.lookup("root")?.ok_or("the root is not bound")?)
    }

    /// Moves references between registers and fields at random, for as long as `go_on` says.
    fn mutate(
        &self,
        random: &mut Random,
        mut edges: Option<&mut Edges>,
        mut go_on: impl FnMut() -> bool,
    ) -> Result<()> {
        let mutator = self.runtime.mutator()?;
        let root = self.root(&mutator)?;
        let mut registers = (0..8).map(|_| Ok(root.duplicate()?)).collect::<Result<Vec<_>>>()?;
        while go_on() {
            let [from, to] = [(); 2].map(|()| random.below(registers.len() as u64) as usize);
            let node = if random.below(8) == 0 { &root } else { &registers[from] };
            let id = id_of(node)?;
            let index = random.below(node.length().into());
            let own = index / WORKERS * WORKERS + self.worker;
            match random.below(16) {
                0..3 => registers[to] = self.create(&mutator, random.below(u64::MAX) | 2, WORKERS as u32)?,
                3..9 => {
                    let target = node.get(reference(index))?;
                    let found = target.as_ref().map(id_of).transpose()?;
                    if edges
                        .as_ref()
                        .is_some_and(|edges| index == own && edges.get(&(id, own)).copied() != found)
                    {
                        return Err(format!("reference {own} of node {id} differs from the model").into());
                    }
                    registers[to] = target.map_or_else(|| registers[to].duplicate(), Ok)?;
                }
                9..15 => {
                    let target = (random.below(8) > 0).then_some(&registers[to]);
                    node.set(reference(own), target)?;
                    match (edges.as_mut(), target) {
                        (Some(edges), Some(target)) => drop(edges.insert((id, own), id_of(target)?)),
                        (Some(edges), None) => drop(edges.remove(&(id, own))),
                        (None, _) => {}
                    }
                }
                _ => drop(mutator.allocate(self.bytes, 1 << random.below(16))?),
            }
        }
        Ok(())
    }

    /// Mutates the graph until this process has led `cycles` collections.
    fn mutate_during_collections(&self, random: &mut Random, edges: &mut Edges, cycles: u64) -> Result<u64> {
        std::thread::scope(|scope| {
            let collector = scope.spawn(|| (0..cycles).try_for_each(|_| self.runtime.collect().map(drop)));
            let mut operations = 0;
            self.mutate(random, Some(edges), || {
                operations += 1;
                !collector.is_finished()
            })?;
            collector.join().expect("the collector panicked")?;
            Ok(operations)
        })
    }

    fn reachable_edges(&self) -> Result<Vec<(u64, u64, u64)>> {
        let mutator = self.runtime.mutator()?;
        let mut stack = vec![self.root(&mutator)?];
        let mut seen = std::collections::BTreeSet::from([ROOT_ID]);
        let mut edges = Vec::new();
        while let Some(node) = stack.pop() {
            for index in 0..node.length().into() {
                let Some(target) = node.get(reference(index))? else { continue };
                edges.push((id_of(&node)?, index, id_of(&target)?));
                if seen.insert(id_of(&target)?) {
                    stack.push(target);
                }
            }
        }
        Ok(edges)
    }

    /// Allocates `count` typed objects, of which the last thousand or so stay reachable, and as many manual
    /// ones.
    fn flood(&self, count: u64) -> Result<()> {
        let mutator = self.runtime.mutator()?;
        let window = self.create(&mutator, 2, 1024)?;
        let mut manual = [None; 1024];
        for number in 0..count {
            let slot = number % 1024;
            let id = number + 2;
            if slot == 0
                && window.get(reference(0))?.as_ref().map(id_of).transpose()? != number.checked_sub(1022)
            {
                return Err("a reachable object changed".into());
            }
            window.set(reference(slot), Some(&self.create(&mutator, id, 0)?))?;
            let old = manual[slot as usize].replace(self.heap.alloc(16 + number as usize % 200)?);
            old.map_or(Ok(()), |old| self.heap.free(old))?;
        }
        manual.into_iter().flatten().try_for_each(|object| Ok(self.heap.free(object)?))
    }
}

/// Counts the steps of each activity, and the deaths that the mutex has reported.
static PROGRESS: [AtomicU64; 5] = [const { AtomicU64::new(0) }; 5];

fn advance(activity: usize) -> bool {
    // Leave the CPU to the daemons and to the processes that are starting.
    if PROGRESS[activity].fetch_add(1, SeqCst) % 64 == 63 {
        std::thread::sleep(Duration::from_millis(1));
    }
    !IS_STOPPING.load(SeqCst)
}

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Swaps new objects into shared slots and frees the old ones. An object handed out twice is freed twice.
fn exchange_objects(heap: &Heap, board: &Segment, mut random: Random) -> Result<()> {
    while advance(0) {
        let object = heap.alloc(1 << (random.below(21) * random.below(21) / 20))?.as_ptr() as u64;
        let old = board.long_word(4096 + 8 * random.below(32) as usize)?.swap(object, SeqCst);
        NonNull::new(old as *mut u8).map_or(Ok(()), |old| heap.free(old))?;
    }
    Ok(())
}

/// Keeps two counters equal, except within the critical section.
fn count_under_lock(board: &Segment) -> Result<()> {
    let mutex = board.object::<Mutex>(0)?;
    let first = board.long_word(8)?;
    let second = board.long_word(16)?;
    while advance(1) {
        if mutex.lock(Limit::Forever, Robustness::Robust)? == Acquired::OwnerDied {
            PROGRESS[4].fetch_add(1, SeqCst);
        } else if first.load(SeqCst) != second.load(SeqCst) {
            return Err("the mutex did not report an interrupted critical section".into());
        }
        let count = first.fetch_add(1, SeqCst) + 1;
        std::thread::sleep(Duration::from_micros(200));
        second.store(count, SeqCst);
        mutex.unlock()?;
    }
    Ok(())
}

fn run_activity(graph: &Graph<'_>, board: &Segment, activity: u64) -> Result<()> {
    let mut random = Random::new(graph.seed ^ activity << 32);
    match activity {
        0 => exchange_objects(graph.heap, board, random),
        1 => count_under_lock(board),
        2 => graph.mutate(&mut random, None, || advance(2)),
        _ => {
            while advance(3) {
                graph.runtime.collect()?;
                std::thread::sleep(Duration::from_millis(random.below(40)));
            }
            Ok(())
        }
    }
}

fn main() -> Result<()> {
    let [_, dir, worker, seed] =
        <[String; 4]>::try_from(std::env::args().collect::<Vec<_>>()).map_err(|_| "bad usage")?;
    let heap = Heap::open(Path::new(&dir).join("heap"), HEAP_BYTES)?;
    let layout = TypeLayout { size: FIELDS as u32, elements: Elements::References, ..TypeLayout::default() };
    let node = heap.define_type("node", &layout)?;
    let bytes =
        heap.define_type("bytes", &TypeLayout { elements: Elements::Bytes(1), ..TypeLayout::default() })?;
    let runtime = Runtime::attach(&heap)?;
    let board = Segment::map(Path::new(&dir).join("board"), Access::ReadWrite)?;
    let graph =
        Graph { heap: &heap, runtime: &runtime, node, bytes, worker: worker.parse()?, seed: seed.parse()? };
    let (graph, board, mut random, mut edges) = (&graph, &board, Random::new(graph.seed), Edges::new());
    std::thread::scope(|scope| {
        let mut activities = Vec::new();
        let mut handle = |request: &str| -> Result<serde_json::Value> {
            let (verb, number) = request.split_once(' ').unwrap_or((request, "0"));
            Ok(match verb {
                "mutate" => {
                    json!(graph.mutate_during_collections(&mut random, &mut edges, number.parse()?)?)
                }
                "model" => {
                    json!(edges.iter().map(|((from, index), to)| (from, index, to)).collect::<Vec<_>>())
                }
                "graph" => json!(graph.reachable_edges()?),
                "collect" => json!(runtime.collect()?),
                "flood" => json!(graph.flood(number.parse()?)?),
                "start" => {
                    for activity in 0..4 {
                        activities.push(scope.spawn(move || {
                            if let Err(error) = run_activity(graph, board, activity) {
                                println!("failed: activity {activity}: {error}");
                                std::process::exit(1);
                            }
                        }));
                    }
                    json!(null)
                }
                "progress" => json!(PROGRESS.each_ref().map(|count| count.load(SeqCst))),
                "stop" => {
                    IS_STOPPING.store(true, SeqCst);
                    json!(activities.drain(..).all(|activity| activity.join().is_ok()))
                }
                _ => return Err("unknown request".into()),
            })
        };
        let served = serve(|request| {
            handle(request).map(|reply| reply.to_string()).map_err(|error| error.to_string())
        });
        IS_STOPPING.store(true, SeqCst);
        Ok(served?)
    })
}
