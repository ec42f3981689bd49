//! A simulated host: the production engine with minimal models of memory, the page cache and processes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use scifs::coherence::{
    Body, Config, Data, Diff, Effect, Effects, Engine, Fault, Grant, HandoverState, Input, MapperId,
    MemberNo, Message, Mode, PageId, ReadAhead, Retained, Token, View, Wanted,
};
use scifs::replication::Stage;
use scios::Nanos;

use super::contents::{Contents, Value};
use super::jobs::{FETCH, Replication};
use super::oracle::{Oracle, Release};
use super::runs::handle_checked;
use super::twins::{LazyPages, LazyState, Waiter};
use super::violation::Violation;

/// A memory operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Op {
    /// Reads the page's counter, which acquires.
    Read(PageId),
    /// The last `Read` of a loop that waits for the counter to reach this value.
    Await(PageId, Value),
    /// Increments the page's counter atomically, which acquires and releases. A lazy page is pinned first,
    /// except that a `DIRECT` write needs no pin and then does not release.
    Write(PageId),
    /// A write of the whole page, which does not need the old contents.
    Overwrite(PageId),
    /// An overwrite that is cancelled as soon as it faults. It must then find the old contents.
    CancelledOverwrite(PageId),
    /// Loads the byte at this position.
    Load(PageId, u8),
    /// Stores to the byte at a position the value that follows it.
    Store(PageId, u8, u8),
    /// Requests this page and the next, and does not wait for them.
    ReadAhead { page: PageId, mode: Mode, wanted: Wanted },
    /// An explicit release. The lock that it belongs to is not modelled, because acquiring needs no action.
    Release,
}

/// An application thread. It runs one operation at a time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Thread {
    pub mapper: MapperId,
    pub done: u32,
    pub current_op: Option<Op>,
    /// The operation starts once this page is pinned.
    awaited_pin: Option<PageId>,
}

/// The result of an operation on a counter, or of any access to a lost page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    Read(Value),
    Wrote(Value),
    Lost,
}

/// A completed operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub thread: usize,
    pub observed: Option<(PageId, Observed)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Packet {
    pub message: Message,
    pub data: Vec<Contents>,
}

/// The externally visible output of one step.
#[derive(Debug, Default)]
pub struct Output {
    pub sent: Vec<(MemberNo, Packet)>,
    pub events: Vec<Event>,
    /// The diffs that were applied to frames, each with the number of packets that had been sent before.
    pub patches: Vec<(usize, PageId, Diff)>,
    pub timers: Vec<(PageId, Nanos)>,
    /// Asynchronous revocations that the caller must complete with `release`.
    pub revocations: Vec<(PageId, MapperId)>,
}

/// The surroundings of a host during one step.
#[derive(Debug)]
pub struct Context<'a> {
    pub now: Nanos,
    pub oracle: &'a mut Oracle,
    pub replication: &'a mut Replication,
    pub out: Output,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    pub engine: Engine,
    pub threads: Vec<Thread>,
    pub(super) frames: BTreeMap<PageId, Contents>,
    /// The pages in `frames` that are on the disk, so that no effect may use them.
    spilled: BTreeSet<PageId>,
    /// The page cache's private copies.
    pub(super) cache: BTreeMap<PageId, Contents>,
    /// Current mappings, which allow access without a fault.
    pub maps: BTreeMap<(PageId, MapperId), Mode>,
    /// Mappings being revoked, and the access that each will retain.
    pub revoking: BTreeMap<(PageId, MapperId), Option<Mode>>,
    pub timers: BTreeSet<PageId>,
    pub(super) lazy: LazyState,
    /// Revocations and the steps of a release happen immediately instead of in a separate step.
    sync_revoke: bool,
    /// During a graceful leave: the successor, and the pages already offered, evicted or found busy.
    handover: Option<(MemberNo, BTreeMap<PageId, HandoverState>)>,
}

/// The memory of an expelled node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Expelled {
    retained: Retained,
    frames: BTreeMap<PageId, Contents>,
    spilled: BTreeSet<PageId>,
}

impl<'a> Context<'a> {
    pub fn new(now: Nanos, oracle: &'a mut Oracle, replication: &'a mut Replication) -> Self {
        Self { now, oracle, replication, out: Output::default() }
    }
}

impl Host {
    /// Creates a host with one thread for each mapper, and the effects to `start` it with.
    pub fn new(
        me: MemberNo,
        config: &Arc<Config>,
        view: View,
        mappers: &[MapperId],
        lazy: LazyPages,
        sync_revoke: bool,
    ) -> (Self, Effects) {
        let (engine, hello) = Engine::new(me, Arc::clone(config), view);
        let thread = |&mapper: &MapperId| Thread { mapper, done: 0, current_op: None, awaited_pin: None };
        let host = Self {
            engine,
            threads: mappers.iter().map(thread).collect(),
            frames: BTreeMap::new(),
            spilled: BTreeSet::new(),
            cache: BTreeMap::new(),
            maps: BTreeMap::new(),
            revoking: BTreeMap::new(),
            timers: BTreeSet::new(),
            lazy: LazyState::new(lazy, Arc::clone(&config.unflushed)),
            sync_revoke,
            handover: None,
        };
        (host, hello)
    }

    /// Greets the peers, and starts returning the memory of an earlier membership.
    pub fn start(
        &mut self,
        cx: &mut Context<'_>,
        hello: Effects,
        memory: Option<Expelled>,
    ) -> Result<(), Violation> {
        self.perform(cx, hello, None, &[])?;
        let Some(memory) = memory else { return Ok(()) };
        self.engine.adopt(memory.retained);
        self.frames = memory.frames;
        self.spilled = memory.spilled;
        self.feed(cx, Input::Return, &[])
    }

    /// Starts an operation. A fault fetches up to `run` pages.
    pub fn begin(&mut self, cx: &mut Context<'_>, thread: usize, op: Op, run: u16) -> Result<(), Violation> {
        self.threads[thread].current_op = Some(op);
        match op {
            Op::Release => {
                cx.oracle.begin_release(self.engine.me(), Release::Explicit(thread));
                self.lazy.begin_release(Waiter::Thread(thread));
            }
            Op::ReadAhead { page, mode, wanted } => {
                let consistency = self.lazy.consistency(page, mode);
                let run = self.run_of_one_model(page, mode, run.max(2));
                self.handle(cx, Input::ReadAhead(ReadAhead { page, run, mode, consistency, wanted }), &[])?;
                self.finish(cx, thread, None);
            }
            Op::Write(page) | Op::Overwrite(page)
                if self.lazy.settings.pages.contains(&page)
                    && self.threads[thread].mapper != MapperId::DIRECT =>
            {
                self.lazy.pins.entry(page).or_insert(false);
                self.threads[thread].awaited_pin = Some(page);
            }
            _ => self.access_or_fault(cx, thread, run)?,
        }
        self.settle(cx)
    }

    /// Performs a plain load or store if the thread's mapping allows it, and otherwise faults.
    fn access_or_fault(&mut self, cx: &mut Context<'_>, thread: usize, run: u16) -> Result<(), Violation> {
        let Thread { mapper, current_op, .. } = self.threads[thread];
        let Some((page, mode, overwrite)) = current_op.and_then(Op::parts) else { return Ok(()) };
        if self.maps.get(&(page, mapper)).is_some_and(|held| *held >= mode) {
            return self.access(cx, thread, page);
        }
        let token = Token(thread as u64);
        let consistency = self.lazy.consistency(page, mode);
        let run = self.run_of_one_model(page, mode, run);
        self.handle(
            cx,
            Input::Fault(Fault { page, mapper, mode, overwrite, run, token, consistency, keep: false }),
            &[],
        )?;
        match self.threads[thread].current_op {
            Some(Op::CancelledOverwrite(_)) => self.handle(cx, Input::Cancel { page, token }, &[]),
            _ => Ok(()),
        }
    }

    /// Counts the leading pages of a run that have the same consistency model.
    fn run_of_one_model(&self, first: PageId, mode: Mode, pages: u16) -> u16 {
        let consistency = self.lazy.consistency(first, mode);
        let run = (0..pages.into()).map_while(|n| first.offset_in_extent(n));
        run.take_while(|page| self.lazy.consistency(*page, mode) == consistency).count() as u16
    }

    /// Feeds one input to the engine and performs the effects.
    pub fn feed(&mut self, cx: &mut Context<'_>, input: Input, data: &[Contents]) -> Result<(), Violation> {
        self.handle(cx, input, data)?;
        self.settle(cx)
    }

    /// Continues the work that was waiting for the engine.
    pub(super) fn settle(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        loop {
            self.drive_leave(cx)?;
            self.advance_pins(cx)?;
            self.advance_protection(cx)?;
            let is_pinned = |page: PageId| self.lazy.pins[&page];
            if let Some(thread) = self.threads.iter().position(|t| t.awaited_pin.is_some_and(is_pinned)) {
                self.threads[thread].awaited_pin = None;
                match self.is_leaving() {
                    true => self.finish(cx, thread, None),
                    false => self.access_or_fault(cx, thread, 1)?,
                }
            } else if self.sync_revoke
                && let Some(release) = self.ready_release()
            {
                self.advance_release(cx, release)?;
            } else {
                return Ok(());
            }
        }
    }

    /// Performs the next step of a release, if one is ready.
    pub fn continue_release(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        self.ready_release().map_or(Ok(()), |release| self.advance_release(cx, release))?;
        self.settle(cx)
    }

    /// Tries to evict a page. A lazy page is unmapped first, so that its diff races with the eviction.
    pub fn evict(&mut self, cx: &mut Context<'_>, page: PageId) -> Result<(), Violation> {
        if self.lazy.is_lazy(page) {
            self.unmap(cx, |mapped| mapped == page)?;
        }
        self.feed(cx, Input::Evict { page, run: 1 }, &[])
    }

    /// Unmaps all pages, and moves the idle ones to the disk.
    pub fn spill(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        self.unmap(cx, |_| true)?;
        let mapper = MapperId::DISK;
        let mode = Mode::Read;
        let token = Token(0);
        let unmapped = self.engine.pages().filter(|view| view.mappers.is_empty()).map(|view| view.page);
        for page in unmapped.filter(|page| self.engine.is_accessible(*page, mapper, mode)).collect::<Vec<_>>()
        {
            let consistency = self.lazy.consistency(page, mode);
            let fault =
                Fault { page, mapper, mode, overwrite: false, run: 1, token, consistency, keep: false };
            // The only effect is the `Install`.
            self.engine.handle(cx.now, Input::Fault(fault));
            self.spilled.insert(page);
        }
        self.settle(cx)
    }

    pub fn spilled_pages(&self) -> usize {
        self.spilled.len()
    }

    /// Fails if an effect needs a page that is on the disk, and discards the spilled pages that it replaces.
    fn check_spilled(&mut self, effect: &Effect) -> Result<(), Violation> {
        let is_retained = |page| self.engine.page(page).is_some_and(|view| view.is_retained);
        let (first, pages) = match *effect {
            Effect::Send { ref message, .. } if message.body.carries_pages() => (message.page, message.run),
            Effect::Install { page, .. } => (page, 1),
            // The pager poisons a retained copy instead.
            Effect::Patch { page, .. } if !is_retained(page) => (page, 1),
            Effect::Fill { page } | Effect::Zero { page } | Effect::Free { page } => {
                self.spilled.remove(&page);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let mut pages = (0..pages.into()).filter_map(|n| first.offset_in_extent(n));
        pages
            .find(|page| self.spilled.contains(page))
            .map_or(Ok(()), |page| Err(Violation::MissingData(page)))
    }

    /// Removes the mappings of the selected pages, unless they are being revoked.
    fn unmap(&mut self, cx: &mut Context<'_>, selects: impl Fn(PageId) -> bool) -> Result<(), Violation> {
        let mapped = self.maps.keys().filter(|map| selects(map.0) && !self.revoking.contains_key(map));
        for (page, mapper) in mapped.copied().collect::<Vec<_>>() {
            self.revoking.insert((page, mapper), None);
            self.finish_revoke(cx, page, mapper)?;
        }
        Ok(())
    }

    /// Starts a graceful leave that offers this node's sole copies to `successor`.
    pub fn leave(&mut self, cx: &mut Context<'_>, successor: MemberNo) -> Result<(), Violation> {
        self.handover = Some((successor, BTreeMap::new()));
        cx.replication.advance(self.engine.me(), Stage::Closed);
        self.feed(cx, Input::Leave, &[])
    }

    /// Suspends a graceful leave.
    pub fn cancel_leave(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        self.handover = None;
        self.feed(cx, Input::CancelLeave, &[])
    }

    /// Ends the membership as the pager does, and returns the memory that the node keeps.
    pub fn expel(
        mut self,
        oracle: &mut Oracle,
        replication: &mut Replication,
    ) -> Result<Expelled, Violation> {
        self.engine.freeze();
        self.lazy = LazyState::default();
        self.revoking.clear();
        self.unmap(&mut Context::new(Nanos::ZERO, oracle, replication), |_| true)?;
        Ok(Expelled { retained: self.engine.into_retained(), frames: self.frames, spilled: self.spilled })
    }

    /// Returns whether a grant has replaced a spilled page with zeros that nothing can read, because the
    /// overwrite for which they are meant still waits for the disk.
    pub fn has_unreadable_zeros(&self, page: PageId) -> bool {
        self.threads.iter().any(|thread| thread.current_op == Some(Op::Overwrite(page)))
            && self.revoking.contains_key(&(page, MapperId::DISK))
            && !self.spilled.contains(&page)
            && self.contents(page) == Some(Contents::default())
            && self.maps.keys().all(|(mapped, _)| *mapped != page)
            && !self.engine.is_accessible(page, MapperId::DIRECT, Mode::Read)
    }

    pub fn is_leaving(&self) -> bool {
        self.handover.is_some()
    }

    /// Advances a graceful leave after each input, as the pager does.
    fn drive_leave(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        if self.handover.is_none() {
            return Ok(());
        }
        self.unmap(cx, |_| true)?;
        let Some((successor, handled)) = &mut self.handover else { return Ok(()) };
        let (successor, all): (_, BTreeMap<_, _>) = (*successor, self.engine.to_hand_over().collect());
        let new: Vec<_> = all.iter().filter(|(page, state)| handled.get(page) != Some(state)).collect();
        let inputs: Vec<_> = new
            .into_iter()
            .filter_map(|(page, state)| match state {
                HandoverState::SoleCopy => {
                    Some(Input::Offer { page: *page, run: 1, to: successor, is_urgent: false })
                }
                HandoverState::RemoteHome => Some(Input::Evict { page: *page, run: 1 }),
                HandoverState::Busy => None,
            })
            .collect();
        *handled = all;
        let done = handled.is_empty();
        for input in inputs {
            self.handle(cx, input, &[])?;
        }
        if done {
            self.handle(cx, Input::Close, &[])?;
            // A home lists the pages that it must recall from clients only once it is closing.
            if self.engine.to_hand_over().next().is_some() {
                return self.drive_leave(cx);
            }
        }
        Ok(())
    }

    pub(super) fn handle(
        &mut self,
        cx: &mut Context<'_>,
        input: Input,
        data: &[Contents],
    ) -> Result<(), Violation> {
        let base = match &input {
            Input::Message { message, .. } => Some(message.page),
            Input::Timer { page } => {
                self.timers.remove(page);
                None
            }
            _ => None,
        };
        self.publish_unflushed();
        cx.replication.publish();
        let effects = handle_checked(&mut self.engine, cx.now, input)?;
        let continues = effects.as_slice().contains(&Effect::ContinueRecovery);
        let left = self.perform(cx, effects, base, data)?;
        if continues {
            self.handle(cx, Input::ContinueRecovery, &[])?;
        }
        for (page, mapper) in left {
            self.finish_revoke(cx, page, mapper)?;
        }
        Ok(())
    }

    /// Completes a revocation: writes changes back to the frame and removes or downgrades the mapping.
    pub fn release(&mut self, cx: &mut Context<'_>, page: PageId, mapper: MapperId) -> Result<(), Violation> {
        self.finish_revoke(cx, page, mapper)?;
        self.settle(cx)
    }

    fn finish_revoke(
        &mut self,
        cx: &mut Context<'_>,
        page: PageId,
        mapper: MapperId,
    ) -> Result<(), Violation> {
        let Some(left) = self.revoking.remove(&(page, mapper)) else { return Ok(()) };
        if mapper.has_private_copy() {
            self.write_back(page);
            self.cache.remove(&page);
        } else if mapper == MapperId::DISK {
            self.spilled.remove(&page);
        }
        let held = self.maps.remove(&(page, mapper));
        let left = if mapper.has_private_copy() || held.is_none() { None } else { left };
        if let Some(left) = left {
            self.maps.insert((page, mapper), left);
        }
        if held == Some(Mode::Write) {
            self.retire_twin(cx, page)?;
        }
        self.handle(cx, Input::Released { page, run: 1, mapper, left }, &[])
    }

    /// Performs effects and returns the mappings to release immediately.
    fn perform(
        &mut self,
        cx: &mut Context<'_>,
        effects: Effects,
        base: Option<PageId>,
        data: &[Contents],
    ) -> Result<Vec<(PageId, MapperId)>, Violation> {
        let mut released = Vec::new();
        for effect in effects {
            self.check_spilled(&effect)?;
            match effect {
                Effect::Send { to, message } => {
                    let data = self.attach(&message)?;
                    cx.out.sent.push((to, Packet { message, data }));
                }
                Effect::Fill { page } => {
                    let at = base.map(|base| page.index.wrapping_sub(base.index) as usize);
                    let value = at.and_then(|at| data.get(at)).ok_or(Violation::MissingData(page))?;
                    self.frames.insert(page, *value);
                }
                Effect::Zero { page } => {
                    self.frames.insert(page, Contents::default());
                }
                Effect::Free { page } => {
                    if self.maps.keys().any(|(mapped, _)| *mapped == page) {
                        return Err(Violation::FreedWhileMapped(page));
                    }
                    self.frames.remove(&page).ok_or(Violation::MissingData(page))?;
                }
                Effect::Install { page, mapper, mode, token } => {
                    if mode == Mode::Write && (token.is_some() || !mapper.is_transient()) {
                        self.on_write(cx, page);
                    }
                    self.install(page, mapper, mode)?;
                    match token {
                        Some(FETCH) => cx.replication.on_fetched(self.engine.me(), page, true),
                        Some(token) => self.access(cx, token.0 as usize, page)?,
                        None => {}
                    }
                }
                Effect::Revoke { page, mapper } => self.start_revoke(cx, page, mapper, None, &mut released),
                Effect::Downgrade { page, mapper } => {
                    self.start_revoke(cx, page, mapper, Some(Mode::Read), &mut released);
                }
                Effect::Patch { page, diff } => {
                    self.patch(page, &diff)?;
                    cx.out.patches.push((cx.out.sent.len(), page, diff));
                }
                Effect::DiffDone { token, lost } => self.on_diff_done(cx, token, lost),
                Effect::Flush { page, epoch } => self.lazy.begin_release(Waiter::Engine(page, epoch)),
                Effect::Failed { page, .. } if cx.oracle.guarantees_availability() => {
                    return Err(Violation::NotRecovered(page));
                }
                Effect::Failed { page, token: FETCH, .. } => {
                    cx.replication.on_fetched(self.engine.me(), page, false);
                }
                Effect::Failed { page, token, .. } => {
                    self.finish(cx, token.0 as usize, Some((page, Observed::Lost)));
                }
                Effect::SetTimer { page, at } => {
                    self.timers.insert(page);
                    cx.out.timers.push((page, at));
                }
                // The model delays acks in the network, so there is nothing to flush.
                Effect::FlushAcks { .. } => {}
                // The scope decides whether diffs are sent early.
                Effect::WidelyShared => {}
                // The model reserves no frames.
                Effect::Declined { .. } => {}
                // See `handle`.
                Effect::ContinueRecovery => {}
                Effect::ProtocolViolation { peer, page, why } => {
                    return Err(Violation::Protocol { peer, page, why });
                }
                Effect::Rejoin => return Err(Violation::Rejoin),
            }
        }
        Ok(released)
    }

    fn attach(&self, message: &Message) -> Result<Vec<Contents>, Violation> {
        if !matches!(message.body, Body::Grant(Grant { data: Data::Carried, .. })) {
            return Ok(Vec::new());
        }
        let pages = (0..u32::from(message.run)).filter_map(|n| message.page.offset_in_extent(n));
        pages.map(|page| self.frames.get(&page).copied().ok_or(Violation::MissingData(page))).collect()
    }

    /// Checks that the fabric could have read the strict pages of a grant from this host as late as now. They
    /// may differ only by the `patches` since, which come from nodes that treat them as lazy.
    pub(super) fn check_stable(&self, sent: &Packet, patches: &[(PageId, Diff)]) -> Result<(), Violation> {
        let pages = (0..).map_while(|n| sent.message.page.offset_in_extent(n));
        for (page, mut expected) in pages.zip(sent.data.iter().copied()) {
            for (_, diff) in patches.iter().filter(|(patched, _)| *patched == page) {
                expected.patch(diff);
            }
            let is_strict = !self.lazy.settings.pages.contains(&page);
            if is_strict && self.frames.get(&page).is_some_and(|frame| *frame != expected) {
                return Err(Violation::UnstableFrame(page));
            }
        }
        Ok(())
    }

    fn install(&mut self, page: PageId, mapper: MapperId, mode: Mode) -> Result<(), Violation> {
        let value = *self.frames.get(&page).ok_or(Violation::MissingData(page))?;
        if mapper.is_transient() {
            return Ok(());
        }
        let held = self.maps.entry((page, mapper)).or_insert(mode);
        *held = (*held).max(mode);
        if mapper.has_private_copy() {
            self.cache.entry(page).or_insert(value);
        } else if mode == Mode::Write {
            self.create_twin(page);
        }
        Ok(())
    }

    fn start_revoke(
        &mut self,
        cx: &mut Context<'_>,
        page: PageId,
        mapper: MapperId,
        left: Option<Mode>,
        released: &mut Vec<(PageId, MapperId)>,
    ) {
        self.revoking.insert((page, mapper), left);
        if self.sync_revoke {
            released.push((page, mapper));
        } else {
            cx.out.revocations.push((page, mapper));
        }
    }

    /// Performs a thread's load or store and checks it against the oracle.
    fn access(&mut self, cx: &mut Context<'_>, thread: usize, page: PageId) -> Result<(), Violation> {
        let Thread { mapper, current_op: Some(op), .. } = self.threads[thread] else { return Ok(()) };
        let me = self.engine.me();
        let epoch = self.engine.epoch();
        let copies = if mapper.has_private_copy() { &mut self.cache } else { &mut self.frames };
        let copy = copies.get_mut(&page).ok_or(Violation::MissingData(page))?;
        let last = *cx.oracle.last_writes.entry(page).or_default();
        if matches!(op, Op::Read(_) | Op::Await(..) | Op::Write(_)) {
            cx.oracle.acquire(me, page);
        }
        // A partial write preserves the rest of the page, so it needs current contents just like a read.
        if matches!(op, Op::Overwrite(_)) {
            *copy = Contents::default();
            cx.oracle.clear(me, epoch, page);
        } else {
            cx.oracle.read(epoch, page, copy.counter())?;
            cx.oracle.check_bytes(me, page, *copy)?;
        }
        let observed = match op {
            Op::Load(..) | Op::ReadAhead { .. } | Op::Release => None,
            Op::Store(_, at, value) => {
                copy.store(at, value);
                cx.oracle.store(me, epoch, page, at, value);
                None
            }
            Op::Read(_) | Op::Await(..) | Op::CancelledOverwrite(_) => Some(Observed::Read(copy.counter())),
            Op::Write(_) | Op::Overwrite(_) => {
                // The engine may have given up the page in the same step that produced this access.
                let held = self.engine.page(page).filter(|p| p.state.permits(Mode::Write));
                let version = held.map_or(last.version, |p| p.version);
                let reused = version <= last.version && last.writer != Some(me);
                if held.is_some() && reused {
                    return Err(Violation::VersionReused { page, version, last: last.version });
                }
                let value = cx.oracle.write(me, page, version);
                *copy = copy.with_counter(value);
                if !self.lazy.is_lazy(page) {
                    cx.oracle.begin_release(me, Release::Implicit(page));
                }
                Some(Observed::Wrote(value))
            }
        };
        self.finish(cx, thread, observed.map(|observed| (page, observed)));
        Ok(())
    }

    pub(super) fn finish(
        &mut self,
        cx: &mut Context<'_>,
        thread: usize,
        observed: Option<(PageId, Observed)>,
    ) {
        self.threads[thread].current_op = None;
        self.threads[thread].done += 1;
        cx.out.events.push(Event { thread, observed });
    }

    /// Returns the newest contents of a page on this node, if its mappers may read them.
    pub fn contents(&self, page: PageId) -> Option<Contents> {
        self.engine.page(page).filter(|held| held.state.permits(Mode::Read))?;
        self.cache.get(&page).or(self.frames.get(&page)).copied()
    }

    pub fn has_frame(&self, page: PageId) -> bool {
        self.frames.contains_key(&page)
    }
}

impl Op {
    /// Returns the page and mode of an access, and whether it overwrites the page.
    pub fn parts(self) -> Option<(PageId, Mode, bool)> {
        match self {
            Self::Read(page) | Self::Await(page, _) | Self::Load(page, _) => Some((page, Mode::Read, false)),
            Self::Write(page) | Self::Store(page, ..) => Some((page, Mode::Write, false)),
            Self::Overwrite(page) | Self::CancelledOverwrite(page) => Some((page, Mode::Write, true)),
            Self::ReadAhead { page, mode, .. } => Some((page, mode, false)),
            Self::Release => None,
        }
    }

    pub fn page(self) -> Option<PageId> {
        self.parts().map(|(page, ..)| page)
    }
}
