//! The format in which a machine's kernel saves a thread's floating-point and vector registers in a signal frame.
//!
//! It is the standard format of XSAVE: 512 bytes for x87 and SSE, a header, and further *components* at offsets
//! that CPUID reports. The kernel adds a description, and a magic number at the end. If those do not fit its own
//! format, rt_sigreturn(2) silently restores only the first 512 bytes.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::Answer;

/// Sets of components, with the bits that they have in XCR0.
const X87_AND_SSE: u64 = 0b11;
pub(crate) const AVX: u64 = 1 << 2;
pub(crate) const MPX: u64 = 0b11 << 3;
pub(crate) const AVX512: u64 = 0b111 << 5;
pub(crate) const PKRU: u64 = 1 << 9;
pub(crate) const AMX: u64 = 0b11 << 17;
pub(crate) const APX: u64 = 1 << 19;
/// A frame has this component only if the process has asked for it, which `scifs spread` does not allow.
const AMX_TILE_DATA: u64 = 1 << 18;

/// The offsets of the fields of the kernel's `struct _fpx_sw_bytes`.
const FRAME_BYTES_OFFSET: usize = 468;
const COMPONENTS_OFFSET: usize = 472;
const STATE_BYTES_OFFSET: usize = 480;
/// The header starts with the set of the components that may have other values than their initial ones.
const HEADER: Range<usize> = 512..576;
const END_MAGIC: [u8; 4] = 0x4650_5845_u32.to_le_bytes();

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Component {
    bit: u64,
    offset: u32,
    bytes: u32,
}

impl Component {
    fn range(&self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.bytes as usize
    }
}

/// The components that a machine has enabled, besides x87 and SSE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout(Vec<Component>);

fn end_of<'a>(components: impl Iterator<Item = &'a Component>) -> usize {
    components.map(|component| component.range().end).fold(HEADER.end, usize::max)
}

fn set_of<'a>(components: impl Iterator<Item = &'a Component>) -> u64 {
    components.fold(X87_AND_SSE, |set, component| set | component.bit)
}

fn put(frame: &mut [u8], offset: usize, bytes: &[u8]) {
    frame[offset..][..bytes.len()].copy_from_slice(bytes);
}

impl Layout {
    /// The offset of the set of components that XRSTOR loads. It faults on one that the machine lacks.
    pub const USED_COMPONENTS_OFFSET: usize = HEADER.start;

    /// Takes the subleaf of CPUID for each component, and the set of the enabled ones.
    pub(crate) fn describe(cpuid: impl Fn(u32) -> Answer, enabled: u64) -> Self {
        let numbers = (0..u64::BITS).filter(|number| (enabled & !X87_AND_SSE) >> number & 1 == 1);
        let describe = |number| {
            let [bytes, offset, ..] = cpuid(number);
            Component { bit: 1 << number, offset, bytes }
        };
        Self(numbers.map(describe).collect())
    }

    pub fn components(&self) -> u64 {
        set_of(self.0.iter())
    }

    /// Returns the set of the components that both have at the same place.
    pub(crate) fn agreement_with(&self, other: &Self) -> u64 {
        set_of(self.0.iter().filter(|component| other.0.contains(component)))
    }

    pub(crate) fn xsave_bytes(&self) -> u32 {
        end_of(self.0.iter()) as u32
    }

    fn in_frame(&self) -> impl Iterator<Item = &Component> {
        self.0.iter().filter(|component| component.bit != AMX_TILE_DATA)
    }

    /// Gives registers in this format that of another machine. Returns `None` if they do not have this format, or
    /// if the other machine lacks a register that holds a value.
    pub fn translate(&self, frame: &[u8], target: &Self) -> Option<Vec<u8>> {
        if frame.get(end_of(self.in_frame())..)? != END_MAGIC {
            return None;
        }
        let state_bytes = end_of(target.in_frame());
        let mut translated = frame[..HEADER.start].to_vec();
        translated.resize(state_bytes, 0);
        translated.extend(END_MAGIC);

        let used = u64::from_le_bytes(*frame[HEADER].first_chunk()?);
        for component in self.in_frame().filter(|component| component.bit & used != 0) {
            let values = &frame[component.range()];
            match target.in_frame().find(|place| (place.bit, place.bytes) == (component.bit, component.bytes))
            {
                Some(place) => translated[place.range()].copy_from_slice(values),
                // The program can use neither feature, and XSAVE leaves parts of their components unwritten.
                None if component.bit & (MPX | PKRU) != 0 => {}
                // A processor may report a component as used although it has its initial value, which is zero.
                None if values.iter().all(|byte| *byte == 0) => {}
                None => return None,
            }
        }
        let components = set_of(target.in_frame());
        put(&mut translated, FRAME_BYTES_OFFSET, &((state_bytes + END_MAGIC.len()) as u32).to_le_bytes());
        put(&mut translated, COMPONENTS_OFFSET, &components.to_le_bytes());
        put(&mut translated, STATE_BYTES_OFFSET, &(state_bytes as u32).to_le_bytes());
        put(&mut translated, HEADER.start, &(used & components).to_le_bytes());
        Some(translated)
    }
}
