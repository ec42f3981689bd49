//! The entries that the kernel may use without a LOOKUP. They can outlive the leases under which it got them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use scios::Nanos;
use smallvec::SmallVec;

use super::limits::{NAMES_PER_FACT_MAX, TIMEOUT_SLACK};
use crate::namespace::{Fact, Inode};

/// A request of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    /// The TID of the caller, or 0 if it is outside the daemon's PID namespace.
    pub thread: u32,
    /// Rises with each request of the mount.
    pub id: u64,
}

impl Request {
    /// Returns whether this request proves that the kernel has applied the reply to another.
    pub fn follows(self, earlier: Self) -> bool {
        self.thread != 0 && self.thread == earlier.thread && self.id > earlier.id
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub parent: Inode,
    pub text: Arc<[u8]>,
}

/// A name, and the inode to which it refers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    pub name: Name,
    pub occupant: Option<Inode>,
}

impl Entry {
    pub fn fact(&self) -> Fact {
        Fact::of_name(self.name.parent, &self.name.text, self.occupant)
    }
}

/// An entry in the kernel. It gets a new serial number whenever its timeout may be renewed, so that a proof
/// that it was gone before does not count.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dentry {
    pub entry: Entry,
    serial: u64,
}

/// The dentries of one fact. They share their timeout, because a rename can move one while a reply for it is
/// under way.
#[derive(Debug)]
struct Group {
    dentries: SmallVec<[Dentry; 1]>,
    /// The end of the timeouts of all replies that have been applied.
    until: Nanos,
    /// The replies that the kernel may have yet to apply. Their timeouts start only then.
    unapplied: u32,
}

impl Group {
    fn is_live(&self, now: Nanos) -> bool {
        self.unapplied > 0 || now < self.until
    }
}

#[derive(Debug)]
struct Reply {
    fact: Fact,
    timeout: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Dentries {
    groups: BTreeMap<Fact, Group>,
    /// Has at most one reply for each thread.
    replies: BTreeMap<Request, Reply>,
    /// The entries for which no lease vouches.
    suspects: BTreeSet<Entry>,
    last_serial: u64,
}

impl Dentries {
    /// Records a reply with a timeout for a current entry, unless its inode has too many names.
    pub(super) fn add_reply(
        &mut self,
        now: Nanos,
        request: Request,
        entry: &Entry,
        timeout: Duration,
    ) -> bool {
        let fact = entry.fact();
        self.prune(now, fact);
        let group = self.groups.entry(fact);
        let group = group.or_insert(Group { dentries: SmallVec::new(), until: Nanos::ZERO, unapplied: 0 });
        if group.dentries.len() >= NAMES_PER_FACT_MAX {
            return false;
        }
        group.unapplied += 1;
        self.replies.insert(request, Reply { fact, timeout });
        self.suspects.remove(entry);
        self.renew(entry);
        true
    }

    /// Records that the kernel may move a dentry of the same inode to this name, together with its timeout.
    /// Returns false if there is none.
    pub(super) fn add_moved(&mut self, now: Nanos, entry: &Entry) -> bool {
        let is_live = self.groups.get(&entry.fact()).is_some_and(|group| group.is_live(now));
        if is_live {
            self.suspects.insert(entry.clone());
            self.renew(entry);
        }
        is_live
    }

    fn renew(&mut self, entry: &Entry) {
        let group = self.groups.get_mut(&entry.fact()).expect("the caller has found the group");
        self.last_serial += 1;
        group.dentries.retain(|dentry| dentry.entry != *entry);
        group.dentries.push(Dentry { entry: entry.clone(), serial: self.last_serial });
    }

    /// Records that a thread has applied the replies that precede this request.
    pub(super) fn on_request(&mut self, now: Nanos, request: Request) {
        while let Some((&earlier, _)) = self.replies.range(Request { id: 0, ..request }..request).next() {
            self.on_applied(now, earlier);
        }
    }

    /// Records that a request holds the lock of a directory. The kernel caches an absent name under that
    /// lock.
    pub(super) fn on_locked(&mut self, now: Nanos, directory: Inode) {
        let is_applied = |fact| matches!(fact, Fact::Absence { parent, .. } if parent == directory);
        let applied = self.replies.iter().filter(|(_, reply)| is_applied(reply.fact));
        for request in Vec::from_iter(applied.map(|(request, _)| *request)) {
            self.on_applied(now, request);
        }
    }

    pub(super) fn on_applied(&mut self, now: Nanos, request: Request) {
        if let Some(reply) = self.replies.remove(&request) {
            let group = self.groups.get_mut(&reply.fact).expect("a reply keeps its group");
            group.unapplied -= 1;
            group.until = group.until.max(now + reply.timeout + TIMEOUT_SLACK);
        }
    }

    pub(super) fn unapplied(&self) -> impl Iterator<Item = Request> {
        self.replies.keys().copied()
    }

    /// Returns whether a reply can give a dentry a new timeout after it has been expired. The kernel holds no
    /// lock while it revalidates a name that exists.
    pub(super) fn may_revive(&self, entry: &Entry) -> bool {
        entry.occupant.is_some() && self.groups.get(&entry.fact()).is_some_and(|group| group.unapplied > 0)
    }

    pub(super) fn of_fact(&self, now: Nanos, fact: Fact) -> &[Dentry] {
        self.groups.get(&fact).filter(|group| group.is_live(now)).map_or(&[], |group| &group.dentries)
    }

    /// Records that a fact may change from now on.
    pub(super) fn suspect(&mut self, now: Nanos, fact: Fact) {
        for dentry in self.of_fact(now, fact).to_vec() {
            self.suspects.insert(dentry.entry);
        }
    }

    pub(super) fn suspects_in(&self, now: Nanos, directory: Inode) -> impl Iterator<Item = &Dentry> {
        let first = Entry { name: Name { parent: directory, text: Arc::default() }, occupant: None };
        let entries = self.suspects.range(first..).take_while(move |entry| entry.name.parent == directory);
        entries.filter_map(move |entry| {
            self.of_fact(now, entry.fact()).iter().find(|dentry| dentry.entry == *entry)
        })
    }

    /// Records that the kernel no longer uses a dentry.
    pub(super) fn remove(&mut self, dentry: &Dentry) {
        if let Some(group) = self.groups.get_mut(&dentry.entry.fact())
            && let Some(position) = group.dentries.iter().position(|other| other == dentry)
        {
            group.dentries.swap_remove(position);
            self.suspects.remove(&dentry.entry);
        }
    }

    /// Forgets the dentries that have timed out.
    pub(super) fn sweep(&mut self, now: Nanos) {
        self.groups.retain(|_, group| group.is_live(now));
        self.suspects.retain(|entry| self.groups.contains_key(&entry.fact()));
    }

    fn prune(&mut self, now: Nanos, fact: Fact) {
        if let Some(group) = self.groups.get_mut(&fact).filter(|group| !group.is_live(now)) {
            for dentry in group.dentries.drain(..) {
                self.suspects.remove(&dentry.entry);
            }
        }
    }
}
