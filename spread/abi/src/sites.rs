//! Where objects were allocated. While a profile is wanted, malloc records this, and rank 0 reads it.
//!
//! A record outlives its object, because the profile is written when the program exits. Records only provide
//! names, so it is tolerated that one replaces another, or that two threads write one at the same time.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use crate::{OwnPage, PAGE_BYTES};

/// This reaches the program's own function from the allocator of a C++ container.
pub const CALLERS_MAX: usize = 6;
const RECORD_BITS: u32 = 14;

/// Return addresses, beginning with that of malloc, and followed by zeros.
pub type Callers = [usize; CALLERS_MAX];

#[derive(Debug)]
#[repr(C)]
pub struct Sites {
    is_recording: OwnPage<AtomicBool>,
    /// A hash table by the first page of an object.
    records: [Record; 1 << RECORD_BITS],
}

#[derive(Debug)]
#[repr(C)]
struct Record {
    start: AtomicUsize,
    end: AtomicUsize,
    callers: [AtomicUsize; CALLERS_MAX],
}

impl Record {
    fn object(&self) -> Range<usize> {
        self.start.load(Relaxed)..self.end.load(Relaxed)
    }

    fn callers(&self) -> Callers {
        self.callers.each_ref().map(|caller| caller.load(Relaxed))
    }
}

impl Sites {
    /// Asks for records before a program starts, and drops those of the one that it replaces.
    pub fn start_recording(&self) {
        if self.is_recording.swap(true, Relaxed) {
            for record in &self.records {
                record.end.store(0, Relaxed);
            }
        }
    }

    pub fn is_recording(&self) -> bool {
        self.is_recording.load(Relaxed)
    }

    pub fn record(&self, object: Range<usize>, callers: Callers) {
        let hash = (object.start / PAGE_BYTES).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let record = &self.records[hash >> (usize::BITS - RECORD_BITS)];
        // The other nodes keep their copies of the page if a loop allocates the same object again.
        if record.object() == object && record.callers() == callers {
            return;
        }
        record.start.store(object.start, Relaxed);
        record.end.store(object.end, Relaxed);
        for (slot, caller) in record.callers.iter().zip(callers) {
            slot.store(caller, Relaxed);
        }
    }

    /// Returns the callers of the smallest recorded object that contains an address.
    pub fn callers_of(&self, address: usize) -> Option<Callers> {
        if !self.is_recording() {
            return None;
        }
        let matches = self.records.iter().filter(|record| record.object().contains(&address));
        matches.min_by_key(|record| record.object().len()).map(Record::callers)
    }
}
