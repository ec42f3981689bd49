//! Simulates the files that roll back consistently, with the production replication engine, ledger and
//! namespace. Members and clients write, truncate, sync, restore and fail in a random order.
//!
//! Memory is ideal: all nodes see the same pages, and none is lost. Each page that a cut reads or writes is a
//! step of its own. Set `SCIFS_VERBOSE` to print what happens.

mod host;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use scifs::namespace::cuts::FileCuts;
use scifs::namespace::replicas::ReplicaState;
use scifs::namespace::{AttrChanges, Command, FileInfo, FsError, Namespace, Query, QueryResult};
use scifs::procedure::poll_once;
use scifs::replication::{CutHost, Mutation};
use scifs_control::files::{Inode, Rollback};
use scios::Nanos;
use scios::limits::PAGE_BYTES;

use self::host::Member;
use crate::model::jobs::{FILE, NOW, namespace_with_file};
use crate::model::random::Random;
use crate::procedures::{Procedure, pass};
use crate::sync_sim::{SimResult, Stats};

/// These lie in the same group, in different groups and in different extents.
const PAGES: [u32; 6] = [0, 1, 63, 64, 512, 1030];
const STEPS: usize = 2_500;
const STEP_TIME: Duration = Duration::from_millis(1);
/// No sync or repair starts while this many procedures are running.
const PROCEDURES_MAX: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Contents {
    size: u64,
    pages: [u8; PAGES.len()],
}

/// What all nodes share.
struct Cluster {
    random: Random,
    mutation: Option<Mutation>,
    now: Nanos,
    namespace: Namespace,
    members: BTreeMap<u32, Member>,
    /// The suspended procedures, each with its member.
    procedures: Vec<(u32, Procedure)>,
    /// The value of every byte of a page, by inode, generation and index.
    pages: BTreeMap<(Inode, u32, u32), u8>,
    /// The file as it was at the last commit.
    committed: Contents,
    /// Counts the stores of programs.
    stores: u64,
    /// The value of `stores` at the last commit or restoration.
    settled_stores: u64,
    violation: Option<&'static str>,
    stats: Stats,
    is_verbose: bool,
}

/// Simulates one seed, optionally with an injected bug.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let cluster = Rc::new(RefCell::new(Cluster::new(seed, mutation)));
    for is_client in [false, false, false, true] {
        add_member(&cluster, is_client);
    }
    for _ in 0..STEPS {
        step(&cluster);
        cluster.borrow().check()?;
    }
    Ok(std::mem::take(&mut cluster.borrow_mut().stats))
}

fn add_member(shared: &Rc<RefCell<Cluster>>, is_client: bool) {
    let mut cluster = shared.borrow_mut();
    let number = cluster.members.keys().max().map_or(1, |newest| newest + 1);
    cluster.members.insert(number, Member::new(shared, number, is_client));
    cluster.update_members(None);
}

fn step(shared: &Rc<RefCell<Cluster>>) {
    let mut cluster = shared.borrow_mut();
    cluster.now = cluster.now + STEP_TIME;
    let numbers = Vec::from_iter(cluster.members.keys().copied());
    let number = *cluster.random.pick(&numbers);
    let member = cluster.members[&number].clone();
    let page = *cluster.random.pick(&PAGES);
    let is_busy = cluster.procedures.len() >= PROCEDURES_MAX;
    match cluster.random.below(1000) {
        0..30 => cluster.spawn(number, store(member, page)),
        30..33 => {
            let size = Some(u64::from(page + 1) * PAGE_BYTES as u64);
            let changes = AttrChanges { size, ..AttrChanges::default() };
            // Both this and a hole are refused during a restoration.
            let _ = cluster.commit(&Command::SetAttr { inode: FILE, changes, now: NOW });
        }
        33..36 => _ = cluster.commit(&Command::Punch { inode: FILE, first_page: page, pages: 512, now: NOW }),
        36..40 if cluster.may_lose(number) => {
            drop(cluster);
            add_member(shared, member.role().is_client);
            shared.borrow_mut().remove(number);
        }
        40..60 if !is_busy => cluster.spawn(number, sync(member)),
        60..100 if !is_busy => cluster.spawn(number, async move { _ = member.job().repair_all().await }),
        100..105 if !is_busy => cluster.spawn(number, async move { _ = member.job().flush_all().await }),
        105..200 => {
            drop(cluster);
            member.job().leave_cut_if_ended(FILE);
            member.start_intents();
        }
        _ if cluster.procedures.is_empty() => {}
        _ => {
            let count = cluster.procedures.len() as u64;
            let position = cluster.random.below(count) as usize;
            let (number, mut procedure) = cluster.procedures.swap_remove(position);
            drop(cluster);
            if poll_once(&mut procedure).is_pending() {
                shared.borrow_mut().procedures.push((number, procedure));
            }
        }
    }
}

/// Stores to a page as a program would. One that gets no permit tries again as a later store.
async fn store(member: Member, page: u32) {
    let (is_restoring, rollbacks) = member.with(|cluster| (cluster.cuts().is_restoring, cluster.rollbacks()));
    if is_restoring || !member.try_admit(FILE) {
        return;
    }
    pass().await;
    member.with(|cluster| {
        let is_fenced = cluster.rollbacks() != rollbacks;
        if !is_fenced && u64::from(page) * (PAGE_BYTES as u64) < cluster.info(FILE).attr.size {
            let value = cluster.random.below(5) as u8;
            cluster.write(FILE, page, value);
            cluster.stores += 1;
            member.with_ledger(|ledger| ledger.mark_dirty(FILE, page));
        }
    });
    member.with_ledger(|ledger| ledger.release_permit(FILE));
}

async fn sync(member: Member) {
    let stores = member.with(|cluster| cluster.stores);
    if member.job().sync(FILE).await.is_ok() {
        member.with(|cluster| {
            cluster.stats.add("syncs", 1);
            if cluster.settled_stores < stores {
                cluster.violation = Some("a sync has succeeded, but no cut contains an earlier store");
            }
        });
    }
}

impl Cluster {
    fn new(seed: u64, mutation: Option<Mutation>) -> Self {
        let mut cluster = Self {
            random: Random::new(seed),
            mutation,
            now: Nanos::ZERO,
            namespace: namespace_with_file(2, Rollback::Consistent),
            members: BTreeMap::new(),
            procedures: Vec::new(),
            pages: BTreeMap::new(),
            committed: Contents { size: 0, pages: [0; PAGES.len()] },
            stores: 0,
            settled_stores: 0,
            violation: None,
            stats: Stats::default(),
            is_verbose: std::env::var_os("SCIFS_VERBOSE").is_some(),
        };
        cluster.committed = cluster.contents();
        cluster
    }

    fn trace(&self, text: fmt::Arguments<'_>) {
        if self.is_verbose {
            eprintln!("{text}");
        }
    }

    fn spawn(&mut self, member: u32, procedure: impl Future<Output = ()> + 'static) {
        self.procedures.push((member, Box::pin(procedure)));
    }

    /// Applies a command, and returns its log index.
    fn commit(&mut self, command: &Command) -> Result<u64, FsError> {
        let was_restoring = self.cuts().is_restoring;
        let index = self.namespace.applied() + 1;
        self.trace(format_args!("{index}: {command:?}"));
        self.namespace.apply(index, command).result?;
        if self.cuts().saved.is_some_and(|saved| saved.index == index) {
            self.stats.add("commits", 1);
            self.settled_stores = self.stores;
            self.committed = self.contents();
        } else if was_restoring && !self.cuts().is_restoring {
            self.stats.add("restorations", 1);
            self.settled_stores = self.stores;
            if self.contents() != self.committed {
                self.violation = Some("the restored file differs from the last cut");
            }
        }
        Ok(index)
    }

    /// Returns whether every extent has a complete replica on another member.
    fn may_lose(&self, member: u32) -> bool {
        self.namespace.replicas().extents(0..=Inode::MAX).all(|(_, replicas)| {
            replicas.iter().any(|replica| replica.member != member && replica.state != ReplicaState::Joining)
        })
    }

    /// Lets a member fail, or leave without its record of dirty pages.
    fn remove(&mut self, member: u32) {
        self.members.remove(&member);
        self.procedures.retain(|(owner, _)| *owner != member);
        let has_handed_over = self.random.percent(25);
        self.trace(format_args!("member {member} is removed, after a handover: {has_handed_over}"));
        self.update_members(has_handed_over.then_some(member));
        assert_eq!(Namespace::from_snapshot(&self.namespace.snapshot()).as_ref(), Ok(&self.namespace));
    }

    fn update_members(&mut self, handed_over: Option<u32>) {
        self.namespace.skip(self.namespace.applied() + 1);
        if let Some(member) = handed_over {
            self.namespace.on_handed_over(member);
        }
        self.namespace.set_members(self.members.keys().copied().collect());
    }

    fn cuts(&self) -> &FileCuts {
        self.namespace.replicas().cuts(FILE).expect("the file has cuts")
    }

    fn rollbacks(&self) -> Option<u32> {
        self.namespace.replicas().write_error(FILE)
    }

    fn info(&self, inode: Inode) -> FileInfo {
        match self.namespace.query(&Query::File { inode }) {
            Ok(QueryResult::File(info)) => info,
            other => panic!("{other:?}"),
        }
    }

    fn read(&self, inode: Inode, page: u32) -> u8 {
        self.pages.get(&(inode, self.info(inode).layout.generation(page), page)).copied().unwrap_or(0)
    }

    fn write(&mut self, inode: Inode, page: u32, value: u8) {
        self.trace(format_args!("page {page} of file {inode} becomes {value}"));
        self.pages.insert((inode, self.info(inode).layout.generation(page), page), value);
    }

    fn contents(&self) -> Contents {
        Contents { size: self.info(FILE).attr.size, pages: PAGES.map(|page| self.read(FILE, page)) }
    }

    fn check(&self) -> Result<(), &'static str> {
        let cuts = self.cuts();
        let read_saved = |page| Some(self.read(cuts.slots?[cuts.slot_of(page)?], page));
        let size = cuts.saved.ok_or("the saved cut is lost")?.size;
        if (Contents { size, pages: PAGES.map(|page| read_saved(page).unwrap_or(0)) }) != self.committed {
            return Err("the saved cut differs from the file at its commit");
        }
        if self.namespace.replicas().equals_last_cut(FILE)
            && !cuts.is_restoring
            && self.contents() != self.committed
        {
            return Err("a sync would skip changes");
        }
        self.violation.map_or(Ok(()), Err)
    }
}
