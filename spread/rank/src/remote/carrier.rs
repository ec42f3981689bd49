//! A *carrier* is a thread of a worker that runs one of the program's threads.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, mpsc};

use rustix::io::{Errno, Result};
use scifs_spread_abi::{PAGE_BYTES, call};
use scifs_spread_policy::ThreadId;

use super::send_reply;
use crate::cpu::{self, Context, Core, FAULTS, RESTART, Stop};
use crate::foresight::{Foresight, Oracle};
use crate::futex::{self, Operation, Place, Table, Wait};
use crate::link::Sender;
use crate::memory::{self, Footprint, Inputs, budget};
use crate::report::OrFail;
use crate::runners::{self, Runner};
use crate::wire::{Arrival, Reason, Reply};
use crate::{calls, clocks, cpus, samples};

/// The values of [`Carrier::recall`].
const NOT_RECALLED: u8 = 0;
const RECALLED: u8 = 1;
const RECALLED_URGENTLY: u8 = 2;

/// Which memory the threads of a worker run in.
#[derive(Clone, Copy, Debug)]
pub(super) enum Setting {
    /// Other ranks run threads in the same memory.
    Shared(Table),
    /// The whole process is here, and its threads return to rank 0 after each `tick` of user time.
    Private { tick: i64 },
}

pub(super) struct Departure {
    pub(super) ticket: Option<u64>,
    pub(super) context: Box<Context>,
    pub(super) cpu: u32,
    pub(super) foresight: Foresight,
    /// The local time at which the order was received.
    pub(super) received: i64,
}

/// The main thread's handle of a carrier, which ends when this is dropped.
pub(super) struct Carrier {
    departures: mpsc::Sender<Departure>,
    core: Arc<Core>,
    recall: Arc<AtomicU8>,
}

/// What the carrier itself has.
struct Host {
    runner: Runner,
    setting: Setting,
    rank: usize,
    oracle: Oracle,
    recall: Arc<AtomicU8>,
}

/// The result of a call, or why the thread needs rank 0 for it.
type Outcome = ControlFlow<Reason, Result<usize>>;

impl Carrier {
    pub(super) fn spawn(id: ThreadId, setting: Setting, rank: usize, sender: &Arc<Mutex<Sender>>) -> Self {
        let (departures, receiver) = mpsc::channel::<Departure>();
        let mut host =
            Host { runner: Runner::new(), setting, rank, oracle: Oracle::default(), recall: Arc::default() };
        let core = Arc::clone(host.runner.cpu.core());
        let recall = Arc::clone(&host.recall);
        let sender = Arc::clone(sender);
        let carry = move || {
            host.runner.cpu.attach();
            host.runner.enlist(id);
            if let Setting::Private { tick } = setting {
                host.runner.cpu.start_ticks(tick.min(budget::TICK_NANOS));
            }
            let mut arrivals = 0;
            let mut cpu_nanos = 0;
            while let Ok(Departure { ticket, mut context, cpu, foresight, received }) =
                cpu::idly(|| receiver.recv())
            {
                // Rank 0 has taken the readings of this order after the thread had returned to it.
                clocks::cover(arrivals);
                host.oracle.receive(foresight);
                let reason = host.run_until_home_is_needed(&mut context, cpu);
                let inputs = host.gather_inputs(&context, reason);
                let feedback = host.oracle.feedback();
                let cpu_before =
                    std::mem::replace(&mut cpu_nanos, runners::cpu_nanos(libc::CLOCK_THREAD_CPUTIME_ID));
                let stay_nanos = clocks::now() - received;
                let arrival = Arrival {
                    context: *context,
                    reason,
                    inputs,
                    feedback,
                    peak_kibibytes: host.peak_kibibytes(),
                    is_crowded: super::memory::IS_CROWDED.load(SeqCst) || host.is_short_of_memory(),
                    stay_nanos,
                    cpu_nanos: cpu_nanos - cpu_before,
                };
                arrivals = clocks::arrivals();
                send_reply(&sender, ticket, &Reply::Arrival(Box::new(arrival)));
            }
        };
        std::thread::Builder::new().spawn(carry).or_fail("start a thread");
        Self { departures, core, recall }
    }

    pub(super) fn run(&self, departure: Departure) {
        self.recall.store(NOT_RECALLED, SeqCst);
        self.departures.send(departure).or_fail("reach a thread");
    }

    pub(super) fn recall(&self, is_urgent: bool) {
        if is_urgent {
            self.recall.store(RECALLED_URGENTLY, SeqCst);
            self.core.interrupt();
        } else {
            self.recall.fetch_max(RECALLED, SeqCst);
            self.core.kick();
        }
    }
}

impl Host {
    fn run_until_home_is_needed(&mut self, context: &mut Context, cpu: u32) -> Reason {
        let recall = Arc::clone(&self.recall);
        let is_recalled = || recall.load(SeqCst) != NOT_RECALLED;
        let mut ticks_left = match self.setting {
            Setting::Private { tick } => (tick / budget::TICK_NANOS).max(1),
            Setting::Shared(_) => 1,
        };
        cpu::take_tick();
        while !is_recalled() {
            if cpu::take_tick() {
                ticks_left -= 1;
                if ticks_left == 0 || self.is_short_of_memory() {
                    break;
                }
            }
            // Somebody has sent this process one of the signals that it cannot block.
            if let Some(signal) = cpu::take_caught() {
                return Reason::Fault(signal);
            }
            match self.runner.run(context, !FAULTS, is_recalled) {
                Stop::Prevented | Stop::Interrupted | Stop::Tick => continue,
                Stop::Fault(signal) => return Reason::Fault(signal),
                Stop::Call => {}
            }
            match self.perform(context, cpu) {
                Continue(result) => context.finish_call(result),
                Break(reason) => return reason,
            }
        }
        Reason::Stopped
    }

    /// A worker does not page, so its process has to return while the host still has room.
    fn is_short_of_memory(&self) -> bool {
        matches!(self.setting, Setting::Private { .. }) && budget::is_host_tight()
    }

    fn perform(&mut self, context: &mut Context, cpu: u32) -> Outcome {
        let request = context.call();
        match (request.number, self.setting) {
            (call::STOP, _) => Continue(Ok(0)),
            (libc::SYS_sched_yield, _) => Continue(request.make()),
            (libc::SYS_getcpu, _) if cpus::getcpu(request, cpu).is_ok() => Continue(Ok(0)),
            (libc::SYS_futex, Setting::Shared(table)) => self.shared_futex(context, table),
            (libc::SYS_futex, Setting::Private { .. }) => self.private_futex(context),
            _ => self.oracle.answer(request).map_or(Break(Reason::Call), Continue),
        }
    }

    fn shared_futex(&self, context: &mut Context, table: Table) -> Outcome {
        match Operation::of_thread(context) {
            Operation::Wait(wait) => {
                let _announcement = table.announce(wait.word);
                self.sleep(context, wait)
            }
            Operation::Wake(wake) => {
                let woken = wake.perform();
                if wake.after(woken).is_some() && table.others(wake.word).next().is_some() {
                    return Break(Reason::Waking { woken });
                }
                Continue(Ok(woken as usize))
            }
            Operation::Other => Break(Reason::Call),
        }
    }

    /// All sleepers on private memory are in this kernel.
    fn private_futex(&self, context: &mut Context) -> Outcome {
        let Place::Worker { addresses } = Place::of(context.call()) else { return Break(Reason::Call) };
        let unreadable = || addresses.iter().copied().find(|address| memory::read::<u8>(*address).is_err());
        if let Some(address) = unreadable() {
            return Break(Reason::Absent { address });
        }
        let result = match Operation::of_thread(context) {
            Operation::Wait(wait) => self.sleep(context, wait)?,
            Operation::Wake(wake) => Ok(wake.perform() as usize),
            Operation::Other => futex::pass_on(context.call()),
        };
        if result == Err(Errno::TIMEDOUT) && clocks::are_estimates_distrusted() {
            // The thread may be polling a shared mapping, whose copy only rank 0 can find outdated.
            context.finish_call(result);
            return Break(Reason::Stopped);
        }
        // Another thread may have made a page absent again, by discarding it.
        match unreadable() {
            Some(address) if result == Err(Errno::FAULT) => Break(Reason::Absent { address }),
            _ => Continue(result),
        }
    }

    fn sleep(&self, context: &mut Context, wait: Wait) -> Outcome {
        match cpu::sleep(|| self.recall.load(SeqCst) == RECALLED_URGENTLY, || wait.perform(self.rank)) {
            Err(Errno::INTR | RESTART) => {
                context.deadline = wait.deadline;
                Break(Reason::Awakened)
            }
            result => Continue(result),
        }
    }

    fn peak_kibibytes(&self) -> i64 {
        match self.setting {
            Setting::Private { .. } => (Footprint::of_this_thread().peak_pages * PAGE_BYTES / 1024) as i64,
            Setting::Shared(_) => 0,
        }
    }

    /// Reads what rank 0 will need of the private memory.
    fn gather_inputs(&self, context: &Context, reason: Reason) -> Inputs {
        match (self.setting, reason) {
            (Setting::Private { .. }, Reason::Call) => Inputs::record(|| calls::rehearse(context)),
            (Setting::Private { .. }, Reason::Fault(signal)) if !signal.is_missing_page() => {
                Inputs::record(|| {
                    _ = (samples::instruction_at(context.registers.rip), context.robust_list.words())
                })
            }
            _ => Inputs::default(),
        }
    }
}
