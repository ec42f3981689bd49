//! Bytes that came with a message go into their frames: a run of pages by one system call, which spares the processor a fault
//! and the zeroing for each frame that is new; fewer pages by copies, since those mostly come back to frames that are there.

use std::ops::Range;

use scios::limits::PAGE_BYTES;

use super::turn::Turn;
use crate::coherence::{Body, Effect, Grant, Input, MapperId, Message, Mode, PageId};

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// From so many pages on a call is cheaper than copies.
const RUN_MIN: usize = 4;

/// The pages whose frames were filled by one call.
#[derive(Debug, Default)]
pub(super) struct Filled {
    pages: Range<u32>,
    /// Nobody may write them before the next input, so what came is what is in the frames.
    unwritten: bool,
}

/// Whether what comes of this input lets nobody write.
pub(super) fn lends(input: &Input) -> bool {
    let Input::Message { message: Message { body: Body::Grant(Grant { mode, .. }), .. }, .. } = input else {
        return false;
    };
    *mode == Mode::Read
}

impl<'a> Turn<'a> {
    /// Fills the frames of all pages that `effects` fill, if they are a run. A page that is filled had no bytes here
    /// before, so no effect that comes earlier in the list looks at them.
    pub(super) fn fill_ahead(&mut self, effects: &[Effect], unwritten: bool) {
        self.filled = Filled::default();
        if self.leave_to_mapper(effects)
            || self.carried.is_none_or(|(_, body)| body.len() < RUN_MIN * PAGE_BYTES)
        {
            return;
        }
        let mut filled = effects.iter().filter_map(|effect| match effect {
            Effect::Fill { page } => Some(*page),
            _ => None,
        });
        let Some(first) = filled.next() else { return };
        let pages = 1 + filled.zip(1..).take_while(|(page, n)| first.ahead(*n) == Some(*page)).count();
        let bytes = self.carried_bytes(first, pages).filter(|_| pages >= RUN_MIN);
        let (Some(bytes), Some(file)) = (bytes, self.file(first)) else { return };
        if file.fill(first, bytes) {
            self.pages.metrics.pages_received.add(pages as u64);
            self.filled = Filled { pages: first.index..first.index + pages as u32, unwritten };
        }
    }

    /// A single page that one mapper waits for, and nobody else, gets its frame later. For a program that is where it is mapped, by one
    /// call for both; the kernel is answered with the bytes as they came.
    fn leave_to_mapper(&mut self, effects: &[Effect]) -> bool {
        let Some((page, is_carried)) = only_for_mapper(effects) else { return false };
        let bytes = if is_carried { self.carried_bytes(page, 1) } else { Some(ZEROS.as_slice()) };
        let (Some(bytes), Some(file)) = (bytes, self.file_at_hand(page)) else { return false };
        let leave = file.memory().populate_obliged(u64::from(page.index)).is_ok();
        if leave {
            self.pages.metrics.pages_received.add(u64::from(is_carried));
            self.arrived = Some((page, bytes));
            self.filled = Filled { pages: page.index..page.index + 1, unwritten: false };
        }
        leave
    }

    pub(super) fn zero(&mut self, page: PageId) {
        if !self.filled.pages.contains(&page.index) {
            self.put(page, &ZEROS);
        }
    }

    pub(super) fn fill(&mut self, page: PageId) {
        if self.filled.pages.contains(&page.index) {
            return;
        }
        match self.carried_bytes(page, 1) {
            Some(bytes) => {
                self.pages.metrics.pages_received.increment();
                self.put(page, bytes);
            }
            // A grant of an epoch that this node had not heard of: nobody who keeps the protocol sends that.
            None => self.put(page, &ZEROS),
        }
    }

    /// What is in the page's frame, as it came: that is still in the processor's cache, and the frame need not be mapped.
    pub(super) fn as_it_came(&self, page: PageId) -> Option<&'a [u8]> {
        let there = self.filled.unwritten && self.filled.pages.contains(&page.index);
        if there { self.carried_bytes(page, 1) } else { None }
    }

    fn carried_bytes(&self, first: PageId, pages: usize) -> Option<&'a [u8]> {
        let (carried, body) = self.carried?;
        let at = first.index.checked_sub(carried.index)? as usize * PAGE_BYTES;
        body.get(at..at + pages * PAGE_BYTES).filter(|_| carried.segment == first.segment)
    }
}

/// The page, if these effects fill one, let one mapper that waits have it, and do nothing else but to give word of it; and whether its
/// bytes came with the message, or are zeros.
fn only_for_mapper(effects: &[Effect]) -> Option<(PageId, bool)> {
    let (mut filled, mut installed) = (None, 0);
    for effect in effects {
        match effect {
            Effect::Fill { page } if filled.is_none() => filled = Some((*page, true)),
            Effect::Zero { page } if filled.is_none() => filled = Some((*page, false)),
            Effect::Install { mapper: MapperId::VM | MapperId::FILE, token: Some(_), .. } => installed += 1,
            Effect::Send { message, .. } if !message.body.carries_pages() => {}
            _ => return None,
        }
    }
    filled.filter(|_| installed == 1)
}
