//! Divides loops and sections between the threads of a team.

use std::ops::Range;

use crate::controls::{DYNAMIC, GUIDED, MONOTONIC, STATIC, Schedule};
use crate::team::{self, Member};

/// The values of a loop's variable. Signed ones are stored as their bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    start: u64,
    end: u64,
    step: u64,
    pub(crate) iterations: u64,
}

impl Bounds {
    pub(crate) fn unsigned(is_upward: bool, start: u64, end: u64, step: u64) -> Self {
        let iterations = if is_upward {
            end.saturating_sub(start).div_ceil(step.max(1))
        } else {
            start.saturating_sub(end).div_ceil(step.wrapping_neg().max(1))
        };
        Self { start, end, step, iterations }
    }

    pub(crate) fn signed(start: i64, end: i64, step: i64) -> Self {
        let shifted = Self::unsigned(step > 0, start.abs_diff(i64::MIN), end.abs_diff(i64::MIN), step as u64);
        Self { start: start as u64, end: end as u64, ..shifted }
    }

    /// Returns the variable's value at the start of an iteration, or the loop's limit after the last.
    pub(crate) fn value(&self, iteration: u64) -> u64 {
        if iteration == self.iterations {
            self.end
        } else {
            self.start.wrapping_add(iteration.wrapping_mul(self.step))
        }
    }

    /// Returns the iterations of one of `parts` parts, whose sizes differ by at most one.
    pub(crate) fn part(&self, index: u64, parts: u64) -> Range<u64> {
        let start = |index: u64| index * (self.iterations / parts) + index.min(self.iterations % parts);
        start(index)..start(index + 1)
    }

    /// Returns the iterations of a chunk, which are empty beyond the last.
    pub(crate) fn chunk(&self, index: u64, size: u64) -> Range<u64> {
        let start = |index: u64| index.saturating_mul(size).min(self.iterations);
        start(index)..start(index + 1)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Construct {
    #[default]
    Loop,
    OrderedLoop,
    Sections,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Work {
    pub(crate) construct: Construct,
    pub(crate) bounds: Bounds,
    pub(crate) schedule: Schedule,
}

impl Work {
    /// The sections are numbered from 1.
    pub(crate) fn sections(count: u32) -> Self {
        let bounds = Bounds::unsigned(true, 1, u64::from(count) + 1, 1);
        Self { construct: Construct::Sections, bounds, schedule: Schedule::new(DYNAMIC, 1) }
    }
}

/// One thread's progress through a construct. A thread without a team passes no [`Member`].
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    work: Work,
    /// A ticket stands for a chunk of a dynamic loop, or for an iteration of a guided one.
    tickets: Range<u64>,
    chunks_taken: u64,
    first_turn: u64,
    /// The iterations that the thread is running.
    current: Range<u64>,
}

impl Cursor {
    pub(crate) fn new(mut work: Work, member: Option<&Member>) -> Self {
        work.schedule.kind &= !MONOTONIC;
        if !matches!(work.schedule.kind, STATIC | DYNAMIC | GUIDED) {
            work.schedule = Schedule::new(STATIC, 0);
        }
        let mut cursor = Self { work, ..Self::default() };
        let Some(member) = member else { return cursor };
        let iterations = work.bounds.iterations;
        match work.schedule.kind {
            DYNAMIC => cursor.tickets = member.number_tickets(iterations.div_ceil(work.schedule.chunk)),
            GUIDED => cursor.tickets = member.number_tickets(iterations),
            _ => {}
        }
        if work.construct == Construct::OrderedLoop {
            cursor.first_turn = member.number_turns(iterations);
        }
        cursor
    }

    /// Returns the first value and the limit of the loop's variable for the thread's next chunk.
    pub(crate) fn next(&mut self, member: Option<&Member>) -> Option<Range<u64>> {
        if let Some(member) = member
            && self.needs_turn()
        {
            self.await_turn(member);
            member.pass_turn(self.first_turn.wrapping_add(self.current.end));
        }
        self.current = match member {
            None => self.next_static(0, 1),
            Some(member) if self.work.schedule.kind == STATIC => {
                self.next_static(member.number as u64, member.size as u64)
            }
            Some(member) => self.next_by_ticket(member).unwrap_or_default(),
        };
        if self.current.is_empty() {
            return None;
        }
        Some(self.work.bounds.value(self.current.start)..self.work.bounds.value(self.current.end))
    }

    fn next_static(&mut self, number: u64, size: u64) -> Range<u64> {
        let round = self.chunks_taken;
        self.chunks_taken += 1;
        match self.work.schedule.chunk {
            0 if round == 0 => self.work.bounds.part(number, size),
            0 => 0..0,
            chunk => self.work.bounds.chunk(round * size + number, chunk),
        }
    }

    fn next_by_ticket(&self, member: &Member) -> Option<Range<u64>> {
        let Schedule { kind, chunk } = self.work.schedule;
        let Range { start, end } = self.tickets;
        let index = |ticket: u64| ticket.checked_sub(start).unwrap_or_else(|| team::fail_to_agree());
        if kind == GUIDED {
            let taken = member.take_tickets(end, |left| left.div_ceil(member.size as u64).max(chunk))?;
            return Some(index(taken.start)..index(taken.end));
        }
        // Sections and ordered chunks may wait for each other, so none must lie unused in a group's share.
        let taken = if member.spans_ranks() && self.work.construct == Construct::Loop {
            member.take_from_share(end)?
        } else {
            member.take_tickets(end, |_| 1)?
        };
        Some(self.work.bounds.chunk(index(taken.start), chunk))
    }

    fn needs_turn(&self) -> bool {
        self.work.construct == Construct::OrderedLoop && !self.current.is_empty()
    }

    /// Waits until all earlier chunks of an ordered loop are complete.
    pub(crate) fn await_turn(&self, member: &Member) {
        if self.needs_turn() {
            member.await_turn(self.first_turn.wrapping_add(self.current.start));
        }
    }
}
