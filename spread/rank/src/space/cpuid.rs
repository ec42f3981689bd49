//! Finds the CPUID instructions of an executable or a library.
//!
//! A search for their two bytes misses none. Most matches are parts of other instructions or of tables, so each
//! is decoded from a place at which an instruction is known to start.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::ops::Range;

use iced_x86::{Decoder, DecoderOptions, FlowControl, Instruction, Mnemonic};
use object::read::elf::SectionHeader;
use object::{LittleEndian, Object, ObjectSection, ObjectSymbol, SymbolKind, elf};

use crate::elf::Elf;

const CPUID: [u8; 2] = [0x0f, 0xa2];
const CALL_OPCODE: u8 = 0xe8;
const JUMP_OPCODE: u8 = 0xe9;
/// Outside the functions that the file describes, so many bytes on each side of a match must look like code.
const SURROUNDING_BYTES: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Match {
    Cpuid,
    /// The bytes are data, or belong to other instructions.
    Coincidence,
    Doubtful,
}

/// Judges each match in a part of a file, and returns it with its offset.
pub(super) fn search(elf: &Elf, part: Range<usize>) -> Vec<(usize, Match)> {
    let file = elf.parse();
    let bytes = file.data();
    let searched = bytes.get(part.start..part.end.min(bytes.len())).unwrap_or_default();
    let offsets: Vec<_> =
        memchr::memmem::find_iter(searched, &CPUID).map(|index| part.start + index).collect();
    if offsets.is_empty() || !elf.has_sections() {
        return offsets.into_iter().map(|offset| (offset, Match::Doubtful)).collect();
    }
    let frames = file.section_by_name(".eh_frame");
    let functions = frames.map_or_else(Vec::new, |frames| {
        described_functions(frames.data().unwrap_or_default(), frames.address() as usize)
    });
    // Few files need this.
    let exports = LazyCell::new(|| {
        let functions = file.dynamic_symbols().filter(|symbol| symbol.kind() == SymbolKind::Text);
        functions.map(|symbol| symbol.address() as usize).collect::<BTreeSet<_>>()
    });
    let is_exported = |address: usize| exports.contains(&address);
    let judge = |offset: usize| {
        for section in file.elf_section_table().iter() {
            let start = section.sh_offset(LittleEndian) as usize;
            let bytes = section.data(LittleEndian, bytes).unwrap_or_default();
            if section.sh_flags(LittleEndian).contains(elf::SHF_EXECINSTR)
                && offset.wrapping_sub(start) < bytes.len()
            {
                // No address of a program needs more bits, and so no sum overflows.
                let address = section.sh_addr(LittleEndian) as usize % (1 << 48);
                return Code { bytes, address, is_exported: &is_exported }
                    .judge(address + (offset - start), &functions);
            }
        }
        Match::Coincidence
    };
    offsets.into_iter().map(|offset| (offset, judge(offset))).collect()
}

/// Returns the addresses of the functions in the section `.eh_frame`. All toolchains for x86-64 give their starts
/// as distances of 32 bits.
fn described_functions(frames: &[u8], address: usize) -> Vec<Range<usize>> {
    let word = |offset: usize| Some(u32::from_le_bytes(*frames.get(offset..)?.first_chunk()?));
    let mut functions = Vec::new();
    let mut entry = 0;
    while let [Some(length @ 1..), Some(parent), Some(distance), Some(bytes)] =
        [0, 4, 8, 12].map(|field| word(entry + field))
    {
        // An entry without a parent only has the rules that others have in common.
        if parent != 0 {
            let start = address.wrapping_add(entry + 8).wrapping_add_signed(distance as i32 as isize);
            functions.push(start..start.saturating_add(bytes as usize));
        }
        entry += 4 + length as usize;
    }
    functions
}

/// An executable section.
struct Code<'a> {
    bytes: &'a [u8],
    address: usize,
    /// Returns whether other files can call a function at an address.
    is_exported: &'a dyn Fn(usize) -> bool,
}

fn addresses_of(instruction: &Instruction) -> Range<usize> {
    instruction.ip() as usize..instruction.next_ip() as usize
}

/// Judges a match, given instructions that cover it.
fn identify(instructions: &[Instruction], address: usize) -> Match {
    let is_match = |it: &Instruction| addresses_of(it).end == address + CPUID.len();
    let is_cpuid = instructions.iter().any(|it| it.mnemonic() == Mnemonic::Cpuid && is_match(it));
    if is_cpuid { Match::Cpuid } else { Match::Coincidence }
}

impl Code<'_> {
    fn addresses(&self) -> Range<usize> {
        self.address..self.address + self.bytes.len()
    }

    fn decode(&self, range: Range<usize>) -> impl Iterator<Item = Instruction> {
        let bytes = &self.bytes[range.start - self.address..range.end - self.address];
        Decoder::with_ip(u64::BITS, bytes, range.start as u64, DecoderOptions::NONE).into_iter()
    }

    fn judge(&self, address: usize, functions: &[Range<usize>]) -> Match {
        let mut gap = self.addresses();
        let is_inside = |function: &&Range<usize>| {
            self.addresses().contains(&function.start) && function.end <= self.addresses().end
        };
        for function in functions.iter().filter(is_inside) {
            if function.contains(&address) {
                return self.judge_in_function(address, function.clone());
            } else if function.end <= address {
                gap.start = gap.start.max(function.end);
            } else {
                gap.end = gap.end.min(function.start);
            }
        }
        self.judge_in_gap(address, gap)
    }

    /// Compilers put no data into a function.
    fn judge_in_function(&self, address: usize, function: Range<usize>) -> Match {
        let instructions: Vec<_> = self.decode(function).collect();
        if instructions.iter().any(Instruction::is_invalid) {
            return Match::Doubtful;
        }
        identify(&instructions, address)
    }

    /// Between the described functions lie those that are written in assembly language or Go, and sometimes their
    /// tables. Decoding finds the true boundaries within a few instructions wherever it starts in code, and fails
    /// about as soon in a table.
    fn judge_in_gap(&self, address: usize, gap: Range<usize>) -> Match {
        let surroundings = address.saturating_sub(SURROUNDING_BYTES)..address + SURROUNDING_BYTES;
        let start = gap.start.max(surroundings.start.saturating_sub(SURROUNDING_BYTES));
        let instructions: Vec<_> = self
            .decode(start..gap.end)
            .skip_while(|it| addresses_of(it).start < surroundings.start)
            .take_while(|it| addresses_of(it).start < surroundings.end)
            .collect();
        if !instructions.iter().all(|instruction| self.is_plausible(instruction)) {
            return Match::Doubtful;
        }
        match identify(&instructions, address) {
            // A short table may look like code, and must never be changed.
            Match::Cpuid if !self.is_reached(&instructions, address) => Match::Doubtful,
            found => found,
        }
    }

    fn is_plausible(&self, instruction: &Instruction) -> bool {
        let is_zeros = self.bytes[addresses_of(instruction).start - self.address..].starts_with(&[0, 0]);
        !instruction.is_invalid() && !instruction.is_privileged() && !is_zeros
    }

    /// Returns whether a symbol, a call or a long jump leads through some instructions to an address.
    fn is_reached(&self, instructions: &[Instruction], address: usize) -> bool {
        let target = |opcode: usize| {
            let distance = i32::from_le_bytes(*self.bytes[opcode + 1..].first_chunk()?);
            (self.address + opcode + 1 + size_of::<i32>()).checked_add_signed(distance as isize)
        };
        let targets = memchr::memchr2_iter(CALL_OPCODE, JUMP_OPCODE, self.bytes).filter_map(target);
        let mut reached: BTreeSet<_> =
            targets.filter(|target| address.wrapping_sub(*target) <= SURROUNDING_BYTES).collect();
        for instruction in instructions.iter().take_while(|it| addresses_of(it).start <= address) {
            let addresses = addresses_of(instruction);
            if !reached.contains(&addresses.start) && !(self.is_exported)(addresses.start) {
                continue;
            }
            if addresses.contains(&address) {
                return true;
            }
            let branch = instruction.near_branch_target() as usize;
            match instruction.flow_control() {
                FlowControl::Next | FlowControl::Call | FlowControl::IndirectCall => {
                    reached.extend([addresses.end]);
                }
                FlowControl::ConditionalBranch => reached.extend([addresses.end, branch]),
                FlowControl::UnconditionalBranch => reached.extend([branch]),
                _ => {}
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: usize = 0x1000;
    /// push rbx; cpuid; pop rbx; ret
    const ASKS: &[u8] = &[0x53, 0x0f, 0xa2, 0x5b, 0xc3];
    /// mov eax, 0xa20f; ret
    const LOADS: &[u8] = &[0xb8, 0x0f, 0xa2, 0, 0, 0xc3];
    /// Calls the function that follows, and returns.
    const CALLS_NEXT: &[u8] = &[0xe8, 1, 0, 0, 0, 0xc3];
    /// No instruction starts with this byte.
    const INVALID: &[u8] = &[0x06];

    /// Judges the only match. The first `described` bytes are a function.
    fn judge(parts: &[&[u8]], described: usize) -> Match {
        let bytes = parts.concat();
        let address = ADDRESS + memchr::memmem::find(&bytes, &CPUID).unwrap();
        let function = ADDRESS..ADDRESS + described;
        Code { bytes: &bytes, address: ADDRESS, is_exported: &|_| false }.judge(address, &[function])
    }

    #[test]
    fn a_described_function_is_decoded_from_its_start() {
        assert_eq!(judge(&[ASKS], ASKS.len()), Match::Cpuid);
        assert_eq!(judge(&[LOADS], LOADS.len()), Match::Coincidence);
        assert_eq!(judge(&[ASKS, INVALID], ASKS.len() + 1), Match::Doubtful);
    }

    #[test]
    fn other_code_is_changed_only_if_something_calls_it() {
        assert_eq!(judge(&[CALLS_NEXT, ASKS], CALLS_NEXT.len()), Match::Cpuid);
        assert_eq!(judge(&[CALLS_NEXT, &[0xc3], ASKS], CALLS_NEXT.len()), Match::Doubtful);
        assert_eq!(judge(&[ASKS], 0), Match::Doubtful);
        let exported = Code { bytes: ASKS, address: 0, is_exported: &|address| address == 0 };
        assert_eq!(exported.judge(1, &[]), Match::Cpuid);
        assert_eq!(judge(&[LOADS], 0), Match::Coincidence);
    }

    #[test]
    fn a_match_beside_data_is_doubtful() {
        // This table swallows the start of the function, whose CPUID then seems to be an operand.
        assert_eq!(judge(&[&[0; 4], &[0xb8], ASKS], 0), Match::Doubtful);
        assert_eq!(judge(&[CALLS_NEXT, ASKS, INVALID], CALLS_NEXT.len()), Match::Doubtful);
    }

    #[test]
    fn the_instructions_of_a_real_executable_are_found() {
        let elf = Elf::open("/proc/self/exe".as_ref()).unwrap();
        assert!(search(&elf, 0..usize::MAX).iter().any(|(_, found)| *found == Match::Cpuid));
        assert_eq!(search(&elf, usize::MAX - 1..usize::MAX), []);
    }

    #[test]
    fn damaged_descriptions_of_functions_cause_no_panic() {
        for byte in [0, 1, 0x80, 0xff] {
            let functions = described_functions(&[byte; 64], usize::MAX - 20);
            assert_eq!(
                Code { bytes: LOADS, address: 0, is_exported: &|_| false }.judge(1, &functions),
                Match::Coincidence
            );
        }
    }
}
