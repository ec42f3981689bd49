//! One thread's turn with a shard: inputs go into its engine, and the effects are performed here, in order and under the
//! lock. What may wait or calls others is gathered in [`After`] and done by the same thread once the lock is free.

use std::collections::VecDeque;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::{Nanos, NodeId};
use smallvec::{SmallVec, smallvec};

use super::access::{Access, MapRead, Waiting};
use super::fault::PageFault;
use super::file::{File, Frames};
use super::fill::{self, Filled};
use super::layout::{generation_of, inode_of};
use super::limits::{SPARE_FRAMES_MAX, SPARE_FRAMES_STEP, STRANGERS_MAX};
use super::link::Letter;
use super::pages::Pages;
use super::programs::{Leaving, ProgramFault};
use super::revoker::join;
use super::shard::{Shard, Stranger};
use crate::coherence::limits::RUN_PAGES_MAX;
use crate::coherence::{
    Body, Effect, Effects, Engine, Fault, Input, MapperId, MemberNo, Message, Mode, PageError, PageId, Token,
};

/// What is left to do when the shard is free again.
#[derive(Default)]
pub(super) struct After {
    pub(super) finished: Vec<Arc<Access>>,
    /// Pages of accesses that have to be asked for anew: their segment was cut off, or their frame was taken.
    pub(super) again: Vec<(Arc<Access>, u32)>,
    pub(super) read_again: Vec<MapRead>,
    pub(super) program_again: Vec<ProgramFault>,
    /// Pages that the kernel has to let go of; each is in its shard's `dropping`.
    pub(super) drops: SmallVec<[PageId; 2]>,
    /// The file of the last of them, as far as it is at hand.
    pub(super) file: Option<Arc<File>>,
    /// Pages that programs have to let go of.
    pub(super) program_drops: Vec<Leaving>,
    pub(super) distrusted: Vec<NodeId>,
    pub(super) timers: Vec<(Nanos, usize, PageId)>,
    /// The kernel has to let go of pages while it waits for others: perhaps for what they do when they have heard from this node.
    pub(super) hurry: bool,
    pub(super) rejoin: bool,
}

impl After {
    pub(super) fn is_empty(&self) -> bool {
        self.finished.is_empty()
            && self.again.is_empty()
            && self.read_again.is_empty()
            && self.program_again.is_empty()
            && self.drops.is_empty()
            && self.program_drops.is_empty()
            && self.distrusted.is_empty()
            && self.timers.is_empty()
            && !self.hurry
            && !self.rejoin
    }
}

pub(super) struct Turn<'a> {
    pub(super) pages: &'a Pages,
    pub(super) number: usize,
    pub(super) shard: &'a mut Shard,
    /// When the time was asked for first.
    pub(super) began: Option<Nanos>,
    pub(super) after: &'a mut After,
    /// The message being handled and the bytes that came with it.
    pub(super) carried: Option<(PageId, &'a [u8])>,
    /// Inputs that effects lead to: they go in when all effects before are performed.
    pub(super) next: VecDeque<Input>,
    /// Pages whose frames are not needed any more, looked at again at the end of the turn.
    pub(super) freed: SmallVec<[PageId; 2]>,
    pub(super) file: Option<Arc<File>>,
    pub(super) filled: Filled,
    /// A page that came with the message, for the one mapper that waits for it. It has no frame yet.
    pub(super) arrived: Option<(PageId, &'a [u8])>,
    /// Programs that are given several pages, when all effects are performed.
    pub(super) runs: Vec<(PageId, ProgramFault)>,
}

impl Turn<'_> {
    pub(super) fn engine(&self) -> Option<&Engine> {
        self.shard.engine.as_ref()
    }

    /// The time, the same throughout the turn.
    pub(super) fn now(&mut self) -> Nanos {
        *self.began.get_or_insert_with(|| self.pages.now())
    }

    /// Feeds the engine and performs what it says, and what follows from that.
    pub(super) fn input(&mut self, input: Input) {
        let now = self.now();
        let mut effects = Effects::default();
        let mut next = input;
        loop {
            let Some(engine) = &mut self.shard.engine else { return };
            let lends = fill::lends(&next);
            engine.step(now, next, &mut effects);
            self.empty_pocket(effects.as_slice());
            self.fill_ahead(effects.as_slice(), lends);
            self.perform_all(&mut effects);
            self.filled = Filled::default();
            self.give_runs();
            self.put_arrived();
            let Some(follows) = self.next.pop_front() else { return };
            next = follows;
        }
    }

    /// In order, but whoever waits here comes before others that only get word: a message without pages may go a little later,
    /// for as long as it overtakes no other and nothing but frames and waiting requests is touched meanwhile.
    fn perform_all(&mut self, effects: &mut Effects) {
        if let Some(only) = effects.take_only() {
            return self.perform(only);
        }
        let mut word = SmallVec::<[(MemberNo, Message); 2]>::new();
        for effect in effects.drain() {
            match effect {
                Effect::Send { to, message } if !message.body.carries_pages() => word.push((to, message)),
                Effect::Fill { .. } | Effect::Zero { .. } | Effect::Install { .. } => self.perform(effect),
                _ => {
                    word.drain(..).for_each(|(to, message)| self.send(to, message));
                    self.perform(effect);
                }
            }
        }
        word.into_iter().for_each(|(to, message)| self.send(to, message));
    }

    pub(super) fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.send(to, message),
            Effect::Urge { member, page } => self.urge(member, page),
            Effect::Fill { page } => self.fill(page),
            Effect::Zero { page } => self.zero(page),
            Effect::Install { page, mapper, mode, token } => self.install(page, mapper, mode, token),
            Effect::Revoke { page, mapper } => self.revoke(page, mapper, None),
            Effect::Downgrade { page, mapper } => self.revoke(page, mapper, Some(Mode::Read)),
            Effect::Free { page } => self.free(page),
            Effect::Failed { page, token, error } => self.fail(page, token, error),
            Effect::SetTimer { page, at } => self.after.timers.push((at, self.number, page)),
            Effect::Distrust { peer, page, why } => self.distrust(peer, page, &why.to_string()),
            Effect::Rejoin => self.after.rejoin = true,
        }
    }

    fn free(&mut self, page: PageId) {
        // A deleted one is not made again for this.
        if let Some(file) = self.known_file(page) {
            file.ahead.lock().lost(page.index);
            if file.memory().is_resident(page.index.into()) {
                self.freed.push(page);
            }
        }
    }

    pub(super) fn file(&mut self, page: PageId) -> Option<Arc<File>> {
        self.file_at_hand(page).cloned()
    }

    /// The page's file, made if need be, with its frames at hand.
    pub(super) fn file_at_hand(&mut self, page: PageId) -> Option<&Arc<File>> {
        let inode = inode_of(page);
        let is_at_hand = |file: &&Arc<File>| file.inode() == inode && file.memory().file().is_some();
        if self.file.as_ref().filter(is_at_hand).is_none() {
            self.file = self.pages.files.get_or_make(inode).ok();
        }
        self.file.as_ref()
    }

    /// The page's file, if this node has to do with it already.
    fn known_file(&mut self, page: PageId) -> Option<&Arc<File>> {
        let inode = inode_of(page);
        if self.file.as_ref().is_none_or(|file| file.inode() != inode) {
            self.file = self.pages.files.get(inode);
        }
        self.file.as_ref()
    }

    /// Takes out of a message what concerns segments that are gone. True if that is all that it is about.
    fn is_all_gone(&mut self, message: &mut Message) -> bool {
        match &mut message.body {
            Body::Report(report) | Body::Farewell(report) => {
                report.extents.retain(|known| !self.is_gone(known.extent.first()));
                report.pages.retain(|held| !self.is_gone(held.page));
                false
            }
            Body::Heard => false,
            _ => self.is_gone(message.page),
        }
    }

    /// Whether nobody will ask for this page again: its file was deleted, or the whole segment cut off.
    fn is_gone(&mut self, page: PageId) -> bool {
        match self.known_file(page) {
            Some(file) => file.has_dropped(generation_of(page)),
            None => self.pages.files.is_gone(inode_of(page)),
        }
    }

    fn send(&mut self, to: MemberNo, mut message: Message) {
        let carries = message.body.carries_pages();
        // As in `grant_ahead`.
        let _kept = carries.then(|| self.pages.memory().hold());
        let body = if carries { self.gather(&message) } else { Frames::new() };
        if matches!(message.body, Body::Report(_) | Body::Farewell(_) | Body::Heard) {
            // These are about the whole shard; this tells the receiver which.
            message.page.index = self.number as u32;
        }
        let way = self.way(to, &message);
        let Some(link) = self.shard.roster.link(to) else {
            tracing::debug!(?to, "a message for somebody who is no member any more");
            return;
        };
        self.pages.peers.send(link, message.epoch.0, Letter { message: &message, body: &body, way });
    }

    fn gather(&mut self, message: &Message) -> Frames {
        self.pages.metrics.pages_sent.add(u64::from(message.run));
        self.file_at_hand(message.page);
        let (zeros, pocket) = (&self.pages.zeros, &self.shard.pocket);
        let frames = self.file.as_ref().and_then(|file| {
            if pocket.is_empty() {
                return file.gather(message.page, message.run, zeros);
            }
            let pages = (0..u32::from(message.run)).map_while(|n| message.page.ahead(n));
            let frame = |page: PageId| match pocket.get(page).filter(|_| file.is_current(page)) {
                Some(bytes) => Some(smallvec![bytes.clone()]),
                None => file.gather(page, 1, zeros),
            };
            pages
                .map(frame)
                .collect::<Option<Vec<Frames>>>()
                .map(|frames| frames.into_iter().flatten().collect())
        });
        frames.unwrap_or_else(|| {
            tracing::error!(page = ?message.page, "a page to be sent has no frame");
            smallvec![zeros.clone(); usize::from(message.run)]
        })
    }

    pub(super) fn put(&mut self, page: PageId, bytes: &[u8]) {
        let Some(file) = self.file(page) else { return };
        if let Err(error) = file.memory().populate_obliged(u64::from(page.index)) {
            tracing::error!(%error, ?page, "a page came for which no memory was kept; it is taken in all the same");
            file.stay_in_file(page);
        }
        file.touch(page, |frame| frame.write_from(bytes));
    }

    fn install(&mut self, page: PageId, mapper: MapperId, mode: Mode, token: Option<Token>) {
        let Some(token) = token else { return };
        if mapper == MapperId::FILE && mode == Mode::Read {
            let writable = match self.shard.waiting.get(token) {
                Some(Waiting::Map(read)) => read.file.has_writers(),
                _ => false,
            };
            if writable {
                // It was opened for writing after this was asked for.
                self.next.push_back(Input::Released { page, run: 1, mapper, left: None });
                self.next.push_back(Input::Fault(Fault {
                    page,
                    mapper,
                    mode: Mode::Write,
                    fresh: false,
                    run: 1,
                    token,
                }));
                return;
            }
        }
        match self.shard.waiting.take(token) {
            Some(Waiting::Map(read)) => self.answer(page, read),
            Some(Waiting::Program(fault)) => self.give_program(page, fault),
            Some(Waiting::Access(access)) => self.access(page, &access),
            Some(Waiting::Nobody) | None => {}
        }
    }

    /// Gives the kernel a page that the engine lets it have.
    pub(super) fn answer(&mut self, page: PageId, read: MapRead) {
        if let Some((_, bytes)) = self.arrived.filter(|(arrived, _)| *arrived == page) {
            self.answer_with(page, read, bytes);
            // The program goes on meanwhile.
            return self.put_arrived();
        }
        let mut bytes = [0; PAGE_BYTES];
        match read.file.touch(page, |frame| frame.read_to(&mut bytes)) {
            Some(()) => self.answer_with(page, read, &bytes),
            None => self.answer_later(page, read),
        }
    }

    fn answer_with(&mut self, page: PageId, read: MapRead, bytes: &[u8]) {
        if !read.file.is_current(page) {
            return self.answer_later(page, read);
        }
        if let Some(asked_again) = self.shard.dropping.get_mut(&page) {
            *asked_again = true;
        }
        // What it had of the page before is gone; what it writes back from now on is what processes have stored since.
        read.file.take_cut_in_kernel(page.index);
        let took = self.now().since(read.began);
        self.pages.metrics.fault_ended(took, read.local);
        (read.done)(Ok(bytes));
    }

    /// The page was cut off meanwhile.
    fn answer_later(&mut self, page: PageId, read: MapRead) {
        self.next.push_back(Input::Released { page, run: 1, mapper: MapperId::FILE, left: None });
        self.after.read_again.push(read);
    }

    /// Does the part of an access that concerns this page. The engine lets it.
    pub(super) fn access(&mut self, page: PageId, access: &Arc<Access>) {
        let done = match self.as_it_came(page).filter(|_| access.mode == Mode::Read) {
            Some(bytes) => access.file.touch(page, |_| access.read_from(page.index, bytes)),
            None => access.file.touch(page, |frame| access.copy(page.index, frame)),
        };
        match done {
            Some(()) if access.is_last_part() => self.after.finished.push(Arc::clone(access)),
            Some(()) => {}
            None => self.after.again.push((Arc::clone(access), page.index)),
        }
    }

    /// The kernel can't be left with reading: it gives the page up.
    fn revoke(&mut self, page: PageId, mapper: MapperId, left: Option<Mode>) {
        let stale = self.file_at_hand(page).is_some_and(|file| !file.is_current(page));
        if mapper == MapperId::FILE && !stale {
            // If it is being dropped already, for another reason, whoever does that answers.
            if let std::collections::hash_map::Entry::Vacant(entry) = self.shard.dropping.entry(page) {
                entry.insert(false);
                self.after.drops.push(page);
                self.after.hurry |= !self.shard.waiting.is_empty();
            }
        } else if mapper == MapperId::VM && !stale {
            self.revoke_from_programs(page, left);
        } else {
            // Nobody looks at a page any more that was cut off, so the kernel need not hurry with it.
            self.give_back(page, mapper, None);
        }
    }

    /// The engine has the page back, without anybody having been asked. Pages in a row come back as one, so that they can also leave as one.
    pub(super) fn give_back(&mut self, page: PageId, mapper: MapperId, left: Option<Mode>) {
        if let Some(Input::Released { page: first, run, mapper: last, left: kept }) = self.next.back_mut()
            && (*last, *kept) == (mapper, left)
            && *run < RUN_PAGES_MAX
            && first.ahead(u32::from(*run)) == Some(page)
        {
            *run += 1;
        } else {
            self.next.push_back(Input::Released { page, run: 1, mapper, left });
        }
    }

    fn fail(&mut self, page: PageId, token: Token, error: PageError) {
        if let Some(waiting) = self.shard.waiting.take(token) {
            self.fail_waiting(waiting, error.into());
        }
        self.freed.push(page);
    }

    pub(super) fn fail_waiting(&mut self, waiting: Waiting, fault: PageFault) {
        match waiting {
            Waiting::Map(read) => (read.done)(Err(fault)),
            Waiting::Program(program) => (program.done)(Err(fault)),
            Waiting::Access(access) => {
                access.fail(fault);
                if access.is_last_part() {
                    self.after.finished.push(access);
                }
            }
            Waiting::Nobody => {}
        }
    }

    fn distrust(&mut self, peer: MemberNo, page: PageId, why: &str) {
        let Some(link) = self.shard.roster.link(peer) else { return };
        self.pages.metrics.distrusted.increment();
        tracing::warn!(node = %link.node, ?page, why, "a member broke the coherence protocol; closing its connection");
        self.after.distrusted.push(link.node);
    }

    /// What another node says. Of nodes that are no members yet it is kept until they are.
    pub(super) fn message(&mut self, node: NodeId, mut message: Message, body: &[u8]) {
        if self.shard.ended {
            return;
        }
        let member = self.shard.roster.member(node).filter(|_| self.shard.engine.is_some());
        let Some((from, link)) = member else { return self.keep(node, message, body) };
        let Some(link) = link else { return };
        if self.pages.peers.is_cut_off(link, message.epoch.0) {
            return;
        }
        if self.is_all_gone(&mut message) {
            return;
        }
        let brings = matches!(message.body, Body::Put | Body::Take);
        if brings && !self.has_room_for(from, &message) {
            return;
        }
        let (first, run) = (message.page, u32::from(message.run));
        self.input(Input::Message { from, message });
        if brings {
            self.freed.extend((0..run).filter_map(|n| first.ahead(n)));
        }
    }

    fn keep(&mut self, node: NodeId, message: Message, body: &[u8]) {
        // A member of that epoch would have been in one of the views that this shard has seen: it has left.
        if self.engine().is_some_and(|engine| message.epoch < engine.epoch()) {
            return;
        }
        // Pages are only given to who asked for them.
        if self.shard.strangers.len() >= STRANGERS_MAX || !body.is_empty() {
            tracing::warn!(%node, "a node that is no member says too much; closing its connection");
            self.after.distrusted.push(node);
            return;
        }
        self.shard.strangers.push_back(Stranger { node, message });
    }

    /// Whether this node can take in the pages of a hint, as their home or because their holder leaves. If not, the hint is ignored:
    /// it will be given again. What is kept for readers isn't taken: such a page would stay.
    fn has_room_for(&mut self, from: MemberNo, hint: &Message) -> bool {
        let Some(file) = self.file(hint.page) else { return false };
        let crowded = self.pages.is_crowded();
        (0..u32::from(hint.run)).filter_map(|n| hint.page.ahead(n)).all(|page| {
            let at = u64::from(page.index);
            if hint.body == Body::Put && self.engine().is_some_and(|engine| engine.can_drop(page, from)) {
                return true;
            }
            if crowded {
                let stays = self.engine().is_some_and(|engine| file.stays_anyway(engine, page));
                if !stays {
                    self.pages.evicting.expect_guests();
                }
                return stays;
            }
            let room = if hint.body == Body::Put {
                file.memory().populate_obliged(at)
            } else {
                file.memory().try_populate(at)
            };
            room.is_ok()
        })
    }

    /// Frames that no page needs any more are kept for a moment: a page that is fought for comes back at once.
    pub(super) fn end(&mut self) {
        if self.freed.is_empty() {
            return;
        }
        for page in std::mem::take(&mut self.freed) {
            self.shard.spare.push(page);
        }
        let spare = self.shard.spare.len();
        if spare > 2 * SPARE_FRAMES_MAX {
            // Who should do it is busy, perhaps because it needs these frames.
            self.release_spare(spare - SPARE_FRAMES_STEP);
        } else if spare > SPARE_FRAMES_MAX + SPARE_FRAMES_STEP {
            self.pages.evicting.trim();
        }
    }

    /// Gives back frames without a page, the oldest first, until no more than `keep` are left. Returns how many it looked at.
    pub(super) fn release_spare(&mut self, keep: usize) -> usize {
        let more = self.shard.spare.len().saturating_sub(keep);
        let oldest: Vec<PageId> = (0..more).map_while(|_| self.shard.spare.pop()).collect();
        let is_unused = |page: &PageId| self.engine().is_none_or(|engine| engine.page(*page).is_none());
        for run in join(oldest.into_iter().filter(is_unused).collect::<Vec<_>>()) {
            if let Some(file) = self.pages.files.get(inode_of(run.first)) {
                file.release(run.first, run.pages.into());
            }
        }
        more
    }
}
