//! Tells from the instructions of an interrupted thread what it is doing.

use iced_x86::{Decoder, DecoderOptions, FlowControl, Instruction, Mnemonic, OpKind, Register};
use serde::{Deserialize, Serialize};

use crate::cpu::Context;
use crate::memory;

const INSTRUCTION_BYTES_MAX: usize = 15;

/// A longer loop is not examined.
const LOOP_INSTRUCTIONS_MAX: usize = 10;
const PAUSE_INSTRUCTION: [u8; 2] = [0xf3, 0x90];

/// Returns an instruction, and bytes that begin with it.
pub(crate) fn instruction_at(address: usize) -> (Instruction, [u8; INSTRUCTION_BYTES_MAX]) {
    let mut code = [0; INSTRUCTION_BYTES_MAX];
    let readable = memory::read_some(address, &mut code);
    (Decoder::with_ip(u64::BITS, &code[..readable], address as u64, DecoderOptions::NONE).decode(), code)
}

fn decode(address: u64) -> Instruction {
    instruction_at(address as usize).0
}

/// Returns whether a thread is in a loop that only another thread can end, or that says so with `pause`. That
/// instruction is slow, so nearly all interruptions of such a loop follow it.
pub(crate) fn is_spinning(context: &Context) -> bool {
    let rip = context.registers.rip;
    memory::read(rip.wrapping_sub(PAUSE_INSTRUCTION.len())) == Ok(PAUSE_INSTRUCTION)
        || leads_back_without_effect(rip as u64, &mut Vec::new())
}

/// Looks for a continuation of a path to its start, on which the thread keeps testing the same memory.
fn leads_back_without_effect(next: u64, path: &mut Vec<Instruction>) -> bool {
    if path.first().is_some_and(|first| first.ip() == next) {
        return polls_fixed_addresses(path);
    }
    if path.len() == LOOP_INSTRUCTIONS_MAX {
        return false;
    }
    let instruction = decode(next);
    let successors = match instruction.flow_control() {
        FlowControl::ConditionalBranch => vec![instruction.near_branch_target(), instruction.next_ip()],
        FlowControl::UnconditionalBranch => vec![instruction.near_branch_target()],
        FlowControl::Next if is_part_of_polling(&instruction) => vec![instruction.next_ip()],
        _ => return false,
    };
    path.push(instruction);
    let is_found = successors.into_iter().any(|successor| leads_back_without_effect(successor, path));
    path.pop();
    is_found
}

fn is_part_of_polling(instruction: &Instruction) -> bool {
    use Mnemonic::{And, Cmp, Cmpxchg, Mov, Movsx, Movsxd, Movzx, Nop, Pause, Test, Xchg};
    match instruction.mnemonic() {
        Cmp | Test | Nop | Pause | Xchg | Cmpxchg => true,
        Mov | Movzx | Movsx | Movsxd | And => instruction.op0_kind() == OpKind::Register,
        _ => false,
    }
}

/// A loop that loads its next address walks through a list or a tree.
fn polls_fixed_addresses(path: &[Instruction]) -> bool {
    let is_changed = |register: Register| {
        let mut changes = path.iter().filter(|it| !matches!(it.mnemonic(), Mnemonic::Cmp | Mnemonic::Test));
        changes.any(|it| it.op0_kind() == OpKind::Register && it.op0_register().full_register() == register)
    };
    let accesses = path.iter().filter(|instruction| instruction.mnemonic() != Mnemonic::Nop);
    let registers = accesses.flat_map(|instruction| [instruction.memory_base(), instruction.memory_index()]);
    !registers.filter(|register| register.is_gpr()).any(|register| is_changed(register.full_register()))
}

/// The memory that a thread was about to access. One that waits for a page is interrupted at the instruction
/// that has faulted, so samples show which code contends for the page, in proportion to the time that it
/// loses.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) instruction: usize,
    pub(crate) address: usize,
}

impl Access {
    pub(crate) fn at(context: &Context) -> Option<Self> {
        let address = operand_address(context)?;
        memory::is_shareable(address).then_some(Self { instruction: context.registers.rip, address })
    }
}

/// Returns the address of the memory that the next instruction accesses.
pub(crate) fn operand_address(context: &Context) -> Option<usize> {
    let instruction = decode(context.registers.rip as u64);
    if matches!(instruction.mnemonic(), Mnemonic::Lea | Mnemonic::Nop) {
        return None;
    }
    let is_memory = |kind| matches!(kind, OpKind::Memory | OpKind::MemorySegRSI | OpKind::MemoryESRDI);
    let operand = (0..instruction.op_count()).find(|operand| is_memory(instruction.op_kind(*operand)))?;
    let registers = context.registers.by_number();
    let value = |register: Register, _, _| match register {
        Register::FS => Some(context.thread_pointer as u64),
        Register::ES | Register::CS | Register::SS | Register::DS => Some(0),
        _ => {
            registers.get((register as usize).checked_sub(Register::RAX as usize)?).map(|value| *value as u64)
        }
    };
    instruction.virtual_address(operand, 0, value).map(|address| address as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The code is padded, because reading beyond its end may fault.
    fn at_start_of<T>(code: &[u8], examine: impl FnOnce(Context) -> T) -> T {
        let padded = [&[0xc3; 2], code, &[0xc3; 64]].concat();
        examine(Context::new(padded.as_ptr() as usize + 2, 0))
    }

    #[test]
    fn loops_spin_unless_they_count_store_or_follow_pointers() {
        let spins = |code: &[u8]| at_start_of(code, |context| is_spinning(&context));
        // mov rax, [rdi]; cmp rax, rsi; jne back
        assert!(spins(&[0x48, 0x8b, 0x07, 0x48, 0x39, 0xf0, 0x75, 0xf8]));
        // mov eax, 1; xchg [rdi], eax; test eax, eax; jnz back
        assert!(spins(&[0xb8, 1, 0, 0, 0, 0x87, 0x07, 0x85, 0xc0, 0x75, 0xf5]));
        // mov rdi, [rdi]; test rdi, rdi; jnz back
        assert!(!spins(&[0x48, 0x8b, 0x3f, 0x48, 0x85, 0xff, 0x75, 0xf8]));
        // inc eax; cmp [rdi], eax; jne back
        assert!(!spins(&[0xff, 0xc0, 0x39, 0x07, 0x75, 0xfa]));
        // mov [rdi], eax; jmp back
        assert!(!spins(&[0x89, 0x07, 0xeb, 0xfc]));
    }

    #[test]
    fn addresses_come_from_registers_the_instruction_pointer_and_the_thread_pointer() {
        let address = |code: &[u8]| {
            at_start_of(code, |mut context| {
                (context.registers.rdi, context.registers.rdx, context.thread_pointer) = (0x5000, 2, 0x9000);
                (operand_address(&context), context.registers.rip)
            })
        };
        // lock inc dword ptr [rdi + 4 * rdx + 8]
        assert_eq!(address(&[0xf0, 0xff, 0x44, 0x97, 8]).0, Some(0x5010));
        // mov eax, [rip + 0x20]
        let (found, rip) = address(&[0x8b, 0x05, 0x20, 0, 0, 0]);
        assert_eq!(found, Some(rip + 0x26));
        // mov eax, fs:[0x10]
        assert_eq!(address(&[0x64, 0x8b, 0x04, 0x25, 0x10, 0, 0, 0]).0, Some(0x9010));
        // lea rax, [rdi]
        assert_eq!(address(&[0x48, 0x8d, 0x07]).0, None);
    }
}
