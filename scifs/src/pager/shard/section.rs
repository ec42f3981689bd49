//! Small helpers that last for one critical section.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::sync::Arc;

use scios::Nanos;

use crate::coherence::limits::RUN_PAGES_MAX;
use crate::coherence::{Input, MapperId, Mode, PageId};
use crate::pager::file::{File, FileTable, Run, inode_of};
use crate::peers::Peers;

/// The time, which is read on first use and then stays constant.
pub(super) struct Clock<'a> {
    peers: &'a Peers,
    now: OnceCell<Nanos>,
}

impl<'a> Clock<'a> {
    pub(super) fn new(peers: &'a Peers) -> Self {
        Self { peers, now: OnceCell::new() }
    }

    pub(super) fn now(&self) -> Nanos {
        *self.now.get_or_init(|| self.peers.now())
    }
}

/// Finds the files of pages. It remembers the last one, because most critical sections concern a single file.
pub(super) struct FileCache<'a> {
    table: &'a FileTable,
    last: Option<Arc<File>>,
}

impl<'a> FileCache<'a> {
    pub(super) fn new(table: &'a FileTable) -> Self {
        Self { table, last: None }
    }

    /// Returns the page's file, creating its state if needed. Returns `None` if it was deleted.
    pub(super) fn get_or_create(&mut self, page: PageId) -> Option<&Arc<File>> {
        if !self.has_file_of(page) {
            self.last = self.table.get_or_create(inode_of(page)).ok();
        }
        self.last.as_ref()
    }

    pub(super) fn get(&mut self, page: PageId) -> Option<&Arc<File>> {
        if !self.has_file_of(page) {
            self.last = self.table.get(inode_of(page));
        }
        self.last.as_ref()
    }

    /// Exchanges the remembered file, which saves a lookup in this or the next critical section.
    pub(super) fn replace(&mut self, file: Option<Arc<File>>) -> Option<Arc<File>> {
        std::mem::replace(&mut self.last, file)
    }

    fn has_file_of(&self, page: PageId) -> bool {
        self.last.as_ref().is_some_and(|file| file.inode() == inode_of(page))
    }
}

/// Inputs caused by effects. The engine gets them after all effects of the current step.
#[derive(Default)]
pub(super) struct FollowUps(VecDeque<Input>);

impl FollowUps {
    pub(super) fn push_front(&mut self, input: Input) {
        self.0.push_front(input);
    }

    pub(super) fn pop(&mut self) -> Option<Input> {
        self.0.pop_front()
    }

    /// Returns whether the engine is about to learn that a mapper no longer has a page.
    pub(super) fn has_released(&self, page: PageId, mapper: MapperId) -> bool {
        self.0.iter().any(|input| match *input {
            Input::Released { page: first, run, mapper: released, left: None } => {
                released == mapper && Run { first, pages: run }.overlaps(Run::single(page))
            }
            _ => false,
        })
    }

    /// Reports that a mapper has at most the permission `left` for a page. Adjacent pages are merged, so that
    /// they can leave in one message.
    pub(super) fn released(&mut self, page: PageId, mapper: MapperId, left: Option<Mode>) {
        if let Some(Input::Released { page: first, run, mapper: last_mapper, left: last_left }) =
            self.0.back_mut()
            && *last_mapper == mapper
            && *last_left == left
            && *run < RUN_PAGES_MAX
            && first.offset_in_extent(u32::from(*run)) == Some(page)
        {
            *run += 1;
        } else {
            self.0.push_back(Input::Released { page, run: 1, mapper, left });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    /// Otherwise the pages written by an exited process would be sent one at a time.
    #[test]
    fn adjacent_releases_are_merged() {
        let page = |index| PageId { segment: SegmentId(1), index };
        let mut follow_ups = FollowUps::default();
        for index in [0, 1, 2, 5, 6] {
            follow_ups.released(page(index), MapperId::VM, None);
        }
        let run = |index, run| Input::Released { page: page(index), run, mapper: MapperId::VM, left: None };
        assert_eq!(follow_ups.0, [run(0, 3), run(5, 2)]);
    }
}
