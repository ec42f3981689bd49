//! The program's threads. Each has a thread of rank 0, which makes its system calls and receives its signals,
//! wherever its instructions run.

mod away;
mod dispatch;
mod execute;
mod pause;
mod processor;
pub(crate) mod spawn;
mod sync;
mod times;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use scifs_spread_abi::PAGE_BYTES;

use crate::calls::{Buffer, Copies};
use crate::cpu::{self, Call, Context, Signal, Stop};
use crate::foresight::{Foresight, Scout};
use crate::memory::paging::{self, Pin};
use crate::memory::{Circumstances, Inputs, Stage, budget, image};
use crate::peer::Peer;
use crate::peers::Peers;
use crate::placement::Seat;
use crate::process::Process;
use crate::report::{self, OrFail};
use crate::runners::Runner;
use crate::signals::{self, Delivery, Signals};
use crate::wire::{Arrival, Order, Reason, Reply};
use crate::{clocks, curfew, job, lock, procfs};

/// A fault this far above the stack pointer may be an overflow. Fortran puts whole arrays on the stack.
const FRAME_BYTES_MAX: usize = 256 << 20;

pub(crate) struct Thread {
    process: &'static Process,
    /// The child of a vfork has none. It runs where its parent's process is.
    seat: Option<Arc<Seat>>,
    runner: Runner,
    context: Context,
    signals: Signals,
    /// The rank on which it has last run in shared memory. Unless that is 0, it has a carrier there.
    place: usize,
    /// The word that is cleared when it exits; see set_tid_address(2).
    tid_address: usize,
    /// The kernel reads the list of its robust mutexes when the process is killed.
    robust_pin: Option<Pin>,
    /// How many of its calls in a row a signal has made start over.
    restarts: u32,
    scout: Scout,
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
            robust_pin: None,
            restarts: 0,
            scout: Scout::default(),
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
        thread.scout = Scout::new(&process.settings.legacy.private_files);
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
        self.runner.cpu.start_ticks(self.process.moves.interval(false).min(budget::TICK_NANOS));
    }

    fn id(&self) -> i32 {
        self.runner.cpu.core().id()
    }

    /// Returns whether this is the child of a fork or a vfork that has not called exec.
    fn is_child(&self) -> bool {
        self.seat.is_none() || self.process.is_forked
    }

    /// Returns the rank on which the thread has run last.
    fn rank(&self) -> usize {
        image::if_away(|image| image.peer.rank).unwrap_or(self.place)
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
        image::if_away(|image| image.peer.tell(Order::Dismiss { thread: self.id() }));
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
            if curfew::take_ring() {
                self.follow_roster();
            }
            if self.seat.is_some() {
                paging::review();
                if self.reconsider_place().is_err() {
                    continue;
                }
            }
            // The inputs of the last call may have changed since.
            Inputs::default().install();
            let result = match self.resume() {
                Reason::Stopped | Reason::Absent { .. } => continue,
                Reason::NeedsHome => {
                    // After a signal's handler, the thread finds its need again.
                    let _ = self.come_home();
                    continue;
                }
                Reason::Fault(signal) => {
                    self.on_fault(signal);
                    continue;
                }
                Reason::Call if self.context.call().number == libc::SYS_exit => match cpu::block_signals() {
                    Ok(()) => return self.context.call().arguments[0],
                    Err(errno) => Err(errno),
                },
                Reason::Call => {
                    let call = self.context.call();
                    let result = self.perform(call);
                    self.learn_from(call, result);
                    self.prevent_starvation(call, result);
                    result
                }
                Reason::Waking { woken } => self.finish_waking(self.context.call(), woken),
                Reason::Awakened => Err(self.end_sleep()),
            };
            self.context.finish_call(result);
        }
    }

    /// Runs the thread's instructions on the rank that the placement wants.
    fn resume(&mut self) -> Reason {
        let seat = self.seat.clone();
        let moves = &self.process.moves;
        // The parent of a vfork has pinned the process for its child.
        let _residence = seat.is_some().then(|| moves.reside());
        if let Some(image) = image::current() {
            return self.run_away(&image);
        }
        let peers = self.peers().filter(|peers| !peers.is_closing());
        let destination = || seat.as_ref().filter(|_| peers.is_some()).map_or(0, |seat| seat.destination());
        let rank = destination();
        let before = Circumstances::current();
        if rank != 0 && Stage::current() != Stage::Shared {
            // A signal that has arrived is delivered first.
            if cpu::block_signals().is_ok() {
                self.process.share_memory();
            }
            return Reason::Stopped;
        }
        self.go_to(rank);
        let has_to_move = || destination() != rank || (seat.is_some() && moves.is_moving());
        match peers {
            Some(peers) if rank != 0 => self.run_remotely(peers, has_to_move).unwrap_or(Reason::Stopped),
            _ => match self.runner.run(&mut self.context, self.signals.mask, has_to_move) {
                Stop::Prevented | Stop::Interrupted | Stop::Tick => Reason::Stopped,
                Stop::Call => Reason::Call,
                Stop::Fault(signal)
                    if signal.is_page_fault()
                        && before.excuse(signal.address, signal.miss(&self.context.registers)) =>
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
            && let Some(peer) = self.peers().and_then(|peers| peers.rank(before))
        {
            peer.tell(Order::Dismiss { thread: self.id() });
        }
    }

    /// Returns `None` if the thread cannot leave now.
    fn run_remotely(&mut self, peers: &Peers, has_to_move: impl Fn() -> bool) -> Option<Reason> {
        let _absence = peers.begin_absence(&self.process.space)?;
        let Some(guest) = peers.admit(self.place) else {
            // The rank's host is leaving or gone.
            self.seat.as_ref()?.confine();
            return None;
        };
        times::warn_of_cpu_limit();
        let is_urgent = || peers.is_closing() || guest.peer.is_given_up();
        let arrival = self.visit(guest.peer, Foresight::default(), &has_to_move, &is_urgent)?;
        Some(arrival.reason)
    }

    /// Lets a carrier run the thread until it needs rank 0, or until it is recalled. A thread that sleeps returns
    /// only for an urgent reason or a signal. Returns `None` if it cannot leave, as after a signal.
    fn visit(
        &mut self,
        peer: &Peer,
        foresight: Foresight,
        has_to_move: &dyn Fn() -> bool,
        is_urgent: &dyn Fn() -> bool,
    ) -> Option<Arrival> {
        // A signal that ended the child of a vfork in the middle of this would take its parent's link with it.
        let is_shielded = self.seat.is_none();
        if is_shielded { cpu::block_signals() } else { cpu::accept_signals(self.signals.mask) }.ok()?;
        if !self.adapt_to(peer) {
            return None;
        }
        let thread = self.id();
        let cpu = self.process.cpus.current(thread, peer.rank);
        let departed = clocks::now();
        let ticket = peer.ask(Order::Run {
            thread,
            context: Box::new(std::mem::take(&mut self.context)),
            cpu,
            foresight,
        });

        let is_urgent = || cpu::caught().next().is_some() || cpu::has_curfew_arrived() || is_urgent();
        if !peer.await_reply(&ticket, &|| is_urgent() || has_to_move()) {
            peer.tell(Order::Recall { thread, is_urgent: is_urgent() });
            if !peer.await_reply(&ticket, &is_urgent) {
                peer.tell(Order::Recall { thread, is_urgent: true });
            }
        }
        let Some(Reply::Arrival(mut arrival)) = cpu::idly(|| peer.take_reply(ticket)) else {
            unreachable!("the link stays open while a thread is away");
        };
        let round_trip = (clocks::now() - departed - arrival.stay_nanos).max(1);
        cpu::count_as_active(round_trip);
        job::table().note_round_trip(round_trip);
        self.context = std::mem::take(&mut arrival.context);
        self.adapt_from(peer, &mut arrival);
        if let Some(seat) = &self.seat {
            seat.remote_nanos.fetch_add(arrival.cpu_nanos, SeqCst);
        }
        if is_shielded {
            // A signal that arrives now is delivered before the call.
            let _ = cpu::accept_signals(self.signals.mask);
        }
        Some(*arrival)
    }

    fn on_fault(&mut self, signal: Signal) {
        if self.conceal_fault(&signal) {
            return;
        }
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
        let mut message = format!("the program crashed with {name} in a thread on rank {}", self.rank());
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
