//! The daemon. It follows `fuse/state/kernel_inodes.rs` and its callers. Only `Goal::Shrunk` may time out.

use std::ops::Range;
use std::rc::Rc;

use scifs::fuse::inodes::{Belief, Call, Goal, Mark, Outcome, Request, Step, Values, Verdict};

use super::{PAGE, PAGES, World};
use crate::procedures::until;

/// The requests of the kernel.
impl World {
    pub(super) fn request_of(&self, thread: u32) -> Request {
        self.last_request.update(|id| id + 1);
        Request { thread, id: self.last_request.get() }
    }

    pub(super) async fn serve_lookup(self: &Rc<Self>, request: Request) -> Values {
        let reply = self.latest();
        self.preempt().await;
        self.belief.borrow_mut().on_request(request);
        self.offer_entry(reply).await
    }

    pub(super) async fn serve_getattr(self: &Rc<Self>, request: Request, is_locked: bool) -> Values {
        if is_locked {
            self.belief.borrow_mut().on_locked();
        } else {
            self.belief.borrow_mut().on_request(request);
        }
        let reply = self.latest();
        self.preempt().await;
        if !self.belief.borrow().is_prepared_for(reply, self.current(), is_locked) {
            self.catch_up().await;
            for goal in Belief::goals_of_getattr(reply.size, is_locked) {
                until(|| self.step(goal) || goal == Goal::Shrunk && self.percent(1)).await;
                self.preempt().await;
            }
        }
        self.preempt().await;
        self.offer(reply).await
    }

    /// Serves a SETATTR or a LINK.
    pub(super) async fn serve_change(
        self: &Rc<Self>,
        request: Request,
        change: impl Future<Output = ()>,
        goal: Goal,
    ) -> Values {
        self.belief.borrow_mut().begin_change();
        change.await;
        self.catch_up().await;
        self.reach(goal).await;
        let reply = self.belief.borrow_mut().force(request, goal, self.current());
        self.trace(format_args!("{request:?} is forced to {reply:?}"));
        self.preempt().await;
        self.belief.borrow_mut().end_change();
        reply
    }

    pub(super) async fn serve_unlink(self: &Rc<Self>, request: Request) {
        self.commit(|values| values.links -= 1);
        self.catch_up().await;
        self.belief.borrow_mut().on_removal(request);
        self.reach(Goal::Linked).await;
    }

    pub(super) async fn serve_open(self: &Rc<Self>, is_writable: bool) {
        self.handles.update(|count| count + 1);
        self.catch_up().await;
        self.belief.borrow_mut().on_open(is_writable);
        let size = self.current().size;
        self.preempt().await;
        self.reach(Goal::Openable).await;
        self.reach(Goal::Mappable(size)).await;
    }

    pub(super) fn serve_release(&self, is_writable: bool) {
        self.handles.update(|count| count - 1);
        self.belief.borrow_mut().on_release(is_writable);
    }

    /// Serves an append that the kernel expects to reach `end`, and returns the new size.
    pub(super) async fn serve_append(self: &Rc<Self>, request: Request, bytes: usize, end: u64) -> u64 {
        self.belief.borrow_mut().on_write();
        let size = self.append(bytes).await;
        self.catch_up().await;
        let current = self.current().size;
        self.preempt().await;
        self.trace(format_args!("{request:?} has written up to {end}"));
        if self.belief.borrow_mut().on_written(request, end, current) {
            self.reach(Goal::Covers(end)).await;
            self.reach(Goal::Mappable(current)).await;
        }
        size
    }

    pub(super) async fn serve_fill(self: &Rc<Self>, index: usize) {
        let offset = index * PAGE;
        if self.belief.borrow_mut().begin_fill(offset as u64) {
            self.reach(Goal::Written).await;
        }
        self.step(Goal::Mappable(u64::MAX));
        self.preempt().await;
        let bytes = self.frames.borrow()[offset..][..PAGE].to_vec();
        self.kernel.borrow_mut().grant(index, bytes.clone());
        while !self.belief.borrow_mut().try_fill(offset as u64, &bytes) {
            self.reach(Goal::Extended).await;
            self.preempt().await;
        }
        self.trace(format_args!("page {index} is filled: {:?}", self.belief.borrow()));
    }

    pub(super) fn serve_writeback(&self, index: usize, bytes: &[u8]) {
        let length = bytes.len().min(self.belief.borrow().trusted_bytes((index * PAGE) as u64) as usize);
        self.trace(format_args!("{length} of {} bytes of page {index} are written back", bytes.len()));
        self.frames.borrow_mut()[index * PAGE..][..length].copy_from_slice(&bytes[..length]);
    }

    async fn offer_entry(self: &Rc<Self>, reply: Values) -> Values {
        self.belief.borrow_mut().on_entry(reply);
        self.offer(reply).await
    }

    async fn offer(self: &Rc<Self>, reply: Values) -> Values {
        let verdict = self.belief.borrow_mut().judge(reply);
        self.trace(format_args!("{verdict:?} {reply:?}"));
        if verdict == Verdict::Cancel {
            self.preempt().await;
            self.kernel.borrow_mut().invalidate_attributes();
            self.step(Goal::Applied);
        }
        reply
    }
}

/// The cluster.
impl World {
    pub(super) fn commit(self: &Rc<Self>, change: impl FnOnce(&mut Values)) {
        let mut values = self.latest();
        change(&mut values);
        self.trace(format_args!("the file becomes {values:?}"));
        self.log.borrow_mut().push(values);
        let (world, index) = (Rc::clone(self), self.last_index());
        self.spawn(async move {
            world.preempt().await;
            world.applied.update(|applied| applied.max(index));
        });
    }

    /// Appends as much as fits, on any node, and returns the new size. The data precedes the size.
    pub(super) async fn append(self: &Rc<Self>, bytes: usize) -> u64 {
        loop {
            until(|| !self.is_resizing.get()).await;
            let start = self.latest().size as usize;
            let range = start..(start + bytes).min(PAGES * PAGE);
            let pages = start / PAGE..range.end.div_ceil(PAGE);
            if pages.clone().any(|page| self.kernel.borrow().is_cached(page)) {
                self.revoke(pages).await;
                continue;
            }
            self.is_resizing.set(true);
            let value = 1 + self.below(255) as u8;
            self.frames.borrow_mut()[range.clone()].fill(value);
            self.preempt().await;
            self.oracle.borrow_mut().bytes.resize(range.end, value);
            self.commit(|values| values.size = range.end as u64);
            self.is_resizing.set(false);
            return range.end as u64;
        }
    }

    /// Waits until this node has completed the event of another node's resize.
    pub(super) async fn acknowledge_resize(self: &Rc<Self>) {
        self.catch_up().await;
        let goal = Goal::Mappable(self.current().size);
        until(|| self.handles.get() == 0 || self.step(goal)).await;
    }

    /// Sends NOTIFY_INVAL_INODE.
    pub(super) async fn revoke(&self, pages: Range<usize>) {
        self.kernel.borrow_mut().references += 1;
        self.kernel.borrow_mut().invalidate_attributes();
        self.invalidate(pages).await;
        self.put();
    }

    fn current(&self) -> Values {
        self.log.borrow()[self.applied.get()]
    }

    async fn catch_up(&self) {
        let index = self.last_index();
        until(|| self.applied.get() >= index).await;
        self.preempt().await;
    }
}

/// Goals and calls.
impl World {
    async fn reach(self: &Rc<Self>, goal: Goal) {
        until(|| self.step(goal)).await;
        self.trace(format_args!("{goal:?} is reached"));
    }

    fn step(self: &Rc<Self>, goal: Goal) -> bool {
        let step = self.belief.borrow_mut().step(goal, self.current(), self.percent(5));
        if let Step::Start(call) = step {
            self.trace(format_args!("{goal:?} starts {call:?}"));
            let world = Rc::clone(self);
            self.spawn(async move {
                let outcome = world.request(world.call(call)).await;
                world.belief.borrow_mut().finish(call, outcome);
                world.trace(format_args!("{call:?} ends with {outcome:?}: {:?}", world.belief.borrow()));
            });
        }
        step == Step::Reached
    }

    async fn call(self: &Rc<Self>, call: Call) -> Outcome {
        if matches!(call, Call::Observe { .. } | Call::Refresh { .. } | Call::SetAttr) {
            self.query(self.offer_entry(self.current())).await;
        } else {
            self.kernel.borrow_mut().references += 1;
        }
        let mut outcome = Outcome::Done;
        match call {
            Call::AwaitLock(_) => self.locked(async {}).await,
            Call::Extend { .. } if !self.kernel.borrow().has_inode => outcome = Outcome::Failed,
            Call::Extend { size, .. } => self.extend(size).await,
            Call::Observe { .. } => {
                self.count("observations");
                outcome = Outcome::Size(self.kernel.borrow().values.size);
            }
            Call::DropPage { crop, .. } => {
                self.count("dropped pages");
                self.revoke(crop as usize / PAGE..crop as usize / PAGE + 1).await;
            }
            Call::Refresh { .. } => outcome = self.refresh().await,
            Call::SetAttr => {
                let serve =
                    async { self.belief.borrow_mut().answer_setattr(self.request_of(0), self.current()) };
                self.set_attributes(false, None, serve).await;
            }
            Call::Prefill { .. } => unreachable!("no goal starts a prefill"),
        }
        self.put();
        outcome
    }

    async fn refresh(&self) -> Outcome {
        self.count("refreshes");
        let serve = async {
            let (size, mark) = (self.kernel.borrow().values.size, self.kernel.borrow().mark);
            self.preempt().await;
            let answer = self.belief.borrow_mut().answer_refresh(self.current(), size, mark);
            self.trace(format_args!("the refresh gets {answer:?}"));
            if answer.is_none() {
                self.kernel.borrow_mut().invalidate_attributes();
            }
            answer.unwrap_or(self.current())
        };
        let mark = Some(Mark::of(self.request_of(0)));
        self.query_marked(mark, serve).await;
        self.put();
        self.preempt().await;
        if self.kernel.borrow().mark == mark { Outcome::Done } else { Outcome::Failed }
    }
}
