//! The program's threads. Each has a thread of rank 0, which makes its system calls and receives its signals,
//! wherever its instructions run.

mod dispatch;
mod execute;
mod pause;
mod spawn;
mod sync;
mod times;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use rustix::io::Errno;
use scifs_spread_abi::PAGE_BYTES;

use crate::calls::{Buffer, Copies};
use crate::cpu::{self, Call, Context, RESTART, Signal, Stop};
use crate::memory::Stage;
use crate::peers::{Peers, Pending};
use crate::placement::Seat;
use crate::process::Process;
use crate::report::{self, OrFail};
use crate::runners::Runner;
use crate::signals::{self, Delivery, Signals};
use crate::wire::{Order, Reason, Reply};
use crate::{clocks, lock, procfs};

/// A fault this far above the stack pointer may be an overflow. Fortran puts whole arrays on the stack.
const FRAME_BYTES_MAX: usize = 256 << 20;

pub(crate) struct Thread {
    process: &'static Process,
    /// The child of a fork or a vfork has none, and does not use the other ranks.
    seat: Option<Arc<Seat>>,
    runner: Runner,
    context: Context,
    signals: Signals,
    /// The rank on which it has run last. Unless that is 0, it has a carrier there.
    place: usize,
    /// The word that is cleared when it exits; see set_tid_address(2).
    tid_address: usize,
    /// The head of its list of robust mutexes; see set_robust_list(2).
    robust_list: usize,
    buffer: Buffer,
    /// The arguments of execve(2). They are kept here so that the parent frees them after vfork(2).
    exec_arguments: Copies,
}

impl Thread {
    fn new(process: &'static Process, runner: Runner, context: Context, signals: Signals) -> Self {
        Self {
            process,
            seat: None,
            runner,
            context,
            signals,
            place: 0,
            tid_address: 0,
            robust_list: 0,
            buffer: Buffer::default(),
            exec_arguments: Copies::default(),
        }
    }

    pub(crate) fn run_first(
        process: &'static Process,
        runner: Runner,
        context: Context,
        signals: Signals,
    ) -> ! {
        let mut thread = Self::new(process, runner, context, signals);
        if process.seats.moves_first_thread() {
            process.start_placement();
        }
        if process.starts_shared() {
            process.share_memory_early();
        }
        thread.take_seat(0);
        let status = thread.live();
        // The other threads continue.
        let result = Call::new(libc::SYS_exit, &[status]).make();
        unreachable!("exit has returned {result:?}")
    }

    fn take_seat(&mut self, rank: usize) {
        self.runner.enlist(self.id());
        self.seat = Some(self.process.seats.add(self.runner.cpu.core(), rank));
    }

    fn id(&self) -> i32 {
        self.runner.cpu.core().id()
    }

    /// Returns the other ranks if this thread may use them.
    fn peers(&self) -> Option<&'static Peers> {
        self.seat.as_ref().and(self.process.peers())
    }

    /// Runs the thread and cleans up after it. Returns its exit status.
    fn live(mut self) -> usize {
        let status = self.run();
        self.go_to(0);
        self.process.cpus.forget(self.id());
        self.abandon_robust_mutexes();
        self.announce_exit();
        // The threads of this executable would keep the process alive.
        if self.seat.as_ref().is_some_and(|seat| self.process.seats.remove(seat)) {
            self.process.finish();
            Call::new(libc::SYS_exit_group, &[status]).make().or_fail("exit");
        }
        status
    }

    fn run(&mut self) -> usize {
        loop {
            while let Some(signal) = self.signals.next() {
                self.deliver(signal);
            }
            let result = match self.resume() {
                Reason::Stopped => continue,
                Reason::Fault(signal) => {
                    self.on_fault(signal);
                    continue;
                }
                Reason::Call if self.context.call().number == libc::SYS_exit => match cpu::block_signals() {
                    Ok(()) => return self.context.call().arguments[0],
                    Err(errno) => Err(errno),
                },
                Reason::Call => self.perform(self.context.call()),
                Reason::Waking { woken } => self.finish_waking(self.context.call(), woken),
                // Linux restarts a sleep after a handler only if it has no timeout.
                Reason::Awakened { has_timeout } => {
                    match self.signals.flags_of_next_handler(self.signals.mask) {
                        Some(flags) if has_timeout || flags & libc::SA_RESTART == 0 => Err(Errno::INTR),
                        _ => Err(RESTART),
                    }
                }
            };
            self.context.finish_call(result);
        }
    }

    /// Runs the thread's instructions on the rank that the placement wants.
    fn resume(&mut self) -> Reason {
        let seat = self.seat.clone();
        let peers = self.peers().filter(|peers| !peers.is_closing());
        let destination = || seat.as_ref().filter(|_| peers.is_some()).map_or(0, |seat| seat.destination());
        let rank = destination();
        let stage = Stage::current();
        if rank != 0 && stage != Stage::Shared {
            // A signal that has arrived is delivered first.
            if cpu::block_signals().is_ok() {
                self.process.share_memory();
            }
            return Reason::Stopped;
        }
        self.go_to(rank);
        let has_to_move = || destination() != rank;
        match peers {
            Some(peers) if rank != 0 => self.run_remotely(peers, has_to_move).unwrap_or(Reason::Stopped),
            _ => match self.runner.run(&mut self.context, self.signals.mask, has_to_move) {
                Stop::Prevented | Stop::Interrupted => Reason::Stopped,
                Stop::Call => Reason::Call,
                Stop::Fault(signal)
                    if signal.is_page_fault() && stage.await_interfering_move(signal.address) =>
                {
                    Reason::Stopped
                }
                Stop::Fault(signal) => Reason::Fault(signal),
            },
        }
    }

    fn go_to(&mut self, rank: usize) {
        let before = std::mem::replace(&mut self.place, rank);
        if before != rank
            && before != 0
            && let Some(peers) = self.peers()
        {
            peers.rank(before).tell(Order::Dismiss { thread: self.id() });
        }
    }

    /// Returns `None` if the thread cannot leave now.
    fn run_remotely(&mut self, peers: &Peers, has_to_move: impl Fn() -> bool) -> Option<Reason> {
        let _absence = peers.begin_absence(&self.process.space)?;
        cpu::accept_signals(self.signals.mask).ok()?;
        times::warn_of_cpu_limit();
        let thread = self.id();
        let peer = peers.rank(self.place);
        let cpu = self.process.cpus.current(thread, self.place);
        let departed = clocks::now();
        let pending =
            peer.ask(Order::Run { thread, context: Box::new(std::mem::take(&mut self.context)), cpu });

        let is_urgent = || cpu::caught().next().is_some() || peers.is_closing();
        if !await_arrival(&pending, || is_urgent() || has_to_move()) {
            peer.tell(Order::Recall { thread, is_urgent: false });
            if !await_arrival(&pending, is_urgent) {
                peer.tell(Order::Recall { thread, is_urgent: true });
            }
        }
        let Some(Reply::Arrival(arrival)) = cpu::idly(|| pending.wait()) else {
            unreachable!("the links stay open while a thread is away");
        };
        cpu::count_as_active((clocks::now() - departed - arrival.stay_nanos).max(0));
        self.context = arrival.context;
        self.seat.as_ref()?.remote_nanos.fetch_add(arrival.cpu_nanos, SeqCst);
        Some(arrival.reason)
    }

    fn on_fault(&mut self, signal: Signal) {
        if self.place != 0
            && signal.is_fault()
            && signal.number == libc::SIGSEGV
            && let Some(mapping) = procfs::real_mapping(signal.address)
            && let Some(seat) = &self.seat
        {
            report::warn(&format!(
                "a thread returns to rank 0, because only that rank has its mapping of {mapping}; other \
                 ranks lack what mmap maps with MAP_SHARED, at a chosen address, or from a writable file"
            ));
            return seat.confine();
        }
        self.deliver(signal);
    }

    fn deliver(&mut self, signal: Signal) {
        if let Delivery::Unhandled(signal) = self.signals.deliver(&mut self.context, signal) {
            self.report_crash(&signal);
            signals::perform_default(signal.number).or_fail("raise a signal");
        }
    }

    fn report_crash(&self, signal: &Signal) {
        let name = match signal.number {
            _ if self.peers().is_none() => return,
            libc::SIGSEGV => "SIGSEGV",
            libc::SIGBUS => "SIGBUS",
            libc::SIGILL => "SIGILL",
            libc::SIGFPE => "SIGFPE",
            libc::SIGTRAP => "SIGTRAP",
            libc::SIGABRT => "SIGABRT",
            _ => return,
        };
        let mut message = format!("the program crashed with {name} in a thread on rank {}", self.place);
        let registers = &self.context.registers;
        if signal.is_fault() {
            message += &format!(
                ", in {}, at address {:#x}",
                lock(&self.process.space).describe(registers.rip),
                signal.address
            );
            if signal.address.wrapping_sub(registers.rsp.wrapping_sub(PAGE_BYTES)) < FRAME_BYTES_MAX {
                message += "; if its stack is full, raise OMP_STACKSIZE and `ulimit -s`";
            }
        }
        report::say(&message);
    }
}

/// Returns false if `should_stop` becomes true before the thread is back. It must be after any signal.
fn await_arrival(pending: &Pending, should_stop: impl Fn() -> bool) -> bool {
    while pending.has_arrived.load(SeqCst) == 0 {
        if should_stop() {
            return false;
        }
        // The loop checks why the sleep has ended.
        let _ = cpu::sleep(&should_stop, || cpu::wait_interruptibly(&pending.has_arrived, 0));
    }
    true
}
