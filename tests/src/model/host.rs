//! A simulated host: the production engine with minimal models of memory, the page cache and processes.

use std::collections::{BTreeMap, BTreeSet};

use scifs::coherence::{
    Body, Consistency, Data, Effect, Effects, Engine, Fault, Grant, HandoverState, Input, MapperId, MemberNo,
    Message, Mode, PageId, Retained, Token,
};
use scios::Nanos;

use super::violation::Violation;

/// The contents of a page, modelled as the number of writes to it so far.
pub type Value = u32;

/// A memory operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Op {
    Read(PageId),
    Write(PageId),
    /// A write of the whole page, which does not need the old contents.
    Overwrite(PageId),
}

/// An application thread. It runs one operation at a time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Thread {
    pub mapper: MapperId,
    pub done: u32,
    pub current_op: Option<Op>,
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observed {
    Read(Value),
    Wrote(Value),
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub thread: usize,
    pub page: PageId,
    pub observed: Observed,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Packet {
    pub message: Message,
    pub data: Vec<Value>,
}

/// The externally visible output of one step.
#[derive(Debug, Default)]
pub struct Output {
    pub sent: Vec<(MemberNo, Packet)>,
    pub events: Vec<Event>,
    pub timers: Vec<(PageId, Nanos)>,
    /// Asynchronous revocations that the caller must complete with `release`.
    pub revocations: Vec<(PageId, MapperId)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Host {
    pub engine: Engine,
    pub threads: Vec<Thread>,
    frames: BTreeMap<PageId, Value>,
    /// The page cache's private copies.
    cache: BTreeMap<PageId, Value>,
    /// Current mappings, which allow access without a fault.
    pub maps: BTreeMap<(PageId, MapperId), Mode>,
    /// Mappings being revoked, and the access that each will retain.
    pub revoking: BTreeMap<(PageId, MapperId), Option<Mode>>,
    pub timers: BTreeSet<PageId>,
    /// Revocations complete immediately instead of in a separate step.
    sync_revoke: bool,
    /// Disables the checks for stale reads and reused versions.
    pub skip_value_checks: bool,
    /// During a graceful leave: the successor, and the pages already offered, evicted or found busy.
    handover: Option<(MemberNo, BTreeMap<PageId, HandoverState>)>,
}

/// The memory of an expelled node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Expelled {
    retained: Retained,
    frames: BTreeMap<PageId, Value>,
}

/// The last write to each page, cluster-wide. Every access is checked against it.
pub type LastWrites = BTreeMap<PageId, LastWrite>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LastWrite {
    pub value: Value,
    pub writer: Option<MemberNo>,
    pub version: u64,
}

impl Host {
    pub fn new(engine: Engine, mappers: &[MapperId], sync_revoke: bool) -> Self {
        let thread = |mapper: &MapperId| Thread { mapper: *mapper, done: 0, current_op: None };
        Self {
            engine,
            threads: mappers.iter().map(thread).collect(),
            frames: BTreeMap::new(),
            cache: BTreeMap::new(),
            maps: BTreeMap::new(),
            revoking: BTreeMap::new(),
            timers: BTreeSet::new(),
            sync_revoke,
            skip_value_checks: false,
            handover: None,
        }
    }

    /// Starts an operation: a plain load or store if the thread's mapping allows it, otherwise a fault.
    pub fn begin(
        &mut self,
        now: Nanos,
        thread: usize,
        op: Op,
        run: u16,
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        let (page, mode, overwrite) = op.parts();
        let mapper = self.threads[thread].mapper;
        self.threads[thread].current_op = Some(op);
        if self.maps.get(&(page, mapper)).is_some_and(|held| *held >= mode) {
            return self.access(thread, page, last_writes, out);
        }
        let token = Token(thread as u64);
        self.feed(
            now,
            Input::Fault(Fault {
                page,
                mapper,
                mode,
                overwrite,
                run,
                token,
                consistency: Consistency::Strict,
            }),
            &[],
            last_writes,
            out,
        )
    }

    /// Feeds one input to the engine and performs the effects.
    pub fn feed(
        &mut self,
        now: Nanos,
        input: Input,
        data: &[Value],
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        self.handle(now, input, data, last_writes, out)?;
        self.drive_leave(now, last_writes, out)
    }

    /// Starts a graceful leave that offers this node's sole copies to `successor`.
    pub fn leave(
        &mut self,
        now: Nanos,
        successor: MemberNo,
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        self.handover = Some((successor, BTreeMap::new()));
        self.feed(now, Input::Leave, &[], last_writes, out)
    }

    /// Ends the membership as the pager does, and returns the memory that the node keeps.
    pub fn expel(mut self, last_writes: &mut LastWrites) -> Result<Expelled, Violation> {
        self.engine.freeze();
        for (page, mapper) in self.maps.clone().into_keys() {
            self.revoking.insert((page, mapper), None);
            self.finish_revoke(Nanos::ZERO, page, mapper, last_writes, &mut Output::default())?;
        }
        Ok(Expelled { retained: self.engine.into_retained(), frames: self.frames })
    }

    /// Gives a new host the memory of an expelled one, and starts returning it.
    pub fn adopt(
        &mut self,
        memory: Expelled,
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        self.engine.adopt(memory.retained);
        self.frames = memory.frames;
        self.feed(Nanos::ZERO, Input::Return, &[], last_writes, out)
    }

    pub fn is_leaving(&self) -> bool {
        self.handover.is_some()
    }

    /// Advances a graceful leave after each input, as the pager does.
    fn drive_leave(
        &mut self,
        now: Nanos,
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        if self.handover.is_none() {
            return Ok(());
        }
        let mapped: Vec<_> =
            self.maps.keys().filter(|map| !self.revoking.contains_key(map)).copied().collect();
        for (page, mapper) in mapped {
            self.revoking.insert((page, mapper), None);
            self.finish_revoke(now, page, mapper, last_writes, out)?;
        }
        let Some((successor, handled)) = &mut self.handover else { return Ok(()) };
        let (successor, all): (_, BTreeMap<_, _>) = (*successor, self.engine.to_hand_over(None).collect());
        let new: Vec<_> = all.iter().filter(|(page, state)| handled.get(page) != Some(state)).collect();
        let inputs: Vec<_> = new
            .into_iter()
            .filter_map(|(page, state)| match state {
                HandoverState::SoleCopy => Some(Input::Offer { page: *page, run: 1, to: successor }),
                HandoverState::RemoteHome => Some(Input::Evict { page: *page }),
                HandoverState::Busy => None,
            })
            .collect();
        *handled = all;
        let done = handled.is_empty();
        for input in inputs {
            self.handle(now, input, &[], last_writes, out)?;
        }
        if done {
            self.handle(now, Input::Close, &[], last_writes, out)?;
        }
        Ok(())
    }

    fn handle(
        &mut self,
        now: Nanos,
        input: Input,
        data: &[Value],
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        let base = match &input {
            Input::Message { message, .. } => Some(message.page),
            Input::Timer { page } => {
                self.timers.remove(page);
                None
            }
            _ => None,
        };
        let effects = self.engine.handle(now, input);
        let continues = effects.as_slice().contains(&Effect::ContinueRecovery);
        let left = self.perform(effects, base, data, last_writes, out)?;
        if continues {
            self.handle(now, Input::ContinueRecovery, &[], last_writes, out)?;
        }
        for (page, mapper) in left {
            self.finish_revoke(now, page, mapper, last_writes, out)?;
        }
        Ok(())
    }

    /// Completes a revocation: writes changes back to the frame and removes or downgrades the mapping.
    pub fn release(
        &mut self,
        now: Nanos,
        page: PageId,
        mapper: MapperId,
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        self.finish_revoke(now, page, mapper, last_writes, out)?;
        self.drive_leave(now, last_writes, out)
    }

    fn finish_revoke(
        &mut self,
        now: Nanos,
        page: PageId,
        mapper: MapperId,
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        let Some(left) = self.revoking.remove(&(page, mapper)) else { return Ok(()) };
        let held = self.maps.remove(&(page, mapper));
        if mapper.has_private_copy()
            && let Some(value) = self.cache.remove(&page)
            && held == Some(Mode::Write)
        {
            self.frames.insert(page, value);
        }
        let left = left.filter(|_| !mapper.has_private_copy() && held.is_some());
        if let Some(left) = left {
            self.maps.insert((page, mapper), left);
        }
        self.handle(now, Input::Released { page, run: 1, mapper, left }, &[], last_writes, out)
    }

    /// Performs effects and returns the mappings to release immediately.
    pub fn perform(
        &mut self,
        effects: Effects,
        base: Option<PageId>,
        data: &[Value],
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<Vec<(PageId, MapperId)>, Violation> {
        let mut released = Vec::new();
        for effect in effects {
            match effect {
                Effect::Send { to, message } => {
                    let data = self.attach(&message)?;
                    out.sent.push((to, Packet { message, data }));
                }
                Effect::Fill { page } => {
                    let at = base.map(|base| page.index.wrapping_sub(base.index) as usize);
                    let value = at.and_then(|at| data.get(at)).ok_or(Violation::MissingData(page))?;
                    self.frames.insert(page, *value);
                }
                Effect::Zero { page } => {
                    self.frames.insert(page, 0);
                }
                Effect::Free { page } => {
                    if self.maps.keys().any(|(mapped, _)| *mapped == page) {
                        return Err(Violation::FreedWhileMapped(page));
                    }
                    self.frames.remove(&page).ok_or(Violation::MissingData(page))?;
                }
                Effect::Install { page, mapper, mode, token } => {
                    self.install(page, mapper, mode)?;
                    if let Some(token) = token {
                        self.access(token.0 as usize, page, last_writes, out)?;
                    }
                }
                Effect::Revoke { page, mapper } => self.start_revoke(page, mapper, None, &mut released, out),
                Effect::Downgrade { page, mapper } => {
                    self.start_revoke(page, mapper, Some(Mode::Read), &mut released, out);
                }
                Effect::Failed { page, token, .. } => {
                    let thread = token.0 as usize;
                    self.finish(thread);
                    out.events.push(Event { thread, page, observed: Observed::Lost });
                }
                Effect::SetTimer { page, at } => {
                    self.timers.insert(page);
                    out.timers.push((page, at));
                }
                // The model delays acks in the network, so there is nothing to flush.
                Effect::FlushAcks { .. } => {}
                // See `handle`.
                Effect::ContinueRecovery => {}
                Effect::ProtocolViolation { peer, page, why } => {
                    return Err(Violation::Protocol { peer, page, why });
                }
                Effect::Patch { page, .. } | Effect::Flush { page, .. } => {
                    return Err(Violation::MissingData(page));
                }
                Effect::DiffDone { .. } => {}
                Effect::Rejoin => return Err(Violation::Rejoin),
            }
        }
        Ok(released)
    }

    fn attach(&self, message: &Message) -> Result<Vec<Value>, Violation> {
        if !matches!(message.body, Body::Grant(Grant { data: Data::Carried, .. })) {
            return Ok(Vec::new());
        }
        let pages = (0..u32::from(message.run)).filter_map(|n| message.page.offset_in_extent(n));
        pages.map(|page| self.frames.get(&page).copied().ok_or(Violation::MissingData(page))).collect()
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
        }
        Ok(())
    }

    fn start_revoke(
        &mut self,
        page: PageId,
        mapper: MapperId,
        left: Option<Mode>,
        released: &mut Vec<(PageId, MapperId)>,
        out: &mut Output,
    ) {
        self.revoking.insert((page, mapper), left);
        if self.sync_revoke {
            released.push((page, mapper));
        } else {
            out.revocations.push((page, mapper));
        }
    }

    /// Performs a thread's load or store and checks it against the last write.
    fn access(
        &mut self,
        thread: usize,
        page: PageId,
        last_writes: &mut LastWrites,
        out: &mut Output,
    ) -> Result<(), Violation> {
        let Thread { mapper, current_op: Some(op), .. } = self.threads[thread] else { return Ok(()) };
        let bytes = if mapper.has_private_copy() { &mut self.cache } else { &mut self.frames };
        let value = bytes.get_mut(&page).ok_or(Violation::MissingData(page))?;
        let last = last_writes.entry(page).or_default();
        // A partial write preserves the rest of the page, so it needs current contents just like a read.
        if !self.skip_value_checks && *value != last.value && !matches!(op, Op::Overwrite(_)) {
            return Err(Violation::StaleRead { page, got: *value, last: last.value });
        }
        let observed = match op {
            Op::Read(_) => Observed::Read(*value),
            Op::Write(_) | Op::Overwrite(_) => {
                let me = self.engine.me();
                // The engine may have given up the page in the same step that produced this access.
                let held = self.engine.page(page).filter(|p| p.state.permits(Mode::Write));
                let version = held.map_or(last.version, |p| p.version);
                let reused = version <= last.version && last.writer != Some(me);
                if held.is_some() && reused && !self.skip_value_checks {
                    return Err(Violation::VersionReused { page, version, last: last.version });
                }
                *last = LastWrite { value: last.value + 1, version, writer: Some(me) };
                *value = last.value;
                Observed::Wrote(last.value)
            }
        };
        self.finish(thread);
        out.events.push(Event { thread, page, observed });
        Ok(())
    }

    fn finish(&mut self, thread: usize) {
        self.threads[thread].current_op = None;
        self.threads[thread].done += 1;
    }

    /// Returns the newest contents of a page on this node.
    pub fn value(&self, page: PageId) -> Option<Value> {
        self.cache.get(&page).or(self.frames.get(&page)).copied()
    }

    pub fn has_frame(&self, page: PageId) -> bool {
        self.frames.contains_key(&page)
    }
}

impl Op {
    pub fn parts(self) -> (PageId, Mode, bool) {
        match self {
            Self::Read(page) => (page, Mode::Read, false),
            Self::Write(page) => (page, Mode::Write, false),
            Self::Overwrite(page) => (page, Mode::Write, true),
        }
    }
}
