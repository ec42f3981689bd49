//! What surfaces ask of the pages: bytes read and written by the daemon itself, and pages for the kernel's cache.

use std::ops::Range;
use std::sync::Arc;

use scios::Nanos;
use scios::limits::PAGE_BYTES;

use super::access::{Access, Begun, MapRead, Waiting};
use super::fault::PageFault;
use super::file::{File, page_range};
use super::limits::{ACCESS_PAGES_MAX, WRITTEN_AHEAD_MAX};
use super::pages::Pages;
use super::shard::number_of;
use super::turn::{After, Turn};
use super::word::About;
use crate::coherence::limits::RUN_PAGES_MAX;
use crate::coherence::{Fault, Input, MapperId, Mode, PageId, PageState, PageView};

impl Pages {
    /// Reads bytes, coherent with every node's accesses. `done` runs once, on this thread or on the one that brings the last page;
    /// it must not wait.
    pub fn read(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<Vec<u8>, PageFault>) + Send + 'static,
    ) {
        let done = Box::new(|result: Result<_, _>, bytes| done(result.map(|()| bytes)));
        self.access(file, (Mode::Read, Mode::Read), offset, self.buffers.take(bytes), done);
    }

    /// What a read gave and nobody needs any more.
    pub fn give_back(&self, bytes: Vec<u8>) {
        self.buffers.give_back(bytes);
    }

    /// Writes bytes; as `read`.
    pub fn write(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) {
        self.begin_write(file, offset, data, done);
    }

    /// As `write`, and gives it back to be given up, unless it is over already.
    pub fn begin_write(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) -> Option<Begun> {
        self.write_kept(file, offset, data, |result, _| done(result))
    }

    /// As `begin_write`, and gives the bytes back in the end.
    pub fn write_kept(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        data: Vec<u8>,
        done: impl FnOnce(Result<(), PageFault>, Vec<u8>) + Send + 'static,
    ) -> Option<Begun> {
        self.access(file, (Mode::Write, Mode::Write), offset, data, Box::new(done)).map(Begun)
    }

    /// Zeroes bytes of a page that the file's end lies in. It may take what is kept for readers: nobody may find anything else behind
    /// the end, least of all because memory is short.
    pub fn clear(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        bytes: usize,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) -> Option<Begun> {
        self.access(
            file,
            (Mode::Write, Mode::Read),
            offset,
            vec![0; bytes],
            Box::new(|result, _| done(result)),
        )
        .map(Begun)
    }

    /// Makes pages read as zeros, also lost ones. For a few; many are punched out by a new layout.
    pub fn zero(
        self: &Arc<Self>,
        file: &Arc<File>,
        pages: std::ops::Range<u32>,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) {
        let (offset, bytes) = (u64::from(pages.start), pages.len());
        self.write(file, offset * PAGE_BYTES as u64, vec![0; bytes * PAGE_BYTES], done);
    }

    /// A page for the kernel's cache, which `began` to wait for it then. `done` runs once, under the lock of the page's shard: it answers
    /// the kernel and calls nothing of this folder.
    pub fn map_read(
        self: &Arc<Self>,
        file: &Arc<File>,
        page: u32,
        began: Nanos,
        done: impl FnOnce(Result<&[u8], PageFault>) + Send + 'static,
    ) {
        let read = MapRead { file: Arc::clone(file), page, began, local: true, done: Box::new(done) };
        let Some(read) = self.answer_again(read) else { return };
        let (ahead, window) = {
            let mut ahead = file.ahead.lock();
            (ahead.read(page, 1), ahead.window())
        };
        self.when_open(began, move |pages| {
            let Some(pages) = pages else { return (read.done)(Err(PageFault::Ended)) };
            if window > 0 {
                // The program goes on as soon as it has its page, so what it touches next comes first.
                let mode = if read.file.has_writers() { Mode::Write } else { Mode::Read };
                pages.fetch_ahead(&read.file, ahead, mode, Untouched::Fetch);
                pages.give_ahead(&read.file, page, window);
            }
            let mut after = After::default();
            pages.ask_map(read, &mut after);
            pages.finish(after);
        });
    }

    /// A page that the kernel has had is no news to it, so it gets it also while this node may not act: somebody may be waiting for the
    /// kernel to let go of it, which it doesn't do while it reads.
    fn answer_again(self: &Arc<Self>, read: MapRead) -> Option<MapRead> {
        if self.may_serve(read.began) {
            return Some(read);
        }
        let (page, _) = read.file.chunk(read.page, read.page);
        let (mut read, mut after) = (Some(read), After::default());
        self.turn(number_of(page.extent()), &mut after, |turn| {
            if turn.is_mapped(page, Mode::Read)
                && let Some(read) = read.take()
            {
                turn.answer(page, read);
            }
        });
        self.finish(after);
        read
    }

    /// Zeroes the bytes from `offset` to the end of its page, for a process of this node that truncates the file. If the kernel has
    /// the page, it stays there, since it would not be given back now; these bytes are zeroed again when it is.
    pub fn cut_tail(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        done: impl FnOnce(Result<(), PageFault>) + Send + 'static,
    ) -> Option<Begun> {
        let from = (offset % PAGE_BYTES as u64) as usize;
        let Some((index, _)) = page_range(offset, 1).filter(|_| from > 0) else {
            done(Ok(()));
            return None;
        };
        let page = file.page(index);
        let mut after = After::default();
        let cut = self.turn(number_of(page.extent()), &mut after, |turn| {
            let cut = turn.is_mapped(page, Mode::Write) && zero_from(file, page, offset);
            if cut {
                file.cut_in_kernel(offset);
            }
            cut
        });
        if cut == Some(true) {
            done(Ok(()));
            return None;
        }
        self.clear(file, offset, PAGE_BYTES - from, done)
    }

    fn access(
        self: &Arc<Self>,
        file: &Arc<File>,
        (mode, room): (Mode, Mode),
        offset: u64,
        bytes: Vec<u8>,
        done: super::access::AccessDone,
    ) -> Option<Arc<Access>> {
        if bytes.is_empty() {
            done(Ok(()), bytes);
            return None;
        }
        let range = page_range(offset, bytes.len() as u64);
        let range = range.filter(|(first, last)| u64::from(last - first) < ACCESS_PAGES_MAX);
        let Some((first, last)) = range else {
            done(Err(PageFault::Range), bytes);
            return None;
        };
        let pages = last - first + 1;
        let access = Access::new(file, (mode, room), offset, bytes, pages, done);
        // A page that it begins inside of was counted with its beginning. So a long read that the kernel has cut in two, since the
        // reader's buffer begins inside of a page, is in order like any other.
        let counted = u32::from(!offset.is_multiple_of(PAGE_BYTES as u64));
        // A long write asks for all of its pages at once, and mostly needs no bytes of them.
        let gains = mode == Mode::Read || pages <= WRITTEN_AHEAD_MAX;
        let ahead = if gains && pages > counted {
            file.ahead.lock().read(first + counted, pages - counted)
        } else {
            None
        };
        let begun = Arc::clone(&access);
        self.when_open(self.now(), move |pages| match pages {
            Some(pages) => pages.begin(&access, first, last),
            None => access.refuse(),
        });
        self.fetch_ahead(file, ahead, mode, Untouched::Leave);
        Some(begun)
    }

    pub(super) fn begin(self: &Arc<Self>, access: &Arc<Access>, first: u32, last: u32) {
        let mut after = After::default();
        let mut at = Some(first);
        while let Some(page) = at.filter(|page| *page <= last) {
            let (page, count) = access.file.chunk(page, last.min(end_of_turn(page)));
            self.ask(access, page, count, &mut after);
            at = page.index.checked_add(count);
        }
        if access.is_last_part() {
            after.finished.push(Arc::clone(access));
        }
        self.finish(after);
    }

    /// Asks for pages of an access that follow each other in one extent. What is here and free to be used is done at once.
    pub(super) fn ask(self: &Arc<Self>, access: &Arc<Access>, first: PageId, count: u32, after: &mut After) {
        let file = &access.file;
        let fits = |page: PageId| {
            (!self.is_crowded_for(page, access.room) || self.has_to_write(file, page))
                && file.memory().populate(u64::from(page.index)).is_ok()
        };
        // Nothing is kept from readers, so if there is room for all of them nobody has to look at each.
        let all = access.mode == Mode::Read && file.memory().try_populate_run(frames(first, count));
        let unfit = || (0..count).find(|n| !first.ahead(*n).is_some_and(fits));
        let granted = if all { count } else { unfit().unwrap_or(count) };
        self.turn_about(About::run(first, granted as u16), after, |turn| turn.ask(access, first, granted));
        for n in granted..count {
            self.wait_for_memory(access, first.index + n, after);
        }
    }

    fn wait_for_memory(self: &Arc<Self>, access: &Arc<Access>, page: u32, after: &mut After) {
        let (waiting, access) = (Arc::clone(access), Arc::clone(access));
        let (wanted, began) = ((access.file.chunk(page, page).0, access.room), access.began);
        let again = move |pages: &Arc<Self>, room: bool| {
            let mut after = After::default();
            if room {
                let (page, _) = waiting.file.chunk(page, page);
                pages.ask(&waiting, page, 1, &mut after);
            } else {
                waiting.fail(PageFault::Full);
                if waiting.is_last_part() {
                    after.finished.push(waiting);
                }
            }
            pages.finish(after);
        };
        if !self.evicting.park(wanted, began, Box::new(again)) {
            access.fail(PageFault::Full);
            if access.is_last_part() {
                after.finished.push(access);
            }
        }
    }

    /// Asks for a page for the kernel. One that it has already is given at once, whatever else is under way: the kernel may be
    /// waiting for this answer before it lets go of the page.
    pub(super) fn ask_map(self: &Arc<Self>, read: MapRead, after: &mut After) {
        let (page, _) = read.file.chunk(read.page, read.page);
        let mode = if read.file.has_writers() { Mode::Write } else { Mode::Read };
        let (memory, index) = (read.file.memory(), u64::from(read.page));
        let fits = (!self.is_crowded_for(page, mode) || self.has_to_write(&read.file, page))
            && memory.populate(index).is_ok();
        if !fits {
            let full = self.evicting.park_map((page, mode), self.instant_of(read.began), read);
            return full.into_iter().for_each(|read| (read.done)(Err(PageFault::Full)));
        }
        self.turn_about(About::one(page), after, |turn| turn.ask_map(page, read));
    }

    /// Whether pages may be fetched that nobody waits for.
    pub(super) fn may_prefetch(&self) -> bool {
        self.gate.is_open() && !self.evicting.is_short() && !self.is_crowded()
    }

    pub(super) fn fetch_ahead(
        self: &Arc<Self>,
        file: &Arc<File>,
        run: Option<(u32, u32)>,
        mode: Mode,
        untouched: Untouched,
    ) {
        let Some((first, pages)) = run else { return };
        if !self.may_prefetch() {
            return;
        }
        let last = first.saturating_add(pages - 1).min(file.last_page());
        let mut after = After::default();
        let mut at = Some(first);
        while let Some(page) = at.filter(|page| *page <= last) {
            let (page, mut count) = file.chunk(page, last.min(end_of_turn(page)));
            let number = number_of(page.extent());
            if mode == Mode::Write && untouched == Untouched::Leave {
                let touched = self.turn(number, &mut after, |turn| turn.touched(page, count));
                count = touched.unwrap_or(0);
            }
            if count == 0 || !file.memory().try_populate_run(frames(page, count)) {
                break;
            }
            self.turn_about(About::run(page, count as u16), &mut after, |turn| {
                turn.fetch_ahead(page, count, mode)
            });
            at = page.index.checked_add(count);
        }
        self.finish(after);
    }
}

/// What becomes of pages ahead that nobody has ever written, where this node would know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Untouched {
    Fetch,
    /// They are had at once when they are written, and cost memory from then on.
    Leave,
}

/// Zeroes a page's frame from an offset in the file on. False if it is another page's by now.
pub(super) fn zero_from(file: &File, page: PageId, offset: u64) -> bool {
    let from = (offset % PAGE_BYTES as u64) as usize;
    let zeros = [0; PAGE_BYTES];
    let tail = zeros.get(from..).unwrap_or_default();
    file.touch(page, |frame| frame.write_at(from, tail)).is_some()
}

/// The last of the pages that are asked for in one turn with their shard, which others wait for.
fn end_of_turn(page: u32) -> u32 {
    page.saturating_add(u32::from(RUN_PAGES_MAX) - 1)
}

fn frames(first: PageId, pages: u32) -> Range<u64> {
    let first = u64::from(first.index);
    first..first + u64::from(pages)
}

impl Turn<'_> {
    /// Whether the kernel's cache may have the page in this way.
    pub(super) fn is_mapped(&self, page: PageId, mode: Mode) -> bool {
        let mappers = self.engine().and_then(|engine| engine.page(page)).map(|page| page.mappers);
        mappers.is_some_and(|all| all.iter().any(|(mapper, held)| *mapper == MapperId::FILE && *held >= mode))
    }

    fn ask(&mut self, access: &Arc<Access>, first: PageId, count: u32) {
        let mut run: Vec<PageId> = Vec::new();
        for page in (0..count).filter_map(|n| first.ahead(n)) {
            let Some(engine) = self.engine() else {
                access.fail(PageFault::Ended);
                if access.is_last_part() {
                    self.after.finished.push(Arc::clone(access));
                }
                continue;
            };
            if engine.is_open(page, MapperId::DIRECT, access.mode) {
                self.access(page, access);
            } else if !access.file.is_current(page)
                || !access.file.memory().is_resident(u64::from(page.index))
            {
                self.after.again.push((Arc::clone(access), page.index));
            } else {
                run.push(page);
            }
        }
        let follows = |a: &PageId, b: &PageId| a.ahead(1) == Some(*b);
        for run in run.chunk_by(follows).flat_map(|run| run.chunks(usize::from(RUN_PAGES_MAX))) {
            self.fault_run(run, access);
        }
    }

    /// The first fault asks for the whole run, in one message; the others wait for what it brings.
    fn fault_run(&mut self, run: &[PageId], access: &Arc<Access>) {
        self.pages.metrics.faults.add(run.len() as u64);
        for (n, page) in run.iter().enumerate() {
            let token = self.shard.waiting.put(Waiting::Access(Arc::clone(access)));
            self.input(Input::Fault(Fault {
                page: *page,
                mapper: MapperId::DIRECT,
                mode: access.mode,
                fresh: access.covers(page.index),
                run: if n == 0 { run.len() as u16 } else { 1 },
                token,
            }));
        }
        self.after.hurry |= !self.shard.dropping.is_empty();
    }

    fn ask_map(&mut self, page: PageId, read: MapRead) {
        if self.engine().is_none() {
            return (read.done)(Err(PageFault::Ended));
        }
        if self.is_mapped(page, Mode::Read) {
            self.answer(page, read);
        } else if !read.file.is_current(page) || !read.file.memory().is_resident(u64::from(page.index)) {
            self.after.read_again.push(read);
        } else {
            let mode = if read.file.has_writers() { Mode::Write } else { Mode::Read };
            self.pages.metrics.faults.increment();
            let token = self.shard.waiting.put(Waiting::Map(read));
            self.input(Input::Fault(Fault {
                page,
                mapper: MapperId::FILE,
                mode,
                fresh: false,
                run: 1,
                token,
            }));
            // Not answered yet, so it depends on others.
            if let Some(Waiting::Map(read)) = self.shard.waiting.get_mut(token) {
                read.local = false;
                self.after.hurry |= !self.shard.dropping.is_empty();
            }
        }
    }

    /// How many pages in a row have been written by somebody, as far as this node would know.
    fn touched(&self, first: PageId, count: u32) -> u32 {
        let Some(engine) = self.engine().filter(|engine| engine.home(first) == Some(engine.me())) else {
            return count;
        };
        let touched = engine.homes_in(first..=first.extent().last()).map(|touched| touched.page.index);
        touched.zip(first.index..).take_while(|(touched, page)| touched == page).take(count as usize).count()
            as u32
    }

    fn fetch_ahead(&mut self, first: PageId, count: u32, mode: Mode) {
        let Some(engine) = self.engine() else { return };
        // What others read, too, is asked for once more by who wants to write it; but the kernel's copies aren't taken back for this.
        let may_be_upgraded = |known: &PageView<'_>| {
            mode == Mode::Write
                && known.state == PageState::Shared
                && !known.busy
                && known.mappers.iter().all(|(mapper, _)| !mapper.copies())
        };
        let last = first.ahead(count.saturating_sub(1)).unwrap_or(first.extent().last());
        let known = engine.pages_in(first..=last).filter(|known| !may_be_upgraded(known));
        let mut known = known.map(|known| known.page).peekable();
        let pages = (0..count).map_while(|n| first.ahead(n));
        let pages: Vec<_> = pages.filter(|page| known.next_if_eq(page).is_none()).collect();
        drop(known);
        let follows = |a: &PageId, b: &PageId| a.ahead(1) == Some(*b);
        for run in pages.chunk_by(follows).flat_map(|run| run.chunks(usize::from(RUN_PAGES_MAX))) {
            let Some(page) = run.first().copied() else { continue };
            self.pages.metrics.pages_ahead.add(run.len() as u64);
            let token = self.shard.waiting.put(Waiting::Nobody);
            self.input(Input::Fault(Fault {
                page,
                mapper: MapperId::DIRECT,
                mode,
                fresh: false,
                run: run.len() as u16,
                token,
            }));
        }
    }
}
