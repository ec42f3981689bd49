//! Runs a thread of a process that is away.

use std::sync::atomic::Ordering::SeqCst;

use iced_x86::{FlowControl, Instruction, InstructionInfoFactory};
use rustix::io::{Errno, Result};
use scifs_channel::roster::Presence;
use scifs_spread_abi::{HOME_GATE, PAGE_BYTES};
use zerocopy::IntoBytes;

use super::Thread;
use super::dispatch::CALLS_WITHOUT_HOME;
use crate::cpu::{self, Call, RESTART, Signal, Stop};
use crate::foresight::Foresight;
use crate::memory::image::{self, Image};
use crate::memory::{self, Circumstances, Inputs};
use crate::wire::Reason;
use crate::{curfew, job, lock, procfs, report, samples};

/// The page in which rank 0 executes single instructions. It lies below the vDSO.
const STEP_PAGE: usize = HOME_GATE - 2 * PAGE_BYTES;
/// `hlt` causes SIGSEGV, which is never blocked.
const HALT: u8 = 0xf4;
/// With this flag, the processor traps after each instruction.
const TRAP_FLAG: usize = 1 << 8;
const RESTARTS_MAX: u32 = 8;

impl Thread {
    /// Runs the thread in the worker, and handles the faults that it would not have had on rank 0. The process
    /// must stay where it is meanwhile.
    pub(super) fn run_away(&mut self, image: &Image) -> Reason {
        let process = self.process;
        // The child of a vfork pins the process, so a move that has begun will be given up.
        let has_seat = self.seat.is_some();
        let is_urgent = || has_seat && (process.moves.is_moving() || curfew::has_begun());
        let foresight =
            if has_seat && self.is_alone() { self.scout.look_ahead() } else { Foresight::default() };
        // The thread must not find anything in its foresight that is newer than a copy.
        image.verify_copies();
        let Some(arrival) = self.visit(&image.peer, foresight, &|| false, &is_urgent) else {
            return Reason::Stopped;
        };
        self.scout.settle(arrival.feedback);
        if arrival.is_crowded {
            process.moves.is_called_home.store(true, SeqCst);
        }
        let table = job::table();
        table.own_usage().own.fetch_add(arrival.cpu_nanos, SeqCst);
        table.own_usage().peak_kibibytes.fetch_max(arrival.peak_kibibytes, SeqCst);
        table.remote_work.fetch_add(arrival.cpu_nanos, SeqCst);
        table.traffic.work_nanos.fetch_add(arrival.cpu_nanos, SeqCst);
        table.traffic.round_trips.fetch_add(1, SeqCst);
        arrival.inputs.install();
        match arrival.reason {
            Reason::Absent { address } => {
                let is_readable = image::if_away(|image| image.supply_data(address)) == Some(true);
                self.context.finish_call(Err(if is_readable { RESTART } else { Errno::FAULT }));
                Reason::Stopped
            }
            Reason::Fault(signal) if signal.is_missing_page() => {
                let is_supplied = image::if_away(|image| image.supply(signal.address)) == Some(true);
                if is_supplied { Reason::Stopped } else { Reason::Fault(signal) }
            }
            Reason::Fault(signal) if signal.is_page_fault() && procfs::has_real_mapping(signal.address) => {
                process.moves.calls.fetch_add(1, SeqCst);
                if image::if_away(|image| image.copy_mapping(signal.address)) == Some(true) {
                    return Reason::Stopped;
                }
                self.step(signal).unwrap_or(Reason::NeedsHome)
            }
            reason => reason,
        }
    }

    /// Calls the process home if its host is leaving, and ends it if that is gone.
    pub(super) fn follow_roster(&self) {
        let Some(rank) = image::if_away(|image| image.peer.rank) else { return };
        match job::presence(rank) {
            Presence::Gone => job::die_with_rank(rank),
            Presence::Leaving => self.process.moves.is_called_home.store(true, SeqCst),
            Presence::Present | Presence::Silent => {}
        }
    }

    /// Moves the process if that is due. Fails if a signal has to be delivered first.
    pub(super) fn reconsider_place(&self) -> Result<()> {
        let moves = &self.process.moves;
        if moves.is_called_home.load(SeqCst) || (curfew::has_begun() && image::current().is_some()) {
            self.come_home()?;
            moves.is_called_home.store(false, SeqCst);
        } else if moves.is_review_due() {
            cpu::block_signals()?;
            self.process.review_place();
        }
        Ok(())
    }

    /// Returns whether no other thread has the same descriptors.
    pub(super) fn is_alone(&self) -> bool {
        self.seat.is_none() || self.process.seats.count() == 1
    }

    /// Counts a call that has been made if it would take a round trip, and prepares for the next.
    pub(super) fn learn_from(&mut self, call: Call, result: Result<usize>) {
        let is_away = image::current().is_some();
        let is_foreseeable = self.scout.observe(call, result, self.is_alone(), is_away);
        let is_on_shared_mapping = call.number == libc::SYS_futex && !memory::is_shareable(call.arguments[0]);
        if is_away || is_on_shared_mapping || !(is_foreseeable || CALLS_WITHOUT_HOME.contains(&call.number)) {
            self.process.moves.calls.fetch_add(1, SeqCst);
        }
    }

    /// Brings the process to rank 0, unless a signal has to be handled first.
    pub(super) fn come_home(&self) -> Result<()> {
        cpu::block_signals()?;
        if self.seat.is_none() {
            report::fail("the child of a vfork needs rank 0 while its parent is away; let it only call exec");
        }
        self.process.come_home();
        Ok(())
    }

    /// A call whose data takes longer to arrive than the next signal would start over for ever. Its process
    /// therefore goes to rank 0.
    pub(super) fn prevent_starvation(&mut self, call: Call, result: Result<usize>) {
        if result != Err(RESTART) {
            if call.number != libc::SYS_rt_sigreturn {
                self.restarts = 0;
            }
        } else if cpu::caught().next().is_some() {
            self.restarts += 1;
            if self.restarts >= RESTARTS_MAX && self.seat.is_some() && image::current().is_some() {
                // The signal that has arrived waits for the end of the move.
                let _ = cpu::block_signals();
                self.process.come_home();
            }
        }
    }

    /// Keeps the process on rank 0 from now on. The child of a vfork leaves its parent where that is.
    pub(super) fn confine(&self) -> Result<()> {
        if self.seat.is_some() {
            cpu::block_signals()?;
            self.process.confine();
            Inputs::default().install();
        }
        Ok(())
    }

    /// Executes here the one instruction that has accessed a mapping of rank 0, such as a semaphore. Returns
    /// `None` if it needs the private memory too.
    fn step(&mut self, fault: Signal) -> Option<Reason> {
        let start = self.context.registers.rip;
        let (instruction, code) = samples::instruction_at(start);
        let accesses = InstructionInfoFactory::new().info(&instruction).used_memory().len();
        let is_fetch = (start..start + code.len()).contains(&fault.address);
        if accesses != 1 || is_fetch || !works_at_any_address(&instruction) {
            return None;
        }
        if self.context.registers.flags & TRAP_FLAG != 0 {
            return None;
        }
        // libc names a robust mutex in the list before it takes it.
        if self.context.robust_list.has_shared_mutex() {
            return None;
        }
        let mut is_mapped = lock(&self.process.step_page);
        if !*is_mapped {
            let protection = (memory::WRITABLE | libc::PROT_EXEC) as usize;
            let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED) as usize;
            Call::new(libc::SYS_mmap, &[STEP_PAGE, PAGE_BYTES, protection, flags, usize::MAX]).make().ok()?;
            *is_mapped = true;
        }
        let length = instruction.len();
        memory::write(STEP_PAGE, [&code[..length], &[HALT]].concat().as_bytes()).ok()?;

        self.context.registers.rip = STEP_PAGE;
        let before = Circumstances::current();
        let stop = self.runner.cpu.run(&mut self.context, self.signals.mask, || false);
        let miss = |signal: &Signal| signal.miss(&self.context.registers);
        let is_excused = matches!(stop, Stop::Fault(signal) if before.excuse(signal.address, miss(&signal)));
        let is_done = self.context.registers.rip == STEP_PAGE + length;
        self.context.registers.rip = if is_done { start + length } else { start };
        match stop {
            _ if is_excused => Some(Reason::Stopped),
            Stop::Fault(mut signal) if !is_done && signal.address == STEP_PAGE => {
                signal.address = start;
                Some(Reason::Fault(signal))
            }
            Stop::Fault(signal) if !is_done => Some(Reason::Fault(signal)),
            _ => Some(Reason::Stopped),
        }
    }
}

fn works_at_any_address(instruction: &Instruction) -> bool {
    instruction.flow_control() == FlowControl::Next
        && !instruction.is_ip_rel_memory_operand()
        // The elements of a gather may lie anywhere, and so may the end of a repetition.
        && !instruction.is_vsib()
        && !instruction.is_string_instruction()
}
