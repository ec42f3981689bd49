//! How one thread of a region creates tasks, runs them and waits for them.
//!
//! A thread arrives at a barrier only once all descendants of its implicit task are complete. The barrier itself
//! thus needs no count of tasks, and the tasks that its threads run while they wait there cannot outlast it.

use std::cell::{Cell, OnceCell, RefCell};
use std::sync::Arc;
use std::{iter, mem};

use crate::controls::Controls;
use crate::deferred::{
    Birth, Body, Completion, Counter, Deferred, Dependence, Dependences, Lineage, Outlined, Pedigree,
    Successors, Variables, Waiter, Wish,
};
use crate::reductions::Reductions;
use crate::sync::Event;
use crate::team::{Member, Team};

/// A thread runs new tasks at once while its queue has this many for each thread of the team. libgomp has the same
/// limit for all threads together, so a task that it would defer is deferred here too.
const QUEUED_PER_THREAD_MAX: usize = 64;

/// What `omp_fulfill_event` calls, on any thread of the process.
pub(crate) type Fulfillment = Box<dyn FnOnce() + Send>;

/// A task that the program wants to create.
pub(crate) struct Request<'a> {
    pub(crate) function: Outlined,
    pub(crate) is_final: bool,
    /// The value of its `if` clause.
    pub(crate) may_defer: bool,
    pub(crate) is_detached: bool,
    pub(crate) dependences: &'a [Dependence],
}

/// A task that has begun.
#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) controls: Controls,
    pub(crate) is_final: bool,
    /// An address on the stack that identifies an explicit task.
    pub(crate) identity: Option<usize>,
    first_serial: u64,
    /// This is `None` until it defers a child.
    children: Option<Arc<Counter>>,
    dependences: Dependences,
}

impl Task {
    fn new(controls: Controls, is_final: bool, first_serial: u64) -> Self {
        Self {
            controls,
            is_final,
            identity: None,
            first_serial,
            children: None,
            dependences: Dependences::default(),
        }
    }
}

/// What new tasks become part of. The program begins some, and every implicit or deferred task has one too.
#[derive(Debug, Default)]
struct Taskgroup {
    /// This is `None` until it gets a deferred task.
    counter: Option<Arc<Counter>>,
    reductions: Reductions,
    lineage: Lineage,
    outer: Option<Box<Self>>,
}

#[derive(Debug)]
pub(crate) struct Tasks<'a> {
    member: Option<&'a Member>,
    /// A region with one thread gets a team when it first defers a task.
    sole_member: OnceCell<Member>,
    /// Outside regions, no barrier would run a deferred task.
    is_in_region: bool,
    pub(crate) current: RefCell<Task>,
    taskgroup: RefCell<Taskgroup>,
    next_serial: Cell<u64>,
}

impl<'a> Tasks<'a> {
    pub(crate) fn new(member: Option<&'a Member>, is_in_region: bool, controls: Controls) -> Self {
        Self {
            member,
            sole_member: OnceCell::new(),
            is_in_region,
            current: RefCell::new(Task::new(controls, false, 0)),
            taskgroup: RefCell::default(),
            next_serial: Cell::new(0),
        }
    }

    fn member(&self) -> &Member {
        self.member.unwrap_or_else(|| self.sole_member.get_or_init(Member::alone))
    }

    /// `variables` takes the fulfillment of a detached task, and whether the task is deferred.
    pub(crate) fn create(
        &self,
        request: &Request<'_>,
        variables: impl FnOnce(Option<Fulfillment>, bool) -> Variables,
    ) {
        let is_included = self.current.borrow().is_final;
        let body = |variables| Body {
            function: request.function,
            variables,
            is_final: request.is_final || is_included,
        };
        if request.may_defer && self.is_in_region && !is_included && (request.is_detached || self.has_room())
        {
            return self.defer(request, |fulfillment| body(variables(fulfillment, true)));
        }
        self.await_dependences(request.dependences);
        let controls = self.current.borrow().controls;
        if !request.is_detached {
            return self.execute(&body(variables(None, false)), controls);
        }
        // As in libgomp, the creator waits for the event too.
        let event = Arc::new(Event::default());
        let fulfilled = Arc::clone(&event);
        self.execute(&body(variables(Some(Box::new(move || fulfilled.advance())), false)), controls);
        event.wait_for_change(0, 1);
    }

    fn has_room(&self) -> bool {
        let member = self.member();
        member.queue_length() <= QUEUED_PER_THREAD_MAX * member.size
    }

    fn defer(&self, request: &Request<'_>, body: impl FnOnce(Option<Fulfillment>) -> Body) {
        let member = self.member();
        let add_to = |counter: &mut Option<Arc<Counter>>| {
            counter.get_or_insert_with(|| Counter::new(member.number)).add()
        };
        let siblings = add_to(&mut self.current.borrow_mut().children);
        let taskgroup = add_to(&mut self.taskgroup.borrow_mut().counter);
        let successors = (!request.dependences.is_empty()).then(Successors::new);
        let completion = Arc::new(Completion { siblings, successors: successors.clone() });
        let event =
            request.is_detached.then(|| fulfillment(member, Arc::clone(&completion), taskgroup.add()));
        // The program's copy constructors may wait for tasks of their own, but must not wait for this one.
        let controls = self.current.borrow().controls;
        let body = self.as_new_task(controls, false, || body(event));
        let birth =
            Birth { thread: member.number, serial: self.next_serial.replace(self.next_serial.get() + 1) };
        let lineage = self.taskgroup.borrow().lineage.clone();
        let task = Deferred {
            body,
            controls,
            pedigree: Pedigree { birth, lineage, barriers: member.barriers() },
            reductions: self.reductions(),
            taskgroup,
            completion,
        };
        let Some(successors) = successors else { return member.submit(task) };
        let waiter = Waiter::Task(Box::new(task));
        let unblocked = self.current.borrow_mut().dependences.add(&successors, request.dependences, waiter);
        if let Some(Waiter::Task(task)) = unblocked {
            member.submit(*task);
        }
    }

    /// Suspends the current task while `action` runs as another.
    fn as_new_task<T>(&self, controls: Controls, is_final: bool, action: impl FnOnce() -> T) -> T {
        let suspended = self.current.replace(Task::new(controls, is_final, self.next_serial.get()));
        self.current.borrow_mut().identity = Some(&raw const suspended as usize);
        let result = action();
        self.current.replace(suspended);
        result
    }

    fn execute(&self, body: &Body, controls: Controls) {
        self.as_new_task(controls, body.is_final, || (body.function)(body.variables.address));
    }

    /// Runs a deferred task. It returns one of those that have thereby become ready, because that is likely to
    /// need the same pages. The thread may run it wherever it could run its sibling.
    #[must_use]
    fn run(&self, task: Deferred) -> Option<Deferred> {
        let member = self.member();
        let Deferred { body, controls, pedigree, reductions, taskgroup, completion } = task;
        let counter = if pedigree.birth.thread == member.number { taskgroup } else { taskgroup.branch() };
        let lineage = pedigree.into_lineage(member.number);
        let suspended =
            self.taskgroup.replace(Taskgroup { counter: Some(counter), reductions, lineage, outer: None });
        self.execute(&body, controls);
        let counter = self.taskgroup.replace(suspended).counter.expect("the task has ended its own groups");
        // This thread is awake, and ringing its own bell would only cost time.
        let subtract = |counter: &Counter| {
            if let Some(thread) = counter.subtract().filter(|thread| *thread != member.number) {
                member.team().ring(thread);
            }
        };
        let mut ready = complete(completion, subtract).into_iter();
        let kept = ready.next();
        for task in ready {
            member.submit(task);
        }
        subtract(&counter);
        kept
    }

    /// Runs a task for a thread that has arrived at a barrier.
    pub(crate) fn help(&self, task: Deferred) {
        let mut next = Some(task);
        while let Some(task) = next {
            next = self.run(task);
        }
    }

    fn await_zero(&self, counter: &Counter, wish: Wish) {
        let member = self.member();
        let mut kept = None;
        while !counter.is_zero() {
            kept = kept.or_else(|| member.await_task(wish, counter)).and_then(|task| self.run(task));
        }
        if let Some(task) = kept {
            member.submit(task);
        }
    }

    fn await_zero_in_task(&self, counter: &Counter) {
        let first_serial = self.current.borrow().first_serial;
        self.await_zero(counter, Wish::Descendant { first_serial });
    }

    pub(crate) fn await_children(&self) {
        let children = self.current.borrow().children.clone();
        if let Some(children) = children {
            self.await_zero_in_task(&children);
        }
    }

    /// Waits for the children that a new one with these clauses would depend on.
    pub(crate) fn await_dependences(&self, clauses: &[Dependence]) {
        if clauses.is_empty() || self.current.borrow().children.is_none() {
            return;
        }
        let successors = Successors::new();
        let counter = Counter::new(self.member().number);
        let unblocked =
            self.current.borrow_mut().dependences.add(&successors, clauses, Waiter::Parent(counter.add()));
        if unblocked.is_none() {
            self.await_zero_in_task(&counter);
        }
        let waiters = successors.release().count();
        debug_assert_eq!(waiters, 0, "a waiting task creates no children");
    }

    /// Waits for all descendants of the implicit task, which must precede the arrival at a barrier.
    pub(crate) fn await_all(&self) {
        let taskgroup = self.taskgroup.borrow();
        let open = iter::successors(Some(&*taskgroup), |taskgroup| taskgroup.outer.as_deref());
        let counters: Vec<_> = open.filter_map(|taskgroup| taskgroup.counter.clone()).collect();
        drop(taskgroup);
        for counter in counters {
            self.await_zero(&counter, Wish::AnyAfter { barriers: self.member().barriers() });
        }
    }

    pub(crate) fn begin_group(&self) {
        let mut taskgroup = self.taskgroup.borrow_mut();
        let outer = Box::new(mem::take(&mut *taskgroup));
        let reductions = outer.reductions;
        let lineage = outer.lineage.clone();
        *taskgroup = Taskgroup { counter: None, reductions, lineage, outer: Some(outer) };
    }

    pub(crate) fn end_group(&self) {
        let Taskgroup { counter, outer, .. } = self.taskgroup.take();
        self.taskgroup.replace(*outer.expect("the compiler ends only groups that it has begun"));
        if let Some(counter) = counter {
            self.await_zero_in_task(&counter);
        }
    }

    pub(crate) fn reductions(&self) -> Reductions {
        self.taskgroup.borrow().reductions
    }

    /// Sets the reductions of the innermost group.
    pub(crate) fn set_reductions(&self, reductions: Reductions) {
        self.taskgroup.borrow_mut().reductions = reductions;
    }
}

/// Lets go of a task's completion. If that completes it, this returns the tasks that have become ready.
fn complete(completion: Arc<Completion>, subtract: impl Fn(&Counter)) -> Vec<Deferred> {
    let mut ready = Vec::new();
    let Some(Completion { siblings, successors }) = Arc::into_inner(completion) else { return ready };
    for waiter in successors.iter().flat_map(|successors| successors.release()) {
        match waiter {
            Waiter::Task(task) => ready.push(*task),
            Waiter::Parent(counter) => subtract(&counter),
        }
    }
    subtract(&siblings);
    ready
}

/// The event of a detached task counts in its group like a further task.
fn fulfillment(creator: &Member, completion: Arc<Completion>, taskgroup: Arc<Counter>) -> Fulfillment {
    let team: Arc<Team> = Arc::clone(creator.team());
    let thread = creator.number;
    Box::new(move || {
        let subtract = |counter: &Counter| {
            if let Some(thread) = counter.subtract() {
                team.ring(thread);
            }
        };
        for task in complete(completion, subtract) {
            team.submit(thread, task);
        }
        subtract(&taskgroup);
    })
}
