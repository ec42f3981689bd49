//! Brings the ready tasks of a team and its idle threads together.
//!
//! Each thread queues the tasks that it has made ready, on a page of its own. Another thread gets one only if it
//! has nothing else to do, and both sides look in their own group first.
//!
//! No task stays queued while a thread that may run it sleeps. The thread publishes its wish and then searches the
//! queues, while the other side queues the task and then searches the wishes. A thread that is woken has been given
//! its task, and runs it even if its own wait has ended meanwhile.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use scifs_spread_abi::OwnPage;

use super::{Deferred, Wish};
use crate::sync::{Event, lock};

/// What a thread sleeps on, and thus how it is woken.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Bed {
    #[default]
    Bell,
    TeamBarrier,
    GroupBarrier,
    Meeting,
}

/// A thread that has been given a task, and must be woken.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub(crate) struct Sleeper {
    pub(crate) thread: usize,
    pub(crate) bed: Bed,
}

#[derive(Debug, Default)]
struct Queue {
    tasks: Mutex<VecDeque<Deferred>>,
    /// Reading this leaves the other nodes their copies of the page, which taking the lock would not.
    length: AtomicUsize,
}

impl Queue {
    fn push(&self, task: Deferred) {
        let mut tasks = lock(&self.tasks);
        tasks.push_back(task);
        self.length.store(tasks.len(), SeqCst);
    }

    fn remove(&self, choose: impl FnOnce(&VecDeque<Deferred>) -> Option<usize>) -> Option<Deferred> {
        if self.length.load(SeqCst) == 0 {
            return None;
        }
        let mut tasks = lock(&self.tasks);
        let index = choose(&tasks)?;
        self.length.store(tasks.len() - 1, SeqCst);
        tasks.remove(index)
    }
}

#[derive(Debug, Default)]
struct Inbox {
    /// This changes only under the lock of the delivery.
    wish: AtomicU64,
    delivery: Mutex<Delivery>,
    bell: Event,
}

#[derive(Debug, Default)]
struct Delivery {
    bed: Bed,
    task: Option<Deferred>,
}

#[derive(Debug, Default)]
struct Group {
    threads: Vec<usize>,
    /// The number of its threads that have a wish.
    idle: Box<OwnPage<AtomicUsize>>,
}

#[derive(Debug)]
pub(crate) struct Scheduler {
    groups: Vec<Group>,
    // These have an element for each thread.
    group_numbers: Vec<usize>,
    queues: Vec<OwnPage<Queue>>,
    inboxes: Vec<OwnPage<Inbox>>,
}

impl Scheduler {
    /// Takes the group of each thread.
    pub(crate) fn new(group_numbers: &[usize]) -> Self {
        let mut groups = Vec::<Group>::new();
        for (thread, &number) in group_numbers.iter().enumerate() {
            groups.resize_with(groups.len().max(number + 1), Group::default);
            groups[number].threads.push(thread);
        }
        Self {
            groups,
            group_numbers: group_numbers.to_vec(),
            queues: group_numbers.iter().map(|_| OwnPage::default()).collect(),
            inboxes: group_numbers.iter().map(|_| OwnPage::default()).collect(),
        }
    }

    /// Returns the event on which a thread sleeps in [`Bed::Bell`].
    pub(crate) fn bell(&self, thread: usize) -> &Event {
        &self.inboxes[thread].bell
    }

    pub(crate) fn queue_length(&self, thread: usize) -> usize {
        self.queues[thread].length.load(SeqCst)
    }

    /// Returns all groups, beginning with that of a thread.
    fn groups_near(&self, thread: usize) -> impl Iterator<Item = &Group> {
        let (before, from_own) = self.groups.split_at(self.group_numbers[thread]);
        from_own.iter().chain(before)
    }

    /// Puts a task in a thread's queue, or gives it to an idle thread.
    pub(crate) fn submit(&self, thread: usize, task: Deferred) -> Option<Sleeper> {
        let pedigree = task.pedigree.clone();
        let queue = &self.queues[thread];
        queue.push(task);
        let groups = self.groups_near(thread).filter(|group| group.idle.load(SeqCst) > 0);
        for &other in groups.flat_map(|group| &group.threads) {
            let inbox = &self.inboxes[other];
            let is_wanted =
                || Wish::decode(inbox.wish.load(SeqCst)).is_some_and(|wish| pedigree.suits(other, wish));
            // The first look does not write to the page.
            if !is_wanted() {
                continue;
            }
            let mut delivery = lock(&inbox.delivery);
            if is_wanted() {
                let task = queue
                    .remove(|tasks| tasks.iter().rposition(|task| task.pedigree.birth == pedigree.birth))?;
                delivery.task = Some(task);
                inbox.wish.store(Wish::NONE, SeqCst);
                return Some(Sleeper { thread: other, bed: delivery.bed });
            }
        }
        None
    }

    /// Takes the thread's own newest task, whose data is near. Otherwise it takes the oldest of another thread,
    /// which in a recursion is the largest.
    fn take(&self, thread: usize, wish: Wish) -> Option<Deferred> {
        let suits = |task: &Deferred| task.pedigree.suits(thread, wish);
        self.queues[thread].remove(|tasks| tasks.iter().rposition(suits)).or_else(|| {
            let mut others = self.groups_near(thread).flat_map(|group| &group.threads);
            others.find_map(|&other| self.queues[other].remove(|tasks| tasks.iter().position(suits)))
        })
    }

    /// Takes a task. If there is none, it calls `sleep`, and returns any that the thread has been given meanwhile.
    pub(crate) fn take_or_sleep(
        &self,
        thread: usize,
        wish: Wish,
        bed: Bed,
        sleep: impl FnOnce(),
    ) -> Option<Deferred> {
        if let Some(task) = self.take(thread, wish) {
            return Some(task);
        }
        let inbox = &self.inboxes[thread];
        let idle = &self.groups[self.group_numbers[thread]].idle;
        let mut delivery = lock(&inbox.delivery);
        delivery.bed = bed;
        inbox.wish.store(wish.encode(), SeqCst);
        idle.fetch_add(1, SeqCst);
        let mut task = self.take(thread, wish);
        if task.is_none() {
            drop(delivery);
            sleep();
            delivery = lock(&inbox.delivery);
            task = delivery.task.take();
        }
        inbox.wish.store(Wish::NONE, SeqCst);
        drop(delivery);
        idle.fetch_sub(1, SeqCst);
        task
    }
}
