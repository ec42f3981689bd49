//! Programs that map a file's frames themselves, as one mapper of the engine: whichever program has the page, what it may do with it is
//! what this node's programs together may do. Among themselves they share the frame, so the machine keeps them coherent.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use scios::Nanos;
use scios::limits::PAGE_BYTES;

use super::access::Waiting;
use super::fault::PageFault;
use super::file::File;
use super::layout::inode_of;
use super::limits::TAKEN_PAGES_MAX;
use super::pages::Pages;
use super::requests::Untouched;
use super::revoker::{Run, join};
use super::shard::number_of;
use super::turn::{After, Turn};
use super::word::About;
use crate::coherence::{Effect, Engine, Fault, Input, MapperId, Mode, PageId, PageState};

/// The programs that are attached to this node.
pub trait Programs: Send + Sync + 'static {
    /// From now on no program can write to these pages, until one is given to it anew. False if that might take long: then they have to
    /// be taken from them.
    fn protect(&self, inode: u64, first: u32, pages: u32) -> bool;

    /// Ends every program that may have the page mapped, since it can't be taken from them. Waits for a short time, with no lock held.
    fn end(&self, inode: u64, page: u32);

    /// Whether any program may have the page mapped.
    fn have(&self, inode: u64, page: u32) -> bool;

    /// The page's frame was taken from all programs.
    fn forget(&self, inode: u64, page: u32);
}

/// For a node that no program is attached to.
#[derive(Clone, Copy, Debug)]
pub struct NoPrograms;

impl Programs for NoPrograms {
    fn protect(&self, _: u64, _: u32, _: u32) -> bool {
        true
    }

    fn end(&self, _: u64, _: u32) {}

    fn have(&self, _: u64, _: u32) -> bool {
        false
    }

    fn forget(&self, _: u64, _: u32) {}
}

/// What programs may do with a run of pages that begins with the one that was asked for.
#[derive(Debug)]
pub struct Granted<'a> {
    pub mode: Mode,
    pub pages: u32,
    /// The one page, where it has just come.
    pub arrived: Option<Arrived<'a>>,
    /// No other node had to be asked.
    pub local: bool,
}

/// A page that has come for a program and has no frame yet. It gets one when this is dropped, unless it has one by then.
#[derive(Debug)]
pub struct Arrived<'a> {
    file: &'a File,
    page: PageId,
    bytes: &'a [u8],
}

impl Arrived<'_> {
    pub fn bytes(&self) -> &[u8] {
        self.bytes
    }

    /// Somebody has made it one, with these bytes.
    pub fn has_frame(self) {
        std::mem::forget(self);
    }
}

impl Drop for Arrived<'_> {
    fn drop(&mut self) {
        if !self.file.put(self.page, self.bytes) && self.file.is_current(self.page) {
            tracing::error!(page = ?self.page, "no memory for a page that has come");
        }
    }
}

pub(super) type ProgramDone = Box<dyn FnOnce(Result<Granted<'_>, PageFault>) + Send>;

/// The page that a program waits for, and how many it may be given from that one on.
#[derive(Clone, Copy, Debug)]
pub struct Touched {
    pub page: u32,
    /// If they are here.
    pub pages_max: u32,
    /// If other programs have them already: whoever joins them adds nothing to what has to be taken back.
    pub shared_max: u32,
}

/// A program waits for a page.
pub(super) struct ProgramFault {
    pub(super) file: Arc<File>,
    pub(super) touched: Touched,
    pub(super) mode: Mode,
    pub(super) began: Nanos,
    /// It was answered at once, from what is here.
    pub(super) local: bool,
    pub(super) done: ProgramDone,
}

/// Pages to be taken from programs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leaving {
    pub(super) page: PageId,
    /// What they may still do with it.
    pub(super) left: Option<Mode>,
    /// Some of them may be writing to it.
    pub(super) written: bool,
}

impl Pages {
    /// A page for programs, and some that follow it. `done` runs once, under the lock of the page's shard: it maps the page's frame as it is told, at once, and
    /// calls nothing of this folder.
    pub fn map_for_program(
        self: &Arc<Self>,
        file: &Arc<File>,
        touched: Touched,
        mode: Mode,
        done: impl FnOnce(Result<Granted<'_>, PageFault>) + Send + 'static,
    ) {
        let (file, began, done) = (Arc::clone(file), self.now(), Box::new(done));
        let ahead = file.ahead.lock().read(touched.page, 1);
        let fault = ProgramFault { file: Arc::clone(&file), touched, mode, began, local: true, done };
        self.when_open(began, move |pages| {
            let Some(pages) = pages else { return (fault.done)(Err(PageFault::Ended)) };
            let mut after = After::default();
            pages.ask_for_program(fault, &mut after);
            pages.finish(after);
        });
        self.fetch_ahead(&file, ahead, mode, Untouched::Fetch);
    }

    pub(super) fn ask_for_program(self: &Arc<Self>, fault: ProgramFault, after: &mut After) {
        let (page, _) = fault.file.chunk(fault.touched.page, fault.touched.page);
        let (memory, index) = (fault.file.memory(), u64::from(fault.touched.page));
        let fits = (!self.is_crowded_for(page, fault.mode) || memory.is_resident(index))
            && memory.populate(index).is_ok();
        if !fits {
            return self.park_program((page, fault.mode), fault);
        }
        self.turn_about(About::one(page), after, |turn| turn.ask_for_program(page, fault));
    }

    fn park_program(self: &Arc<Self>, wanted: (PageId, Mode), fault: ProgramFault) {
        let began = self.instant_of(fault.began);
        let waiting = Arc::new(Mutex::new(Some(fault)));
        let parked = Arc::clone(&waiting);
        let again = move |pages: &Arc<Self>, room: bool| {
            let Some(fault) = parked.lock().take() else { return };
            // Another thread may have got to read the page meanwhile: then it has its memory.
            if !room && !fault.file.memory().is_resident(u64::from(fault.touched.page)) {
                return (fault.done)(Err(PageFault::Full));
            }
            let mut after = After::default();
            pages.ask_for_program(fault, &mut after);
            pages.finish(after);
        };
        if !self.evicting.park(wanted, began, Box::new(again))
            && let Some(fault) = waiting.lock().take()
        {
            (fault.done)(Err(PageFault::Full));
        }
    }

    /// Takes pages from programs that the engine wants back.
    pub(super) fn take_from_programs(&self, mut leaving: Vec<Leaving>, after: &mut After) {
        leaving.sort_unstable_by_key(|leaving| leaving.page);
        let alike = |a: &Leaving, b: &Leaving| {
            a.page.ahead(1) == Some(b.page) && a.left == b.left && a.written == b.written
        };
        for run in leaving.chunk_by(alike) {
            let Some(first) = run.first() else { continue };
            let pages = Run { first: first.page, pages: run.len() as u16 };
            let begun = tracing::enabled!(target: "scifs::fault", tracing::Level::TRACE).then(Instant::now);
            let protected = first.left.is_none()
                || !first.written
                || self.programs.protect(inode_of(first.page), first.page.index, u32::from(pages.pages));
            let protect = begun.map(|begun| begun.elapsed());
            self.leave_programs(pages, first.left, protected, after);
            if let (Some(begun), Some(protect)) = (begun, protect) {
                let unmap = begun.elapsed() - protect;
                tracing::trace!(target: "scifs::fault", ?pages, left = ?first.left, ?protect, ?unmap, "taken from programs");
            }
        }
    }

    /// Takes pages from programs that the engine has not asked for, and that are `withheld` from them by the caller.
    pub(super) fn drop_from_programs(&self, pages: Vec<PageId>, after: &mut After) {
        for run in join(pages) {
            self.leave_programs(run, None, true, after);
        }
    }

    /// What is left to programs of these pages is this. `protected`: they can't write to them any more.
    fn leave_programs(&self, run: Run, left: Option<Mode>, protected: bool, after: &mut After) {
        let number = number_of(run.first.extent());
        let stuck = self.turn(number, after, |turn| {
            let stuck =
                if left.is_none() || !protected { turn.take_out(run, left.is_none()) } else { Vec::new() };
            if stuck.is_empty() {
                turn.programs_left(run, left);
            } else {
                turn.empty_pocket(&[]);
            }
            stuck
        });
        let stuck = stuck.unwrap_or_default();
        if !stuck.is_empty() {
            stuck.iter().for_each(|page| self.programs.end(inode_of(*page), page.index));
            self.turn(number, after, |turn| turn.programs_left(run, left));
        }
    }
}

impl Turn<'_> {
    /// What programs may do with a page.
    pub(super) fn program_mode(&self, page: PageId) -> Option<Mode> {
        let view = self.engine()?.page(page)?;
        view.mappers.iter().find(|(mapper, _)| *mapper == MapperId::VM).map(|(_, mode)| *mode)
    }

    pub(super) fn ask_for_program(&mut self, page: PageId, fault: ProgramFault) {
        let Some(engine) = self.engine() else { return (fault.done)(Err(PageFault::Ended)) };
        let is_here = engine.page(page).is_some_and(|held| held.state.has_frame());
        fault.file.expose(page, 1, !is_here);
        if engine.is_open(page, MapperId::VM, fault.mode) {
            self.open_to_programs(page, 1, fault.mode);
            return self.give_run(page, fault);
        }
        if !fault.file.is_current(page) || !fault.file.memory().is_resident(u64::from(page.index)) {
            return self.after.program_again.push(fault);
        }
        self.pages.metrics.faults.increment();
        let mode = fault.mode;
        let token = self.shard.waiting.put(Waiting::Program(fault));
        self.input(Input::Fault(Fault { page, mapper: MapperId::VM, mode, fresh: false, run: 1, token }));
        if let Some(Waiting::Program(fault)) = self.shard.waiting.get_mut(token) {
            fault.local = false;
        }
    }

    /// Has the engine let programs have pages that are open to them.
    fn open_to_programs(&mut self, page: PageId, run: u16, mode: Mode) {
        let has = |engine: &Engine| engine.mapped_run(page, run.into(), MapperId::VM, |has| has >= mode);
        if self.engine().is_some_and(|engine| has(engine) < u32::from(run)) {
            let token = self.shard.waiting.put(Waiting::Nobody);
            self.input(Input::Fault(Fault { page, mapper: MapperId::VM, mode, fresh: false, run, token }));
        }
    }

    /// Lets a program have a page that is open to programs, and those that follow it and are open too.
    fn give_run(&mut self, page: PageId, fault: ProgramFault) {
        let mode = self.program_mode(page);
        let Touched { pages_max, shared_max, .. } = fault.touched;
        let mut pages = 1;
        if let (Some(next), Some(mode)) = (page.ahead(1), mode) {
            let open = self.open_run(next, pages_max.max(shared_max) - 1, &fault);
            let opened = open.min(pages_max - 1);
            if opened > 0 {
                self.open_to_programs(next, opened as u16, fault.mode);
            }
            // Those that others have, too, and only those that may be used in the same way as the first.
            let alike = |engine: &Engine| engine.mapped_run(next, open, MapperId::VM, |has| has == mode);
            pages += self.engine().map_or(0, alike);
        }
        fault.file.ahead.lock().got(fault.touched.page, pages);
        self.give(page, fault, pages);
    }

    /// How many pages in a row are open to programs, and can be mapped now.
    fn open_run(&self, first: PageId, pages: u32, fault: &ProgramFault) -> u32 {
        let open = |engine: &Engine| engine.open_run(first, pages, MapperId::VM, fault.mode);
        let (open, mut current) = (self.engine().map_or(0, open), 0);
        fault.file.while_current(first, open, |pages| current = pages);
        let is_withheld = |n: &u32| first.ahead(*n).is_none_or(|page| self.shard.withheld.contains(&page));
        if self.shard.withheld.is_empty() {
            current
        } else {
            (0..current).find(is_withheld).unwrap_or(current)
        }
    }

    /// Lets a program have a page that the engine lets it have. With what came along, if it goes through its pages in order: that
    /// has to be in its frames first.
    pub(super) fn give_program(&mut self, page: PageId, fault: ProgramFault) {
        if fault.touched.pages_max > 1 {
            self.runs.push((page, fault));
        } else {
            self.give(page, fault, 1);
        }
    }

    pub(super) fn give_runs(&mut self) {
        for (page, fault) in std::mem::take(&mut self.runs) {
            self.give_run(page, fault);
        }
    }

    fn give(&mut self, page: PageId, fault: ProgramFault, pages: u32) {
        // What was done to open others may have closed it again.
        let Some(mode) = self.program_mode(page) else { return self.after.program_again.push(fault) };
        if self.shard.withheld.contains(&page) {
            return (fault.done)(Err(PageFault::Busy));
        }
        if pages > 1 {
            self.put_arrived();
            fault.file.expose(page, pages, false);
        }
        let (file, mut fault) = (Arc::clone(&fault.file), Some(fault));
        let now = self.now();
        // The frame is mapped before it can become another page's.
        file.while_current(page, pages, |pages| {
            if let Some(fault) = fault.take() {
                self.pages.metrics.fault_ended(now.since(fault.began), fault.local);
                let arrived = self.arrived.take_if(|(arrived, _)| *arrived == page);
                let arrived = arrived.map(|(page, bytes)| Arrived { file: &file, page, bytes });
                (fault.done)(Ok(Granted { mode, pages, arrived, local: fault.local }));
            }
        });
        if let Some(fault) = fault {
            self.next.push_back(Input::Released { page, run: 1, mapper: MapperId::VM, left: None });
            self.after.program_again.push(fault);
        }
    }

    /// Whoever was to get the page that has just come didn't take it.
    pub(super) fn put_arrived(&mut self) {
        if let Some((page, bytes)) = self.arrived.take()
            && let Some(file) = self.file(page)
        {
            drop(Arrived { file: &file, page, bytes });
        }
    }

    /// The engine wants a page back from programs.
    pub(super) fn revoke_from_programs(&mut self, page: PageId, left: Option<Mode>) {
        // Who was let have a page before this has it before this.
        for (page, fault) in std::mem::take(&mut self.runs) {
            self.give(page, fault, 1);
        }
        let written = self.program_mode(page) == Some(Mode::Write);
        if self.pages.programs.have(inode_of(page), page.index) {
            // If it is being taken from them already, for another reason, whoever does that answers.
            if self.shard.withheld.insert(page) {
                self.after.program_drops.push(Leaving { page, left, written });
            }
        } else {
            self.give_back(page, MapperId::VM, left);
        }
    }

    /// Takes pages from programs. If they leave, their frames go out of the file and into the pocket. Gives the pages that can't be taken.
    fn take_out(&mut self, run: Run, leave: bool) -> Vec<PageId> {
        let inode = inode_of(run.first);
        let Some(file) = self.pages.files.get(inode) else { return Vec::new() };
        let (mut stuck, mut rest) = (Vec::new(), run);
        while rest.pages > 0 {
            let have = |page: &PageId| self.pages.programs.have(inode, page.index);
            let had = rest.all().take(TAKEN_PAGES_MAX as usize).take_while(have).count() as u32;
            let keep = |page: PageId, bytes: &[u8]| {
                self.pages.programs.forget(inode, page.index);
                leave && self.shard.pocket.put(page, bytes)
            };
            let done = if had > 0 { file.take_out(rest.first, had, keep) } else { 1 };
            if done == 0 {
                stuck.push(rest.first);
            }
            let done = done.max(1);
            let Some(next) = rest.first.ahead(done) else { break };
            rest = Run { first: next, pages: rest.pages.saturating_sub(done as u16) };
        }
        self.pages.metrics.pages_revoked.add(u64::from(run.pages));
        stuck
    }

    /// Of the pages that were taken out, only those that were given away can do without a frame: until they have arrived, their bytes
    /// may be wanted back. `effects` are those of the last input, not performed yet.
    pub(super) fn empty_pocket(&mut self, effects: &[Effect]) {
        if self.shard.pocket.is_empty() {
            return;
        }
        // One input may send a page and then drop it.
        let carries =
            |effect: &Effect| matches!(effect, Effect::Send { message, .. } if message.body.carries_pages());
        let is_sending = effects.iter().any(carries);
        let pages: Vec<PageId> = self.shard.pocket.pages().collect();
        for page in pages {
            let state = self.engine().and_then(|engine| engine.page(page)).map(|held| held.state);
            if matches!(state, Some(PageState::Ceded | PageState::CededAskWrite)) {
                continue;
            }
            let Some(kept) = self.shard.pocket.take(page) else { continue };
            if state.is_none() && !is_sending {
                if let Some(file) = self.pages.files.get(inode_of(page)) {
                    file.forget(page);
                }
                continue;
            }
            let mut bytes = [0; PAGE_BYTES];
            if (is_sending || !effects.contains(&Effect::Free { page }))
                && kept.read_to(&mut bytes).is_ok()
                && let Some(file) = self.pages.files.get(inode_of(page))
                && !file.put(page, &bytes)
                && file.is_current(page)
            {
                tracing::error!(?page, "a page that was taken from programs has no frame any more");
            }
        }
    }

    /// From here on they can be given the pages again.
    fn programs_left(&mut self, run: Run, left: Option<Mode>) {
        for page in run.all() {
            self.shard.withheld.remove(&page);
        }
        self.input(Input::Released { page: run.first, run: run.pages, mapper: MapperId::VM, left });
    }
}
