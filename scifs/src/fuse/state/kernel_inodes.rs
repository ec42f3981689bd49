//! Runs the state machines of `fuse/inodes/` against the kernel: waits for their goals and makes their calls.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use fuser::{FileAttr, INodeNo};
use parking_lot::{Condvar, Mutex};
use rustix::fs::Statx;
use rustix::io::Errno;
use scios::WorkerPool;

use super::PageCache;
use crate::fuse::convert::{MARKED_NANOS, PAGE, file_attr, inode_of, marked_ctime};
use crate::fuse::inodes::{Call, Goal, InodeTable, Mark, Outcome, Record, Request, Step, Values, Verdict};
use crate::fuse::limits::{CORRECTION_WAIT_MAX, INODE_THREADS_MAX};
use crate::fuse::workarounds::{OwnMount, observe};
use crate::namespace::{Attr, Kind, Namespace, ROOT};
use crate::pager::FileTable;
use crate::services::{Incarnations, NodeState};

/// The bounds of the time for which a goal waits for a call before it tries another way, or tries again.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The calls that a goal starts without a pause. It needs more only if some have no effect.
const PROMPT_CALLS: u32 = 8;

/// An inode counts as unreachable after this many failures. A single one may be due to a rename.
const FAILURES_MAX: u32 = 3;

/// How long the reply to a write makes way for the correction of an inode.
const WRITE_DELAY_MAX: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stuck {
    TimedOut,
    /// The goal needs a call on the daemon's own mount, which has been detached, moved or covered.
    Unreachable,
}

pub(crate) struct KernelInodes {
    pub(crate) table: Arc<InodeTable>,
    pub(crate) mount: Arc<OwnMount>,
    files: Arc<FileTable>,
    page_cache: Arc<PageCache>,
    incarnations: Arc<Incarnations>,
    /// The inodes whose permissions are being corrected, once for each request.
    corrections: Mutex<Vec<INodeNo>>,
    corrected: Condvar,
    waiters: WorkerPool,
    callers: WorkerPool,
}

/// Goals.
impl KernelInodes {
    pub(super) fn start(
        table: Arc<InodeTable>,
        page_cache: &Arc<PageCache>,
        node: &NodeState,
    ) -> io::Result<Arc<Self>> {
        // Each job belongs to a blocked system call on some node, which bounds the queues.
        let waiters = WorkerPool::new("fuse-inode", INODE_THREADS_MAX, usize::MAX);
        let callers = WorkerPool::new("fuse-kernel", INODE_THREADS_MAX, usize::MAX);
        waiters.prestart()?;
        callers.prestart()?;
        Ok(Arc::new(Self {
            table,
            mount: Arc::default(),
            page_cache: Arc::clone(page_cache),
            files: Arc::clone(&node.files),
            incarnations: Arc::clone(&node.incarnations),
            corrections: Mutex::default(),
            corrected: Condvar::new(),
            waiters,
            callers,
        }))
    }

    /// Runs a job that waits for the kernel. It delays no other job.
    pub(crate) fn spawn(self: &Arc<Self>, job: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let this = Arc::clone(self);
        self.waiters.execute(move || job(&this)).expect("the pool has a thread and no bound");
    }

    /// Passes on the record of an inode and its current attributes, unless the kernel or the replica lacks
    /// it.
    pub(crate) fn with_current<T>(
        &self,
        node: INodeNo,
        action: impl FnOnce(&mut Record, Attr) -> T,
    ) -> Option<T> {
        let services = self.incarnations.latest().ok()?;
        services.namespace.read(|replica| {
            let attr = replica.attr(inode_of(node))?;
            self.table
                .with(node, |record| action(record, services.namespace.with_local_changes(replica, attr)))
        })
    }

    pub(crate) fn has_reached(&self, node: INodeNo, goal: Goal) -> bool {
        self.with_current(node, |record, attr| record.belief.has_reached(goal, Values::of(&attr)))
            != Some(false)
    }

    /// Blocks until a goal is reached, for as long as any other request may take.
    pub(crate) fn reach(self: &Arc<Self>, node: INodeNo, goal: Goal) -> Result<(), Stuck> {
        self.reach_within(node, goal, self.timeout())
    }

    pub(crate) fn reach_within(
        self: &Arc<Self>,
        node: INodeNo,
        goal: Goal,
        timeout: Duration,
    ) -> Result<(), Stuck> {
        if goal != Goal::Permissions {
            return self.reach_and(node, goal, timeout, |_, _| ()).map(drop);
        }
        self.corrections.lock().push(node);
        let result = self.reach_and(node, goal, timeout, |_, _| ());
        let mut corrections = self.corrections.lock();
        let position = corrections.iter().position(|other| *other == node);
        corrections.swap_remove(position.expect("each correction ends once"));
        self.corrected.notify_all();
        result.map(drop)
    }

    /// Calls `done` once some goals have been reached, one after the other. Does not block.
    pub(crate) fn when_reached<const N: usize>(
        self: &Arc<Self>,
        node: INodeNo,
        goals: [Goal; N],
        done: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        if goals.iter().all(|goal| self.has_reached(node, *goal)) {
            return done(Ok(()));
        }
        self.spawn(move |this| done(this.reach_all(node, &goals)));
    }

    pub(crate) fn reach_all(self: &Arc<Self>, node: INodeNo, goals: &[Goal]) -> Result<(), Errno> {
        goals.iter().try_for_each(|goal| self.reach(node, *goal).map_err(|_| report_timeout(node, *goal)))
    }

    /// Runs `action` at a moment at which a goal is reached. Returns `None` if the inode is gone.
    fn reach_and<T>(
        self: &Arc<Self>,
        node: INodeNo,
        goal: Goal,
        timeout: Duration,
        action: impl Fn(&mut Record, Attr) -> T,
    ) -> Result<Option<T>, Stuck> {
        // The other goals use the mount point only if notifications are slow.
        let needs_mount = matches!(
            goal,
            Goal::Written
                | Goal::Extended
                | Goal::Shrunk
                | Goal::Exact
                | Goal::Permissions
                | Goal::Linked
                | Goal::Reportable(_)
        );
        let failures = || self.table.with(node, |record| record.failures).unwrap_or(0);
        let earlier_failures = failures();
        let started = Instant::now();
        let mut last_call = started;
        let mut calls = 0;
        let mut aside = None;
        loop {
            let pause = (started.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX);
            let version = self.table.version(node);
            let progress = self.with_current(node, |record, attr| {
                let step = record.belief.step(goal, Values::of(&attr), last_call.elapsed() >= pause);
                (step, (step == Step::Reached).then(|| action(record, attr)))
            });
            match progress {
                None => return Ok(None),
                Some((Step::Reached, result)) => return Ok(result),
                Some((Step::Start(call), _)) => {
                    self.start_call(node, call);
                    last_call = Instant::now();
                    calls += 1;
                    if calls % PROMPT_CALLS == 0 {
                        std::thread::sleep(pause);
                    }
                }
                Some((Step::Wait, _)) => self.table.wait_for_update(node, version, pause),
            }
            if pause > PAUSE_MIN {
                // Any user can make their own call slow, which must not hold up the other jobs of a pool.
                aside.get_or_insert_with(WorkerPool::step_aside);
            }
            if needs_mount && failures().wrapping_sub(earlier_failures) >= FAILURES_MAX {
                return Err(Stuck::Unreachable);
            }
            if started.elapsed() > timeout && !self.has_reached(node, goal) {
                if timeout >= self.timeout() {
                    self.log_record(node);
                }
                return Err(Stuck::TimedOut);
            }
        }
    }

    /// Logs what a report of a request that has timed out needs: the running calls and what they have proven.
    fn log_record(&self, node: INodeNo) {
        self.with_current(node, |record, attr| {
            let (belief, current) = (&record.belief, Values::of(&attr));
            let (failures, last_error) = (record.failures, record.last_error);
            tracing::warn!(node = node.0, failures, ?last_error, ?belief, ?current, "an inode is stuck");
        });
    }

    fn timeout(&self) -> Duration {
        self.incarnations.latest().map_or(Duration::ZERO, |services| services.namespace.timeout())
    }
}

/// Replies.
impl KernelInodes {
    /// Carries out the verdict on a reply, which the caller then sends.
    pub(crate) fn obey(self: &Arc<Self>, node: INodeNo, verdict: Verdict) {
        if verdict == Verdict::Cancel {
            self.page_cache.invalidate_attributes(node);
            self.pursue(node, Goal::Applied);
        }
    }

    /// Starts the next call towards a goal, without waiting for it.
    pub(crate) fn pursue(self: &Arc<Self>, node: INodeNo, goal: Goal) {
        let step = self.with_current(node, |record, attr| record.belief.step(goal, Values::of(&attr), false));
        if let Some(Step::Start(call)) = step {
            self.start_call(node, call);
        }
    }

    /// Returns the reply to a SETATTR or a LINK whose result is `attr`. It must then be sent. Blocks until
    /// `goal` is reached.
    pub(crate) fn force(
        self: &Arc<Self>,
        node: INodeNo,
        request: Request,
        goal: Goal,
        attr: Attr,
    ) -> Result<FileAttr, Errno> {
        let forced = self
            .reach_and(node, goal, self.timeout(), |record, current| force(record, request, goal, current));
        self.pursue(node, Goal::Applied);
        Ok(self.marked(request, forced.map_err(|_| report_timeout(node, goal))?.unwrap_or(attr)))
    }

    /// Works like [`Self::force`] if [`Goal::Forcible`] is reached already.
    pub(crate) fn try_force(&self, node: INodeNo, request: Request) -> Option<FileAttr> {
        let forced = self.with_current(node, |record, current| {
            let is_reached = record.belief.has_reached(Goal::Forcible, Values::of(&current));
            is_reached.then(|| force(record, request, Goal::Forcible, current))
        });
        Some(self.marked(request, forced??))
    }

    /// Returns the reply to the GETATTR of a refresh through this descriptor.
    pub(crate) fn answer_refresh(
        &self,
        node: INodeNo,
        request: Request,
        inode: &OwnedFd,
    ) -> Result<FileAttr, Errno> {
        let seen = observe(inode).map_err(|_| Errno::IO)?;
        let answer = self.with_current(node, |record, current| {
            let size = Values::of(&Attr { size: seen.stx_size, ..current }).size;
            Some(record.belief.answer_refresh(Values::of(&current), size, mark_of(&seen))?.within(current))
        });
        Ok(self.marked(request, answer.flatten().ok_or(Errno::AGAIN)?))
    }

    fn marked(&self, request: Request, mut attr: Attr) -> FileAttr {
        // Times at the ends of the range do not keep their nanoseconds.
        attr.atime.seconds = attr.atime.seconds.clamp(0, u32::MAX.into());
        attr.atime.nanos = Mark::of(request).0;
        FileAttr { ctime: marked_ctime(attr.ctime), ..file_attr(&attr, &self.files) }
    }

    /// Calls `send` once a write may return. The kernel takes `end` for its end, which for an append need not
    /// be the `size` of the file. Does not block, and takes no lock of the namespace.
    pub(crate) fn finish_write(
        self: &Arc<Self>,
        node: INodeNo,
        request: Request,
        end: u64,
        size: u64,
        send: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        let finish = move |this: &Arc<Self>| {
            let must_wait = this.table.with(node, |record| record.belief.on_written(request, end, size));
            if must_wait != Some(true) {
                return send(Ok(()));
            }
            this.spawn(move |this| {
                let result = this.reach_all(node, &[Goal::Covers(end), Goal::Mappable(size)]);
                if result.is_err() {
                    this.table.update(node, |record| record.belief.on_write_failed());
                }
                send(result);
            });
        };
        if !self.corrections.lock().contains(&node) {
            return finish(self);
        }
        // Each write makes the kernel ignore the refresh that is under way, so a stream of them would starve
        // it.
        self.spawn(move |this| {
            this.corrected.wait_while_for(
                &mut this.corrections.lock(),
                |nodes| nodes.contains(&node),
                WRITE_DELAY_MAX,
            );
            finish(this);
        });
    }
}

/// Calls.
impl KernelInodes {
    fn start_call(self: &Arc<Self>, node: INodeNo, call: Call) {
        let this = Arc::clone(self);
        let job = move || {
            let result = this.call(node, call);
            if let Err(error) = &result {
                tracing::debug!(%error, node = node.0, ?call, "cannot reach an inode through the mount point");
            }
            this.table.update(node, |record| {
                record.failures = record.failures.wrapping_add(result.is_err().into());
                if let Err(error) = &result {
                    record.last_error = Some(error.kind());
                }
                record.belief.finish(call, result.unwrap_or(Outcome::Failed));
            });
            // Once the lock has been free, no SETATTR is under way that the kernel has admitted for a former
            // owner.
            if matches!(call, Call::Refresh { .. })
                && let Some(owner) = this.table.with(node, |record| record.belief.new_owner()).flatten()
                && this.page_cache.await_lock(node).is_ok()
            {
                this.table.with(node, |record| record.belief.forget_owners_before(owner));
            }
        };
        self.callers.execute(job).expect("the pool has a thread and no bound");
    }

    fn call(self: &Arc<Self>, node: INodeNo, call: Call) -> io::Result<Outcome> {
        let has_succeeded = match call {
            Call::AwaitLock(request) => {
                let creation = self.table.with(node, |record| record.creation).flatten();
                let creation = creation.filter(|creation| creation.request == request);
                self.page_cache.await_lock(creation.map_or(node, |creation| INodeNo(creation.parent))).is_ok()
            }
            Call::Extend { size, .. } => self.page_cache.extend(node, size).is_ok(),
            Call::Observe { .. } => return Ok(Outcome::Size(observe(&self.open(node)?)?.stx_size)),
            Call::DropPage { crop, .. } => {
                self.page_cache.drop_page(inode_of(node), crop / PAGE);
                true
            }
            Call::Refresh { .. } => {
                let inode = Arc::new(self.open(node)?);
                self.mount.refresh(&inode).ok().map(|reply| mark_of(&reply))
                    == Some(mark_of(&observe(&inode)?))
            }
            Call::SetAttr => self.mount.set_nothing(&self.open(node)?).map(|()| true)?,
            Call::Prefill { .. } => unreachable!("no goal starts a prefill"),
        };
        Ok(if has_succeeded { Outcome::Done } else { Outcome::Failed })
    }

    /// Opens an inode through the mount point. If the kernel lacks a dentry on the way, that needs the lock
    /// of a directory, whose holder may be waiting for the caller.
    fn open(self: &Arc<Self>, node: INodeNo) -> io::Result<OwnedFd> {
        let (sender, opened) = bounded(1);
        let this = Arc::clone(self);
        self.callers
            .execute(move || drop(sender.send(this.open_blocking(node))))
            .map_err(io::Error::other)?;
        opened.recv_timeout(CORRECTION_WAIT_MAX).map_err(|_| io::ErrorKind::TimedOut)?
    }

    fn open_blocking(&self, node: INodeNo) -> io::Result<OwnedFd> {
        let services = self.incarnations.latest()?;
        if services.metadata.local_attr(inode_of(node))?.kind != Kind::Directory {
            return self.mount.open_node(node);
        }
        let path =
            services.namespace.read(|replica| path_of(replica, node)).ok_or(io::ErrorKind::NotFound)?;
        self.mount.open_directory(node, &path)
    }
}

fn mark_of(stat: &Statx) -> Option<Mark> {
    (stat.stx_ctime.tv_nsec == MARKED_NANOS).then_some(Mark(stat.stx_atime.tv_nsec))
}

fn force(record: &mut Record, request: Request, goal: Goal, current: Attr) -> Attr {
    record.belief.force(request, goal, Values::of(&current)).within(current)
}

fn path_of(replica: &Namespace, directory: INodeNo) -> Option<Vec<Arc<[u8]>>> {
    let mut names = Vec::new();
    let mut inode = directory.0;
    while inode != ROOT {
        let (parent, entry) = replica.paths().first_entry(inode)?;
        names.push(entry.name);
        inode = parent;
    }
    names.reverse();
    Some(names)
}

/// Returns the error for a request whose goal was not reached in time.
pub(crate) fn report_timeout(node: INodeNo, goal: Goal) -> Errno {
    crate::expiry::INODE.count();
    tracing::error!(
        inode = inode_of(node),
        ?goal,
        "the kernel has not updated an inode in time; look for a process that is stuck in a call on that file"
    );
    Errno::IO
}
