//! The program's threads. Each has a thread of rank 0, which makes its system calls and receives its signals,
//! wherever its instructions run.

mod dispatch;
mod spawn;

use std::path::PathBuf;
use std::sync::Mutex;

use rustix::thread::CpuSet;
use scifs_omp_abi::{Distribution, PAGE_BYTES, Settings};

use crate::calls::{self, Buffer, Copies};
use crate::cpu::{self, Call, Context, Cpu, KICK, Signal, bit};
use crate::peers::{Carrier, Peers};
use crate::placement::Placer;
use crate::report::{self, OrFail};
use crate::signals::{self, Actions, Delivery, MainThread, Signals};
use crate::space::Space;
use crate::{lock, memory, procfs};

/// A fault this far above the stack pointer may be an overflow. Fortran puts whole arrays on the stack.
const FRAME_BYTES_MAX: usize = 256 << 20;
/// A remote thread that reads or writes this soon after its last system call stays on rank 0 for the rest
/// of that burst. MUSCLE writes its progress one character at a time, while it holds a lock.
const BURST_GAP_NANOS: i64 = 300_000;
/// The burst ends after this long without a system call.
const BURST_END_NANOS: i64 = 1_000_000;
/// The instruction `ud2`, which is illegal on every processor.
const TRAP_INSTRUCTION: [u8; 2] = [0x0f, 0x0b];

/// What all threads share. The placer is locked before the space, and that before anything in the peers.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) settings: Settings,
    pub(crate) executable: PathBuf,
    /// The CPUs that rank 0 had before the program could bind its main thread.
    pub(crate) cpus: Option<CpuSet>,
    pub(crate) placer: Mutex<Placer>,
    pub(crate) space: Mutex<Space>,
    pub(crate) peers: Peers,
    pub(crate) main_thread: MainThread,
}

pub(crate) struct Thread {
    process: &'static Process,
    /// This is false in a child process, which does not use the other ranks.
    is_in_job: bool,
    is_main: bool,
    cpu: Cpu,
    context: Context,
    signals: Signals,
    /// Where the thread runs while its region is distributed. Only the library's workers have a rank.
    rank: Option<usize>,
    carrier: Option<Carrier>,
    /// The rank on which it has run last.
    place: usize,
    is_in_burst: bool,
    /// The word that is cleared when it exits; see set_tid_address(2).
    tid_address: usize,
    buffer: Buffer,
    /// The arguments of execve(2). They are kept here so that the parent frees them after vfork(2).
    exec_arguments: Copies,
}

impl Thread {
    fn new(process: &'static Process, is_in_job: bool, context: Context, signals: Signals) -> Self {
        Self {
            process,
            is_in_job,
            is_main: false,
            cpu: Cpu::new(),
            context,
            signals,
            rank: None,
            carrier: None,
            place: 0,
            is_in_burst: false,
            tid_address: 0,
            buffer: Buffer::default(),
            exec_arguments: Copies::default(),
        }
    }

    pub(crate) fn run_first(process: &'static Process, context: Context, actions: Actions, mask: u64) -> ! {
        let status =
            Self { is_main: true, ..Self::new(process, true, context, Signals::new(actions, mask)) }.live();
        // The other threads continue.
        process.main_thread.note_mask(u64::MAX);
        let result = Call::new(libc::SYS_exit, &[status]).make();
        unreachable!("exit has returned {result:?}")
    }

    /// Runs the thread and cleans up after it. Returns its exit status.
    fn live(mut self) -> usize {
        cpu::runners().check_in();
        let status = self.run();
        cpu::runners().check_out();
        if let Some(carrier) = self.carrier.take() {
            self.process.peers.dismiss(carrier);
        }
        // Like the kernel, this ignores an invalid address.
        if self.tid_address != 0 && memory::write(self.tid_address, &0_u32).is_ok() {
            let wake = Call::new(libc::SYS_futex, &[self.tid_address, libc::FUTEX_WAKE as usize, 1]);
            calls::futex(wake, u64::MAX).or_fail("announce the exit of a thread");
        }
        status
    }

    fn run(&mut self) -> usize {
        Cpu::intercept();
        loop {
            let remote_before = self.remote_nanos();
            let Some(signal) = cpu::take_caught().or_else(|| self.resume()) else { continue };
            if !signal.is_system_call() {
                self.on_signal(signal);
                continue;
            }
            let call = self.context.call();
            if call.number == libc::SYS_exit {
                return call.arguments[0];
            }
            self.is_in_burst = calls::is_transfer(&call)
                && self.remote_nanos() - remote_before < BURST_GAP_NANOS
                && self.process.settings.options.distribution == Distribution::Auto;
            let result = self.dispatch(call);
            self.context.finish_call(result);
        }
    }

    /// Returns the CPU time that the thread has used on other ranks.
    fn remote_nanos(&self) -> i64 {
        self.carrier.as_ref().map_or(0, |carrier| carrier.cpu_nanos)
    }

    /// Runs the thread's instructions on the rank that the placement wants.
    fn resume(&mut self) -> Option<Signal> {
        let mask = self.signals.mask;
        if self.is_main {
            self.process.main_thread.note_mask(mask);
        }
        self.place = match self.rank {
            Some(rank) if memory::board().placement.is_distributed() => rank,
            _ => 0,
        };
        if std::mem::take(&mut self.is_in_burst) && self.place != 0 {
            self.place = 0;
            return Some(cpu::with_time_limit(BURST_END_NANOS, || self.cpu.run(&mut self.context, mask)));
        }
        if self.place == 0 {
            return Some(self.cpu.run(&mut self.context, mask));
        }
        let Process { peers, space, .. } = self.process;
        let carrier = self.carrier.get_or_insert_with(|| peers.hire(self.place));
        peers.run(carrier, &mut self.context, space, || {
            // Unblocking the signals for a moment catches one that is pending.
            let _ = cpu::with_signals(mask & !bit(KICK), || Ok(()));
            cpu::take_caught()
        })
    }

    fn on_signal(&mut self, signal: Signal) {
        let Process { placer, peers, space, main_thread, .. } = self.process;
        let routed = if self.is_in_job { main_thread.route(signal) } else { Some(signal) };
        let Some(signal) = routed else { return };
        if signal.number == KICK {
            cpu::runners().check_in();
            // A thread that forks holds this lock while it copies the memory.
            drop(lock(space));
        } else if let Some(reason) = self.reason_to_stay_home(&signal) {
            lock(placer).confine(&reason, peers, space);
        } else if let Delivery::Unhandled(signal) = self.signals.deliver(&mut self.context, signal) {
            self.report_crash(&signal);
            signals::perform_default(signal.number).or_fail("raise a signal");
        }
    }

    /// Recognizes a fault that would not have occurred on rank 0.
    fn reason_to_stay_home(&self, signal: &Signal) -> Option<String> {
        if self.place == 0 || !signal.is_fault() {
            return None;
        }
        match signal.number {
            libc::SIGSEGV => Some(format!(
                "only that rank has its mapping of {}; call mmap without MAP_SHARED and MAP_FIXED on a \
                 read-only descriptor, or read the data instead",
                procfs::real_mapping(signal.address)?
            )),
            libc::SIGILL if memory::read(signal.address) != Ok(TRAP_INSTRUCTION) => Some(
                "the processor of another rank lacks one of its instructions; use machines of one kind"
                    .into(),
            ),
            _ => None,
        }
    }

    fn report_crash(&self, signal: &Signal) {
        let name = match signal.number {
            _ if !self.is_in_job => return,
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

    /// Prints the last messages before the program exits with a status.
    fn finish_job(&self, status: usize) {
        let Process { placer, peers, space, settings, .. } = self.process;
        lock(placer).finish(peers, space);
        let should_have_used_peers = settings.options.distribution != Distribution::Never;
        if status == 0 && should_have_used_peers && !peers.were_all_used() {
            report::warn(
                "no parallel region had threads for all of the ranks; check that the program uses OpenMP, \
                 and its option for the number of threads",
            );
        }
    }
}
