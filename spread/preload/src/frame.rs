//! A thread's state in its innermost region.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::ptr;

use crate::controls::{Controls, ENVIRONMENT};
use crate::loops::{Cursor, Work};
use crate::scratch::{self, Scratch};
use crate::tasks::Tasks;
use crate::team::Member;

thread_local! {
    static CURRENT: Cell<*const Frame<'static>> = const { Cell::new(ptr::null()) };
    /// It has no destructor, so that exit handlers can use it.
    static INITIAL: ManuallyDrop<Frame<'static>> =
        ManuallyDrop::new(Frame::new(Nesting::default(), ENVIRONMENT.initial, None));
}

/// Where a region is among those that enclose it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Nesting {
    pub(crate) level: usize,
    /// This counts only regions with several threads.
    pub(crate) active_level: usize,
    /// The address of the [`Position`] of the thread that has started the region.
    parent: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) number: usize,
    pub(crate) team_size: usize,
    pub(crate) nesting: Nesting,
}

#[derive(Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) position: Position,
    /// `None` in a team of one.
    pub(crate) member: Option<&'a Member>,
    pub(crate) tasks: Tasks<'a>,
    cursor: RefCell<Cursor>,
    scratch: RefCell<Option<Scratch>>,
}

/// Calls `action` with the calling thread's frame.
pub(crate) fn with<T>(action: impl FnOnce(&Frame<'_>) -> T) -> T {
    // SAFETY: `enter` sets the pointer only for as long as it borrows the frame.
    match unsafe { CURRENT.get().as_ref() } {
        Some(frame) => action(frame),
        None => INITIAL.with(|frame| action(frame)),
    }
}

impl<'a> Frame<'a> {
    pub(crate) fn new(nesting: Nesting, controls: Controls, member: Option<&'a Member>) -> Self {
        let position = match member {
            Some(member) => Position { number: member.number, team_size: member.size, nesting },
            None => Position { number: 0, team_size: 1, nesting },
        };
        let tasks = Tasks::new(member, nesting.level > 0, controls);
        Self { position, member, tasks, cursor: RefCell::default(), scratch: RefCell::default() }
    }

    /// Makes this the thread's frame while `body` runs.
    pub(crate) fn enter<T>(&self, body: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(ptr::from_ref(self).cast());
        let result = body();
        CURRENT.set(outer);
        result
    }

    /// Describes a region that this thread starts.
    ///
    /// # Safety
    /// The frames of that region must end before this one.
    pub(crate) unsafe fn nest(&self, team_size: usize) -> Nesting {
        let Nesting { level, active_level, .. } = self.position.nesting;
        let parent = &raw const self.position as usize;
        Nesting { level: level + 1, active_level: active_level + usize::from(team_size > 1), parent }
    }

    /// Returns the positions of this thread and of its ancestors.
    pub(crate) fn ancestry(&self) -> impl Iterator<Item = &Position> {
        // SAFETY: the callers of `nest` keep the parents alive, and positions never change.
        let parent = |position: &&Position| unsafe { (position.nesting.parent as *const Position).as_ref() };
        std::iter::successors(Some(&self.position), parent)
    }

    pub(crate) fn controls(&self) -> Controls {
        self.tasks.current.borrow().controls
    }

    pub(crate) fn change_controls(&self, change: impl FnOnce(&mut Controls)) {
        change(&mut self.tasks.current.borrow_mut().controls);
    }

    pub(crate) fn task_identity(&self) -> usize {
        self.tasks.current.borrow().identity.unwrap_or(ptr::from_ref(self) as usize)
    }

    pub(crate) fn barrier(&self) {
        self.tasks.await_all();
        if let Some(member) = self.member {
            member.barrier(&|task| self.tasks.help(task));
        }
    }

    pub(crate) fn begin(&self, work: Work) {
        self.cursor.replace(Cursor::new(work, self.member));
    }

    pub(crate) fn next_chunk(&self) -> Option<Range<u64>> {
        self.cursor.borrow_mut().next(self.member)
    }

    pub(crate) fn await_turn(&self) {
        if let Some(member) = self.member {
            self.cursor.borrow().await_turn(member);
        }
    }

    /// Returns the address of memory that the team shares, and that is valid until the next call.
    pub(crate) fn scratch(&self, bytes: usize) -> usize {
        self.scratch.borrow_mut().insert(self.team_scratch(bytes)).as_ptr() as usize
    }

    /// Returns the same memory to all threads of the team.
    pub(crate) fn team_scratch(&self, bytes: usize) -> Scratch {
        self.member.map_or_else(|| scratch::new(bytes), |member| member.scratch(bytes))
    }
}
