//! Tests of transactions: the commit protocol under kills and seeded bugs, and the rules of the interface.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;

use super::*;
use crate::region::LAZY_ZONES;
use crate::transaction::SETBACKS_MAX;
use crate::{Error, Transaction, TransactionOptions, TypeLayout};

const HEAP_BYTES: usize = 1 << 20;
const ACCOUNTS: usize = 4;
const BALANCE: u64 = 100;

fn cluster_with(bug: Option<Bug>) -> Cluster {
    Cluster { bug, ..Cluster::new(HEAP_BYTES) }
}

fn words(heap: &Heap, count: usize) -> usize {
    heap.alloc_zeroed(count * 8).unwrap().addr().get()
}

fn peek(heap: &Heap, address: usize) -> u64 {
    heap.region().memory.word(address).get()
}

fn poke(heap: &Heap, address: usize, value: u64) {
    heap.region().memory.word(address).set(value);
}

fn objects(heap: &Heap) -> u64 {
    heap.stat().unwrap().total.objects
}

/// Runs `body` in a process with its own view of the heap.
fn process(cluster: &Cluster, id: u64, body: impl FnOnce(&Heap) + Send + 'static) -> sim::JoinHandle {
    let cluster = cluster.clone();
    sim::spawn(id, move || body(&cluster.open(id as u32 % 3)))
}

/// Accounts, followed by a counter of transfers for each process.
#[derive(Clone, Copy)]
struct Bank(usize);

impl Bank {
    fn account(self, index: u64) -> usize {
        self.0 + index as usize * 8
    }

    fn counter(self, process: u64) -> usize {
        self.account(ACCOUNTS as u64 + process)
    }

    /// Checks the total inside the body, where even an attempt that is about to restart must find it.
    fn audit(self, tx: &Transaction<'_>) -> Result<(), Error> {
        let mut total = 0_u64;
        for index in 0..ACCOUNTS as u64 {
            total = total.wrapping_add(tx.load(self.account(index))?);
        }
        assert_eq!(total, ACCOUNTS as u64 * BALANCE, "the total is wrong");
        Ok(())
    }

    fn transfer(self, tx: &Transaction<'_>, process: u64) -> Result<(), Error> {
        let [from, to] = [(); 2].map(|()| self.account(sim::random(ACCOUNTS as u64)));
        let amount = 1 + sim::random(9);
        tx.store(from, tx.load(from)?.wrapping_sub(amount))?;
        tx.store(to, tx.load(to)?.wrapping_add(amount))?;
        tx.store(self.counter(process), tx.load(self.counter(process))? + 1)
    }
}

fn run_bank(bug: Option<Bug>) {
    sim::run(seeds(150), || {
        let cluster = cluster_with(bug);
        let heap = cluster.open(0);
        let bank = Bank(words(&heap, ACCOUNTS + 5));
        for index in 0..ACCOUNTS as u64 {
            poke(&heap, bank.account(index), BALANCE);
        }
        let acknowledged: Arc<[AtomicU64; 5]> = Arc::default();
        let processes = [1, 2, 3, 4].map(|id| {
            if id > 2 {
                sim::kill_after(id, sim::random(300));
            }
            let acknowledged = Arc::clone(&acknowledged);
            process(&cluster, id, move |heap| {
                for _ in 0..6 {
                    let transfer = heap.transaction(|tx| {
                        let acknowledged = Arc::clone(&acknowledged);
                        tx.on_commit(move || _ = acknowledged[id as usize].fetch_add(1, SeqCst));
                        bank.transfer(tx, id)
                    });
                    transfer.unwrap();
                    heap.transaction(|tx| bank.audit(tx)).unwrap();
                }
            })
        });
        for process in processes {
            process.join();
        }
        heap.transaction(|tx| bank.audit(tx)).unwrap();
        for id in 1..=4 {
            let unacknowledged =
                peek(&heap, bank.counter(id)).checked_sub(acknowledged[id as usize].load(SeqCst));
            let allowed = u64::from(!sim::is_alive(id));
            assert!(unacknowledged.is_some_and(|count| count <= allowed), "the count of transfers is wrong");
        }
    });
}

#[test]
fn concurrent_transfers_are_serializable_and_opaque_while_processes_die() {
    run_bank(None);
}

/// Kills a transaction that replaces an object and fills an array, after each multiple of `stride` steps.
fn kill_at_every_step(bug: Option<Bug>, length: usize, stride: usize) {
    const MARKER: u64 = 0xabcd;
    let has_survived = Cell::new(false);
    for steps in (0..).step_by(stride) {
        sim::run(1, || {
            let cluster = cluster_with(bug);
            let heap = cluster.open(1);
            let root = words(&heap, 1 + length);
            let array = move |index| root + 8 + index * 8;
            // It has a block to itself, so that the next allocation of its size reuses it.
            let old = words(&heap, 2048);
            // This leaves a stale log behind.
            heap.transaction(|tx| tx.store(root, old as u64)).unwrap();
            sim::kill_after(1, steps);
            let victim = process(&cluster, 1, move |heap| {
                let replace = |tx: &Transaction<'_>| {
                    let new = tx.alloc(16)?;
                    tx.store(old, 1)?;
                    tx.free(tx.load(root)? as usize)?;
                    tx.store(new, 2)?;
                    tx.store(root, new as u64)?;
                    (0..length).try_for_each(|index| tx.store(array(index), 3))
                };
                heap.transaction(replace).unwrap();
            });
            victim.join();
            has_survived.set(sim::is_alive(1));

            // Memory that the victim has freed is reused before anybody replays its log.
            let is_allocated = |address| heap.region().object_at(address).is_some();
            let was_freed = !is_allocated(old);
            if was_freed {
                assert!((0..64).any(|_| words(&heap, 2048) == old), "the memory was not reused");
                poke(&heap, old, MARKER);
            }
            let current = heap.transaction(|tx| tx.load(root)).unwrap() as usize;
            let has_committed = current != old;
            for index in 0..length {
                assert_eq!(peek(&heap, array(index)), 3 * u64::from(has_committed), "the commit is partial");
            }
            assert_eq!(peek(&heap, current), 2 * u64::from(has_committed), "the commit is partial");
            assert!(is_allocated(current), "the commit is partial");
            assert!(!has_survived.get() || has_committed && was_freed);
            if was_freed {
                assert!(is_allocated(old) && peek(&heap, old) == MARKER, "reused memory was damaged");
            }
            heap.transaction(|tx| tx.store(array(0), 4)).unwrap();
            assert_consistent(&heap);
        });
        if has_survived.get() {
            return assert!(steps > 50);
        }
    }
}

#[test]
fn transaction_is_all_or_nothing_at_whichever_step_its_process_dies() {
    kill_at_every_step(None, 3, 1);
}

#[test]
fn transaction_with_a_long_log_is_all_or_nothing_at_whichever_step_its_process_dies() {
    kill_at_every_step(None, 230, if is_full() { 1 } else { 23 });
}

#[test]
fn commit_survives_the_death_of_the_process_that_replays_it() {
    for first in 0..40 {
        for second in (0..32).step_by(if is_full() { 1 } else { 3 }) {
            sim::run(1, || {
                let cluster = cluster_with(None);
                let heap = cluster.open(0);
                let pair = words(&heap, 2);
                sim::kill_after(1, first);
                sim::kill_after(2, second);
                let write =
                    move |tx: &Transaction<'_>| tx.store(pair, 1).and_then(|()| tx.store(pair + 8, 1));
                process(&cluster, 1, move |heap| heap.transaction(write).unwrap()).join();
                process(&cluster, 2, |heap| heap.finish_commit().unwrap()).join();
                heap.finish_commit().unwrap();
                assert_eq!(peek(&heap, pair), peek(&heap, pair + 8));
            });
        }
    }
}

fn run_handover(bug: Option<Bug>) {
    sim::run(seeds(40), || {
        let cluster = cluster_with(bug);
        let turn = words(&cluster.open(0), 1);
        let players = [1, 2, 3].map(|id| {
            process(&cluster, id, move |heap| {
                for round in 0..4 {
                    let mine = 3 * round + id - 1;
                    let play = |tx: &Transaction<'_>| match tx.load(turn)? {
                        value if value == mine => tx.store(turn, mine + 1),
                        _ => tx.retry(),
                    };
                    heap.transaction(play).unwrap();
                }
            })
        });
        for player in players {
            player.join();
        }
        assert!(sim::longest_idle_time() < Duration::from_millis(100), "a wakeup was lost");
    });
}

#[test]
fn retry_is_woken_by_the_commit_that_it_waits_for() {
    run_handover(None);
}

#[test]
fn retry_ignores_other_commits_and_notices_that_of_a_dead_process() {
    for steps in 0..45 {
        sim::run(1, || {
            let cluster = cluster_with(None);
            let heap = cluster.open(0);
            let flag = words(&heap, 2);
            let sleeper = process(&cluster, 1, move |heap| {
                let mut attempts = 0;
                let wait = |tx: &Transaction<'_>| {
                    attempts += 1;
                    if tx.load(flag)? == 0 { tx.retry() } else { Ok(()) }
                };
                heap.transaction(wait).unwrap();
                assert_eq!(attempts, 2);
            });
            for value in 0..3 {
                sim::sleep(Duration::from_secs(1));
                heap.transaction(|tx| tx.store(flag + 8, value)).unwrap();
            }
            sim::kill_after(2, steps);
            process(&cluster, 2, move |heap| heap.transaction(|tx| tx.store(flag, 1)).unwrap()).join();
            sim::sleep(Duration::from_secs(5));
            if peek(&heap, flag) == 0 {
                heap.transaction(|tx| tx.store(flag, 1)).unwrap();
            }
            sleeper.join();
        });
    }
}

fn run_slow_transaction(bug: Option<Bug>) {
    sim::run(seeds(10), || {
        let cluster = cluster_with(bug);
        let heap = cluster.open(0);
        let counter = words(&heap, 1);
        let is_done = Arc::new(AtomicBool::new(false));
        let rivals = [1, 2].map(|id| {
            let is_done = Arc::clone(&is_done);
            process(&cluster, id, move |heap| {
                while !is_done.load(SeqCst) {
                    heap.transaction(|tx| tx.store(counter, tx.load(counter)? + 1)).unwrap();
                    sim::sleep(Duration::from_millis(1));
                }
            })
        });
        let mut attempts = 0;
        let slow = |tx: &Transaction<'_>| {
            attempts += 1;
            assert!(attempts <= SETBACKS_MAX + 1, "the transaction starves");
            let value = tx.load(counter)?;
            sim::sleep(Duration::from_millis(20));
            tx.store(counter, value + 1)
        };
        heap.transaction(slow).unwrap();
        is_done.store(true, SeqCst);
        for rival in rivals {
            rival.join();
        }
    });
}

#[test]
fn slow_transaction_commits_after_a_bounded_number_of_attempts() {
    run_slow_transaction(None);
}

#[test]
fn every_seeded_bug_is_caught() {
    type Test = fn(Option<Bug>);
    let kills: Test = |bug| kill_at_every_step(bug, 3, 1);
    let cases: [(Bug, Test, &str); 9] = [
        (Bug::UncheckedLoads, run_bank, "the total is wrong"),
        (Bug::UncheckedCommit, run_bank, "the total is wrong"),
        (Bug::EvenBeforeStores, run_bank, "the total is wrong"),
        (Bug::CommitBeforeLogging, kills, "transaction log"),
        (Bug::NoReplay, kills, "the commit is partial"),
        (Bug::StoresAfterFrees, kills, "transaction log"),
        (Bug::RepeatedFrees, kills, "reused memory was damaged"),
        (Bug::NoWakeup, run_handover, "a wakeup was lost"),
        (Bug::NoPriority, run_slow_transaction, "the transaction starves"),
    ];
    for (bug, test, symptom) in cases {
        let Err(failure) = catch_unwind(|| test(Some(bug))) else { panic!("{bug:?} went unnoticed") };
        let message = failure.downcast::<String>().unwrap();
        assert!(message.contains(symptom), "{bug:?}: {message}");
    }
}

#[test]
fn byte_ranges_match_a_model_and_leave_their_neighbours_alone() {
    const BYTES: usize = 400;
    sim::run(seeds(20), || {
        let heap = cluster_with(None).open(0);
        let start = words(&heap, BYTES / 8 + 1);
        let memory = &heap.region().memory;
        let mut model = vec![0; BYTES + 1];
        let range = || {
            let first = sim::random(BYTES as u64 - 1) as usize;
            first..(BYTES - 1).min(first + sim::random(30) as usize)
        };
        let body = |tx: &Transaction<'_>| {
            tx.write(start + BYTES - 2, &[0])?;
            for value in 1..60 {
                let written = range();
                let should_abort = sim::random(3) == 0;
                let nested = heap.transaction(|_| {
                    heap.transaction(|tx| tx.write(start + written.start, &vec![value; written.len()]))?;
                    if should_abort { Err(Error::Name) } else { Ok(()) }
                });
                if nested.is_ok() {
                    model[written].fill(value);
                }
                let read = range();
                let mut bytes = vec![0; read.len()];
                tx.read(start + read.start, &mut bytes)?;
                assert_eq!(bytes, model[read]);
            }
            // A plain store to a word of which the transaction has written another byte.
            memory.write(start + BYTES - 1, &[99]);
            model[BYTES - 1] = 99;
            Ok(())
        };
        heap.transaction(body).unwrap();
        let mut bytes = vec![0; BYTES + 1];
        memory.read(start, &mut bytes);
        assert_eq!(bytes, model);
    });
}

#[test]
fn only_the_allocations_frees_and_actions_of_committed_bodies_take_effect() {
    sim::run(1, || {
        let cluster = Cluster { replicas: 2, ..cluster_with(None) };
        let heap = cluster.open(0);
        let [word, kept] = [(); 2].map(|()| words(&heap, 1));
        let events = Rc::new(RefCell::new(Vec::new()));
        let record = |tx: &Transaction<'_>, event: u64| {
            let (events, syncs) = (Rc::clone(&events), Arc::clone(&cluster.syncs));
            tx.on_commit(move || events.borrow_mut().push((event, syncs.load(SeqCst))));
        };
        let mut attempts = 0;
        let body = |tx: &Transaction<'_>| {
            attempts += 1;
            tx.alloc(100)?;
            record(tx, attempts);
            let value = tx.load(word)?;
            if attempts == 1 {
                process(&cluster, 1, move |heap| heap.transaction(|tx| tx.store(word, 5)).unwrap()).join();
            }
            let aborted = heap.transaction(|tx| {
                tx.alloc(100)?;
                tx.free(kept)?;
                record(tx, 10);
                Err::<(), _>(Error::Name)
            });
            assert_eq!(aborted, Err(Error::Name));
            heap.transaction_with(TransactionOptions::DURABLE, |tx| {
                record(tx, 20);
                tx.store(word, value + 1)
            })
        };
        heap.transaction(body).unwrap();
        assert_eq!(*events.borrow(), [(2, 1), (20, 1)]);
        assert_eq!((peek(&heap, word), objects(&heap)), (6, 3));
    });
}

#[test]
fn misuse_fails_the_transaction_and_changes_nothing_even_if_the_body_ignores_it() {
    sim::run(1, || {
        let heap = Cluster::with_zones(HEAP_BYTES, LAZY_ZONES).open(0);
        let other = cluster_with(None).open(0);
        let array = words(&heap, 2000);
        let freed = words(&heap, 1);
        heap.free(NonNull::new(freed as *mut u8).unwrap()).unwrap();
        let lazy = heap.lazy_addresses().start;
        let cell = heap.define_type("cell", &TypeLayout::default()).unwrap();
        let runtime = crate::Runtime::attach(&heap).unwrap();
        let mutator = runtime.mutator().unwrap();
        let handle = mutator.allocate(cell, 0).unwrap();
        let typed = handle.address();
        let header = heap.address();
        let before = objects(&heap);
        type Misuse<'a> = &'a dyn Fn(&Transaction<'_>) -> Result<(), Error>;
        let cases: [(Misuse<'_>, Error); 11] = [
            (&|tx| tx.load(8).map(drop), Error::Outside { address: 8, length: 8 }),
            (&|tx| tx.store(header, 1), Error::Outside { address: header, length: 8 }),
            (&|tx| tx.write(usize::MAX, &[1, 2]), Error::Outside { address: usize::MAX, length: 2 }),
            (&|tx| tx.store(array + 4, 1), Error::Misaligned { address: array + 4 }),
            (&|tx| tx.load(lazy).map(drop), Error::Lazy { address: lazy }),
            (&|tx| tx.store(typed, 1), Error::NotManual { address: typed }),
            (&|tx| tx.write(array, &[1; 16_000]), Error::TooLarge { verb: "write", limit: 8192 }),
            (&|tx| tx.alloc(HEAP_BYTES).map(drop), Error::Exhausted { size: HEAP_BYTES }),
            (&|tx| tx.free(freed), Error::NotAllocated { address: freed }),
            (&|tx| tx.free(array).and_then(|()| tx.free(array)), Error::NotAllocated { address: array }),
            (&|tx| tx.retry(), Error::EndlessRetry),
        ];
        for (misuse, error) in cases {
            let result = heap.transaction(|tx| {
                tx.store(array, 1)?;
                tx.alloc(64)?;
                tx.on_commit(|| panic!("the action of a failed transaction ran"));
                let _ = misuse(tx);
                Ok(())
            });
            assert_eq!(result, Err(error));
            assert_eq!((peek(&heap, array), objects(&heap)), (0, before));
        }
        let endless = heap.transaction::<()>(|tx| {
            loop {
                tx.load(array)?;
            }
        });
        assert!(matches!(endless, Err(Error::TooLarge { verb: "read", .. })));
        assert_eq!(heap.transaction(|_| other.transaction(|_| Ok(()))), Err(Error::OtherHeap));
        assert_eq!(heap.transaction_with(TransactionOptions::DURABLE, |_| Ok(())), Err(Error::NoReplicas));
        assert_consistent(&heap);
    });
}

#[test]
fn panic_aborts_the_transaction() {
    sim::run(1, || {
        let heap = cluster_with(None).open(0);
        let word = words(&heap, 1);
        let body = |tx: &Transaction<'_>| -> Result<(), Error> {
            tx.store(word, 1)?;
            std::panic::resume_unwind(Box::new(()))
        };
        assert!(catch_unwind(AssertUnwindSafe(|| heap.transaction(body))).is_err());
        assert_eq!(heap.transaction(|tx| Ok((tx.is_nested(), tx.load(word)?))), Ok((false, 0)));
    });
}
