//! Runs a thread on ranks whose processors differ.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use scifs_processor::Processor;

use super::Thread;
use crate::cpu::{self, Signal};
use crate::peer::Peer;
use crate::report::{self, OrFail};
use crate::wire::{Arrival, Reason};
use crate::{lock, processors};

impl Thread {
    /// Gives the registers the format of another rank. Returns false if the thread cannot run there.
    pub(super) fn adapt_to(&mut self, peer: &Peer) -> bool {
        let fits =
            processors::translate(&mut self.context, Processor::of_this_machine(), &peer.host.processor);
        if !fits {
            self.avoid(peer);
        }
        fits
    }

    /// Gives them the format of rank 0 again, and takes back a fault that this rank may not have.
    pub(super) fn adapt_from(&mut self, peer: &Peer, arrival: &mut Arrival) {
        if !processors::translate(&mut self.context, &peer.host.processor, Processor::of_this_machine()) {
            report::fail(format!(
                "the program has used registers on {} that the processor of rank 0 lacks; compile it for the \
                 oldest host, for example with -march=x86-64-v3",
                peer.host.name
            ));
        }
        if let Reason::Fault(signal) = arrival.reason
            && self.seat.is_some()
            && processors::may_be_cause_of(&signal, &self.context)
        {
            self.avoid(peer);
            arrival.reason = Reason::Stopped;
        }
    }

    /// Makes the thread, or its process if that is away, continue on rank 0.
    fn avoid(&self, peer: &Peer) {
        report::warn(&format!(
            "{} returns to rank 0, because it needs instructions that the processor of {} lacks; compile it for \
             the oldest host, for example with -march=x86-64-v3",
            self.process.executable.path.display(),
            peer.host.name
        ));
        match &self.seat {
            Some(seat) if self.place != 0 => seat.confine(),
            _ => self.process.moves.call_home_for_good(),
        }
    }

    /// Handles a fault that this runtime has arranged because the processors differ. Returns false for any other.
    pub(super) fn conceal_fault(&mut self, signal: &Signal) -> bool {
        if processors::emulate(signal, &mut self.context) {
            // The placement has to know that this takes a round trip from another rank.
            self.process.moves.calls.fetch_add(1, SeqCst);
            if let Some(seat) = &self.seat {
                seat.calls.fetch_add(1, Relaxed);
            }
            return true;
        }
        let is_unchecked = signal.is_refused_fetch(&self.context.registers)
            && lock(&self.process.space).is_unchecked(signal.address);
        // After a signal's handler, the thread faults again.
        if is_unchecked && cpu::block_signals().is_ok() {
            self.allow_unchecked_code(signal.address);
        }
        is_unchecked
    }

    fn allow_unchecked_code(&self, address: usize) {
        let process = self.process;
        if lock(&process.space).may_run_unchecked_code() {
            return;
        }
        if self.seat.is_none() {
            report::fail(
                "the child of a vfork runs generated code on hosts that differ; let it only call exec",
            );
        }
        let place = lock(&process.space).module_at(address);
        process.report_staying(&format!(
            "the processors of the hosts differ, and {} may find that out; use only hosts with equal processors",
            place.map_or_else(|| "code that it generates".into(), |path| path.display().to_string())
        ));
        processors::note_unchecked_code();
        process.confine();
        process.leave_ranks();
        lock(&process.space).release_unchecked_code().or_fail("make the program's code executable");
    }
}
