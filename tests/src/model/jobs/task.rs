//! A job of the replication engine, in a form that the model checker can copy and compare.
//!
//! A suspended `async` function allows neither. But the engine is deterministic, so its state follows from
//! the inputs that it has received. A task records those. To continue, it runs the job from the start, and
//! answers from the record without performing any effect until the record is used up.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::task::Poll;

use scifs::coherence::{MemberNo, PageId};
use scifs::procedure::poll_once;
use scifs::replication::{Failures, Fetch, Job, Outcome, PageRun};
use scios::Nanos;

use super::Node;
use super::table::FILE;
use crate::model::fingerprint::fingerprint;
use crate::model::host::{Context, Host};
use crate::model::violation::Violation;

/// A job that needs more inputs than this is in a livelock.
const INPUTS_MAX: usize = 10_000;

/// IDs are reused, so that equivalent states are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    pub(super) node: MemberNo,
    /// The node that waits for the result.
    pub(super) caller: Option<MemberNo>,
    pub(super) serial: u8,
}

/// The entry points of the engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Work {
    FlushAll,
    RepairAll,
    /// Has the first and last page of each run.
    ServeFetch(Vec<(u32, u32)>),
    FlushFile,
    FlushOwnWrites,
    Sync,
    Evacuate,
}

/// What a task is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Wait {
    /// The request is on its way.
    Delivery,
    /// Other tasks may run first.
    Turn,
    Time(Nanos),
    EndOfFlush,
    Protection,
    Release,
    Pages,
    Reply(TaskId),
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Task {
    pub(super) work: Work,
    pub(super) wait: Wait,
    /// The caller is still a member.
    pub(super) is_awaited: bool,
    pub(super) awaited_pages: BTreeSet<PageId>,
    pub(super) lost_pages: BTreeSet<PageId>,
    record: Record,
}

#[derive(Clone, Debug, Default)]
struct Record {
    inputs: Arc<Vec<Arc<dyn Any + Send + Sync>>>,
    hash: u64,
}

impl Hash for Record {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.hash.hash(hasher);
    }
}

/// An input that must not distinguish states, such as a log index.
#[derive(Clone)]
pub(super) struct Unhashed<T>(pub(super) T);

impl<T> Hash for Unhashed<T> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Task {
    pub(super) fn new(work: Work, is_awaited: bool) -> Self {
        Self {
            work,
            wait: Wait::Delivery,
            is_awaited,
            awaited_pages: BTreeSet::new(),
            lost_pages: BTreeSet::new(),
            record: Record::default(),
        }
    }
}

/// What the effects of a task act on.
pub(super) struct Surroundings<'a, 'c> {
    pub(super) host: &'a mut Host,
    pub(super) cx: &'a mut Context<'c>,
    id: TaskId,
    violation: Option<Violation>,
}

impl Surroundings<'_, '_> {
    pub(super) fn task(&mut self) -> &mut Task {
        self.cx.replication.tasks.get_mut(&self.id).expect("the task is running")
    }

    pub(super) fn node(&mut self) -> &mut Node {
        self.cx.replication.node(self.id.node)
    }

    /// Performs an effect on the host. A violation is reported when the task is next suspended.
    pub(super) fn on_host(
        &mut self,
        effect: impl FnOnce(&mut Host, &mut Context<'_>) -> Result<(), Violation>,
    ) {
        if self.violation.is_none() {
            self.violation = effect(self.host, self.cx).err();
        }
    }
}

/// One run of a task, from its start to its next wait. It is the engine's host.
pub(super) struct Replay<'a, 'c> {
    pub(super) me: MemberNo,
    surroundings: RefCell<Surroundings<'a, 'c>>,
    record: RefCell<Record>,
    position: Cell<usize>,
}

impl<'a, 'c> Replay<'a, 'c> {
    /// Continues a task whose wait is over.
    pub(super) fn resume(host: &'a mut Host, cx: &'a mut Context<'c>, id: TaskId) -> Result<(), Violation> {
        let mut surroundings = Surroundings { host, cx, id, violation: None };
        let work = surroundings.task().work.clone();
        let record = std::mem::take(&mut surroundings.task().record);
        if record.inputs.len() > INPUTS_MAX {
            return Err(Violation::EventLimit(INPUTS_MAX));
        }
        let replay = Self {
            me: id.node,
            surroundings: RefCell::new(surroundings),
            record: RefCell::new(record),
            position: Cell::new(0),
        };
        let result = poll_once(replay.perform(work));
        let record = replay.record.into_inner();
        assert_eq!(replay.position.get(), record.inputs.len(), "the engine is not deterministic");
        let mut surroundings = replay.surroundings.into_inner();
        match result {
            Poll::Ready(outcomes) => surroundings.cx.replication.end_task(id, Some(outcomes)),
            Poll::Pending => surroundings.task().record = record,
        }
        surroundings.violation.map_or(Ok(()), Err)
    }

    async fn perform(&self, work: Work) -> Vec<Outcome> {
        let mut job = Job::new(self).expect("a task ends with its node's membership");
        let of_file = |failures: Failures| failures.get(&FILE).map_or(Ok(()), |error| Err(*error));
        let outcome = match work {
            Work::FlushAll => job.flush_all().await.and_then(of_file),
            Work::RepairAll => job.repair_all().await.and_then(of_file),
            Work::FlushFile => job.flush_file(FILE).await,
            Work::FlushOwnWrites => job.flush_own_writes().await,
            Work::Sync => job.sync(FILE).await,
            Work::Evacuate => job.evacuate().await,
            Work::ServeFetch(runs) => {
                let runs =
                    runs.into_iter().map(|(first, last)| PageRun { inode: FILE, first, last }).collect();
                return job.serve_fetch(&Fetch { index: 0, runs }).await.0;
            }
        };
        vec![outcome]
    }

    /// Returns the next input from the record. At its end, performs `effect` and records the result.
    pub(super) fn input<T: Any + Clone + Hash + Send + Sync>(
        &self,
        effect: impl FnOnce(&mut Surroundings<'a, 'c>) -> T,
    ) -> T {
        let position = self.position.replace(self.position.get() + 1);
        let mut record = self.record.borrow_mut();
        if let Some(input) = record.inputs.get(position) {
            return input.downcast_ref::<T>().expect("the engine is not deterministic").clone();
        }
        let input = effect(&mut self.surroundings.borrow_mut());
        record.hash = fingerprint(&(record.hash, &input));
        Arc::make_mut(&mut record.inputs).push(Arc::new(input.clone()));
        input
    }

    /// Suspends the task, unless it has been here before.
    pub(super) async fn wait(&self, wait: Wait) {
        let mut is_new = false;
        self.input(|at| {
            at.task().wait = wait;
            is_new = true;
        });
        if is_new {
            std::future::pending::<()>().await;
        }
    }
}
