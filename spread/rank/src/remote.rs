//! A worker on a rank other than 0. Its main thread follows the orders of one process of rank 0, and each
//! *carrier* runs one of that process's threads.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, mpsc};

use rustix::io::Errno;
use scifs_spread_abi::{PAGE_BYTES, Settings, call};
use scifs_spread_policy::ThreadId;

use crate::clocks::{self, Follower};
use crate::cpu::{self, Context, Core, FAULTS, RESTART, Stop};
use crate::features::Processor;
use crate::futex::{Operation, Table};
use crate::link::{Link, Sender};
use crate::memory::{self, ClusterFile};
use crate::report::OrFail;
use crate::runners::{self, Runner};
use crate::wire::{Arrival, Description, Envelope, Measurement, Order, Reason, Reply, Welcome};
use crate::{cpus, lock, vdso};

/// The values of [`Carrier::recall`].
const NOT_RECALLED: u8 = 0;
const RECALLED: u8 = 1;
const RECALLED_URGENTLY: u8 = 2;

struct Departure {
    ticket: Option<u64>,
    context: Box<Context>,
    cpu: u32,
    /// The local time at which the order was received.
    received: i64,
}

/// The main thread's handle of a carrier, which ends when this is dropped.
struct Carrier {
    departures: mpsc::Sender<Departure>,
    core: Arc<Core>,
    recall: Arc<AtomicU8>,
}

struct Worker {
    table: Table,
    sender: Arc<Mutex<Sender>>,
    carriers: BTreeMap<ThreadId, Carrier>,
}

/// Returns when the link ends.
pub(crate) fn serve(settings: &Settings, mut link: Link, suffix: &str, bytes: usize) -> io::Result<()> {
    cpu::take_over();
    vdso::map();
    let node = match map_memory(settings, suffix, bytes) {
        Ok(node) => node,
        Err(error) => return link.sender.send(&Welcome::Err(error.to_string())),
    };
    let description =
        Description { node, cpus: cpus::contributed(settings), processor: Processor::of_this_rank() };
    link.sender.send(&Welcome::Ok(description))?;
    link.trust()?;
    let Link { sender, mut receiver } = link;
    let table = Table { rank: settings.rank, size: settings.size };
    let mut worker = Worker { table, sender: Arc::new(Mutex::new(sender)), carriers: BTreeMap::new() };
    let mut follower = Follower::default();
    loop {
        let Envelope { ticket, clocks, order } = receiver.receive()?;
        follower.follow(clocks);
        if let Some(reply) = worker.perform(ticket, order) {
            send_reply(&worker.sender, ticket, &reply);
        }
    }
}

/// Returns the ID of the node that provides the memory.
fn map_memory(settings: &Settings, suffix: &str, bytes: usize) -> Result<u32, memory::FileError> {
    let file = ClusterFile::open(settings.memory_file(suffix))?;
    let node = file.node()?;
    memory::join(file, bytes);
    clocks::watch_arrivals(memory::map_arrivals()?);
    Ok(node)
}

fn send_reply(sender: &Mutex<Sender>, ticket: Option<u64>, reply: &Reply) {
    if let Some(ticket) = ticket {
        // The main thread notices if the link has ended.
        let _ = lock(sender).send(&(ticket, reply));
    }
}

impl Worker {
    /// Returns the reply, unless a carrier will send it.
    fn perform(&mut self, ticket: Option<u64>, order: Order) -> Option<Reply> {
        match order {
            Order::Run { thread, context, cpu } => {
                let Self { table, sender, carriers } = self;
                let carrier =
                    carriers.entry(thread).or_insert_with(|| Carrier::spawn(thread, *table, sender));
                carrier.recall.store(NOT_RECALLED, SeqCst);
                let departure = Departure { ticket, context, cpu, received: clocks::now() };
                carrier.departures.send(departure).or_fail("reach a thread");
                return None;
            }
            Order::Recall { thread, is_urgent } => self.carriers[&thread].recall(is_urgent),
            Order::Dismiss { thread } => drop(self.carriers.remove(&thread)),
            Order::Wake(wake) => return Some(Reply::Woken(self.table.wake_for_other_rank(wake))),
            Order::Protect { fixed, changes } => {
                if let Some(addresses) = fixed {
                    memory::shared().set_fixed(addresses);
                }
                for (range, protection) in changes {
                    memory::protect(range, protection).or_fail("protect the program's memory");
                }
            }
            Order::ShareNode => clocks::distrust_estimates(),
            Order::Pause => runners::pause(),
            Order::Resume => runners::resume(),
            Order::Measure => {
                let (usages, accesses) = runners::measure();
                let measurement = Measurement { usages, accesses, resident_bytes: resident_bytes() };
                return Some(Reply::Measurement(measurement));
            }
            Order::CpuTime => {
                return Some(Reply::CpuTime(runners::cpu_nanos(libc::CLOCK_PROCESS_CPUTIME_ID)));
            }
        }
        Some(Reply::Done)
    }
}

/// Without /proc, the placement only becomes less patient.
fn resident_bytes() -> u64 {
    let sizes = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: Option<u64> = sizes.split(' ').nth(1).and_then(|pages| pages.parse().ok());
    pages.unwrap_or(0) * PAGE_BYTES as u64
}

impl Carrier {
    fn spawn(thread: ThreadId, table: Table, sender: &Arc<Mutex<Sender>>) -> Self {
        let (departures, receiver) = mpsc::channel::<Departure>();
        let mut runner = Runner::new();
        let carrier = Self { departures, core: Arc::clone(runner.cpu.core()), recall: Arc::default() };
        let recall = Arc::clone(&carrier.recall);
        let sender = Arc::clone(sender);
        let carry = move || {
            runner.cpu.attach();
            runner.enlist(thread);
            let mut arrivals = 0;
            while let Ok(Departure { ticket, mut context, cpu, received }) = cpu::idly(|| receiver.recv()) {
                // Rank 0 has taken the readings of this order after the thread had returned to it.
                clocks::cover(arrivals);
                let cpu_start = runners::cpu_nanos(libc::CLOCK_THREAD_CPUTIME_ID);
                let reason = run_until_home_is_needed(&mut runner, &mut context, table, cpu, &recall);
                let cpu_nanos = runners::cpu_nanos(libc::CLOCK_THREAD_CPUTIME_ID) - cpu_start;
                let arrival =
                    Arrival { context: *context, reason, stay_nanos: clocks::now() - received, cpu_nanos };
                arrivals = clocks::arrivals();
                send_reply(&sender, ticket, &Reply::Arrival(Box::new(arrival)));
            }
        };
        std::thread::Builder::new().spawn(carry).or_fail("start a thread");
        carrier
    }

    fn recall(&self, is_urgent: bool) {
        if is_urgent {
            self.recall.store(RECALLED_URGENTLY, SeqCst);
            self.core.interrupt();
        } else {
            self.recall.fetch_max(RECALLED, SeqCst);
            self.core.kick();
        }
    }
}

fn run_until_home_is_needed(
    runner: &mut Runner,
    context: &mut Context,
    table: Table,
    cpu: u32,
    recall: &AtomicU8,
) -> Reason {
    let is_recalled = || recall.load(SeqCst) != NOT_RECALLED;
    while !is_recalled() {
        // Somebody has sent this process one of the signals that it cannot block.
        if let Some(signal) = cpu::take_caught() {
            return Reason::Fault(signal);
        }
        match runner.run(context, !FAULTS, is_recalled) {
            Stop::Prevented | Stop::Interrupted => continue,
            Stop::Fault(signal) => return Reason::Fault(signal),
            Stop::Call => {}
        }
        let request = context.call();
        let result = match request.number {
            call::STOP => Ok(0),
            libc::SYS_sched_yield => request.make(),
            libc::SYS_getcpu if cpus::getcpu(request, cpu).is_ok() => Ok(0),
            libc::SYS_futex => match Operation::of(request) {
                Operation::Wait(wait) => {
                    let _announcement = table.announce(wait.word);
                    match cpu::sleep(|| recall.load(SeqCst) == RECALLED_URGENTLY, || wait.perform(table.rank))
                    {
                        Err(Errno::INTR | RESTART) => {
                            return Reason::Awakened { has_timeout: wait.deadline.is_some() };
                        }
                        result => result,
                    }
                }
                Operation::Wake(wake) => {
                    let woken = wake.perform();
                    if wake.after(woken).is_some() && table.others(wake.word).next().is_some() {
                        return Reason::Waking { woken };
                    }
                    Ok(woken as usize)
                }
                Operation::Other => return Reason::Call,
            },
            _ => return Reason::Call,
        };
        context.finish_call(result);
    }
    Reason::Stopped
}
