//! Shows the program one processor, although the ranks have different ones. See "Different processors" in
//! `spread/DESIGN.md`.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use iced_x86::{Instruction, Mnemonic};
use scifs_processor::{Common, Layout, Processor, Vendors};
use scifs_spread_abi::Settings;

use crate::cpu::{Context, Signal};
use crate::peers::Peers;
use crate::{cpus, memory, report, samples};

/// The instruction that replaces CPUID is `int 0xa2`. It has the same length, and causes SIGSEGV, which is never
/// blocked.
pub(crate) const TRAP: [u8; 2] = [0xcd, 0xa2];

/// This is set on rank 0 if the processors differ.
static COMMON: OnceLock<Common> = OnceLock::new();
/// A forked child inherits this together with the code, and execve(2) discards both.
static HAS_RUN_UNCHECKED_CODE: AtomicBool = AtomicBool::new(false);

/// Decides which ranks run threads. Returns the CPUs that each contributes, and what their processors have in
/// common if they differ.
pub(crate) fn choose_ranks(settings: &Settings, peers: &Peers) -> (Vec<u32>, Option<Common>) {
    let own = Processor::of_this_machine();
    let vendors = if settings.options.mixes_vendors { Vendors::Mixed } else { Vendors::One };
    let mut cpus = vec![cpus::contributed(settings)];
    let mut others = Vec::new();
    for peer in peers.iter() {
        match peer.host.processor.check_beside(own, vendors) {
            Ok(()) => {
                cpus.push(peer.host.cpus);
                others.push(&peer.host.processor);
            }
            Err(obstacle) => {
                cpus.push(0);
                let (name, rank) = (&peer.host.name, peer.rank);
                report::say(&format!("{name} (rank {rank}) gives only its memory, because {obstacle}"));
            }
        }
    }
    (cpus, Common::of(own, &others))
}

/// Makes this process show its program a common processor. This must precede the loading of any code.
pub(crate) fn show(common: &Common) {
    COMMON.get_or_init(|| common.clone());
}

pub(crate) fn differ() -> bool {
    COMMON.get().is_some()
}

/// Returns whether the program may have seen the real processor of rank 0, on which it must then stay.
pub(crate) fn has_run_unchecked_code() -> bool {
    HAS_RUN_UNCHECKED_CODE.load(SeqCst)
}

pub(crate) fn note_unchecked_code() {
    HAS_RUN_UNCHECKED_CODE.store(true, SeqCst);
}

/// Changes the format of a thread's registers. Returns false, and changes nothing, if the second processor cannot
/// hold them.
pub(crate) fn translate(context: &mut Context, from: &Processor, to: &Processor) -> bool {
    if from.layout() == to.layout() || context.floats.is_empty() {
        return true;
    }
    from.layout().translate(&context.floats, to.layout()).map(|floats| context.floats = floats).is_some()
}

fn is_xrstor(instruction: &Instruction) -> bool {
    matches!(instruction.mnemonic(), Mnemonic::Xrstor | Mnemonic::Xrstor64)
}

/// Returns whether rank 0 may be able to execute an instruction that has faulted on another rank.
pub(crate) fn may_be_cause_of(signal: &Signal, context: &Context) -> bool {
    let instruction = || samples::instruction_at(context.registers.rip).0;
    if signal.is_fault() && signal.number == libc::SIGILL {
        // Even processors that seem equal may differ in a feature that is newer than this runtime.
        !matches!(instruction().mnemonic(), Mnemonic::Ud0 | Mnemonic::Ud1 | Mnemonic::Ud2)
    } else {
        differ() && signal.is_protection_fault() && is_xrstor(&instruction())
    }
}

/// Handles a fault that the program would not have had on the common processor. Returns false for any other.
pub(crate) fn emulate(signal: &Signal, context: &mut Context) -> bool {
    let Some(common) = COMMON.get().filter(|_| signal.is_protection_fault()) else { return false };
    let (instruction, code) = samples::instruction_at(context.registers.rip);
    if instruction.mnemonic() == Mnemonic::Int && code[..instruction.len()].ends_with(&TRAP) {
        let registers = &mut context.registers;
        let (leaf, subleaf) = (registers.rax as u32, registers.rcx as u32);
        let answer = common.answer(leaf, subleaf, scifs_processor::cpuid(leaf, subleaf));
        [registers.rax, registers.rbx, registers.rcx, registers.rdx] = answer.map(|value| value as usize);
        registers.rip += instruction.len();
        return true;
    }
    is_xrstor(&instruction) && samples::operand_address(context).is_some_and(drop_foreign_components)
}

/// Removes the components that rank 0 lacks from an area that XSAVE has written on another rank. The program does
/// not know of them, but a processor may save one even if it has its initial value. Returns whether there were any.
fn drop_foreign_components(area: usize) -> bool {
    let address = area.wrapping_add(Layout::USED_COMPONENTS_OFFSET);
    let own = Processor::of_this_machine().layout().components();
    memory::read(address)
        .is_ok_and(|used: u64| used & !own != 0 && memory::write(address, &(used & own)).is_ok())
}
