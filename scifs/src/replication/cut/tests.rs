//! Simulates cuts with the real namespace and plan. Members write, truncate, take cuts, restore and fail in a
//! random order, one step at a time. Pages are numbers, and every copy between files is a step of its own.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringBitmap;
use scios::limits::PAGE_BYTES;

use super::Goal;
use super::plan::Plan;
use crate::namespace::cuts::{CutOp, FileCuts};
use crate::namespace::replicas::{ReplicaChange, ReplicaOp};
use crate::namespace::{
    AttrChanges, Command, Consistency, FileInfo, Inode, Namespace, NewInode, Query, QueryResult, ROOT,
    Rollback, RootAttrs, Time,
};

const FILE: Inode = 2;
/// These lie in the same group, in different groups and in different extents.
const PAGES: [u32; 6] = [0, 1, 63, 64, 512, 1030];
const NOW: Time = Time { seconds: 0, nanos: 0 };
const STEPS: usize = 600;

/// A deliberate mistake of the coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    ReportsUnfrozenWriters,
    KeepsCopiesOfDiscardedPages,
    OverwritesTheSavedSlot,
    DoesNotClear,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Contents {
    size: u64,
    pages: Vec<u64>,
}

#[derive(Default)]
struct Member {
    dirty: RoaringBitmap,
    /// The claim that it has joined, and the pages that it has listed.
    joined: Option<(u64, RoaringBitmap)>,
    is_frozen: bool,
    work: Option<Work>,
}

/// What a coordinator has done so far. It notices only at the end if its claim is void.
struct Work {
    since: u64,
    cuts: FileCuts,
    plan: Plan,
    pending: RoaringBitmap,
    frozen: BTreeSet<u32>,
    is_cleared: bool,
}

struct World {
    random: u64,
    bug: Option<Bug>,
    namespace: Namespace,
    members: BTreeMap<u32, Member>,
    /// The contents of pages, by inode, generation and index.
    pages: BTreeMap<(Inode, u32, u32), u64>,
    /// The file as it was at the last commit.
    committed: Contents,
    commits: usize,
    restorations: usize,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let size = 2048 * PAGE_BYTES as u64;
        let mut world = Self {
            random: seed,
            bug,
            namespace: Namespace::new(&RootAttrs { uid: 0, gid: 0, mode: 0o755, now: NOW }),
            members: (1..=3).map(|number| (number, Member::default())).collect(),
            pages: BTreeMap::new(),
            committed: Contents { size, pages: vec![0; PAGES.len()] },
            commits: 0,
            restorations: 0,
        };
        world.namespace.set_members(world.members.keys().copied().collect());
        let kind = NewInode::File {
            consistency: Consistency::Strict,
            address: None,
            size,
            delegate: None,
            replicas: 2,
            rollback: Rollback::Consistent,
        };
        world.run(&Command::Create {
            parent: ROOT,
            name: b"f".into(),
            kind,
            mode: 0,
            uid: 0,
            gid: 0,
            now: NOW,
        });
        world
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn any_member(&mut self) -> u32 {
        let position = self.below(self.members.len());
        *self.members.keys().nth(position).unwrap()
    }

    fn member(&mut self, number: u32) -> &mut Member {
        self.members.get_mut(&number).unwrap()
    }

    fn run(&mut self, command: &Command) -> u64 {
        let index = self.namespace.applied() + 1;
        self.namespace.apply(index, command);
        index
    }

    fn change(&mut self, op: CutOp) -> u64 {
        self.run(&Command::Cut { inode: FILE, op })
    }

    fn cuts(&self) -> &FileCuts {
        self.namespace.replicas().cuts(FILE).unwrap()
    }

    fn has_intent(&self, number: u32) -> bool {
        self.namespace.replicas().intent(FILE, number).is_some()
    }

    fn info(&self, inode: Inode) -> FileInfo {
        match self.namespace.query(&Query::File { inode }) {
            Ok(QueryResult::File(info)) => info,
            other => panic!("{other:?}"),
        }
    }

    fn read(&self, inode: Inode, page: u32) -> u64 {
        self.pages.get(&(inode, self.info(inode).layout.generation(page), page)).copied().unwrap_or(0)
    }

    fn write(&mut self, inode: Inode, page: u32, value: u64) {
        self.pages.insert((inode, self.info(inode).layout.generation(page), page), value);
    }

    fn contents(&self) -> Contents {
        Contents { size: self.info(FILE).attr.size, pages: PAGES.map(|page| self.read(FILE, page)).into() }
    }

    fn read_saved(&self, cuts: &FileCuts, page: u32) -> u64 {
        cuts.slot_of(page).map_or(0, |slot| self.read(cuts.slots.unwrap()[slot], page))
    }

    fn step(&mut self) -> Result<(), &'static str> {
        let number = self.any_member();
        let page = PAGES[self.below(PAGES.len())];
        match self.below(200) {
            0..20 => self.store(number, page),
            20..22 => {
                let size = Some(u64::from(page + 1) * PAGE_BYTES as u64);
                let changes = AttrChanges { size, ..AttrChanges::default() };
                self.run(&Command::SetAttr { inode: FILE, changes, now: NOW });
            }
            22..24 => _ = self.run(&Command::Punch { inode: FILE, first_page: page, pages: 512, now: NOW }),
            24 => self.replace(number),
            25..45 => self.leave_if_ended(number),
            _ => self.coordinate(number)?,
        }
        let cuts = self.cuts();
        let pages = PAGES.map(|page| self.read_saved(cuts, page)).into();
        if (Contents { size: cuts.saved.unwrap().size, pages }) != self.committed {
            return Err("the saved cut differs from the file at its commit");
        }
        if self.namespace.replicas().equals_last_cut(FILE)
            && !cuts.is_restoring
            && self.contents() != self.committed
        {
            return Err("a sync would skip changes");
        }
        Ok(())
    }

    fn store(&mut self, number: u32, page: u32) {
        let is_in_file = u64::from(page) * (PAGE_BYTES as u64) < self.info(FILE).attr.size;
        if self.member(number).is_frozen || self.cuts().is_restoring || !is_in_file {
            return;
        }
        if !self.has_intent(number) {
            let op = ReplicaOp::BeginWrites { member: number };
            self.run(&Command::ChangeReplicas(vec![ReplicaChange { inode: FILE, op }]));
        }
        let value = self.below(5) as u64;
        self.write(FILE, page, value);
        self.member(number).dirty.insert(page);
    }

    /// Lets a member fail, or leave without its record of dirty pages, and adds another.
    fn replace(&mut self, number: u32) {
        let next = self.members.keys().max().unwrap() + 1;
        self.members.remove(&number);
        self.members.insert(next, Member::default());
        self.namespace.skip(self.namespace.applied() + 1);
        if self.below(4) == 0 {
            self.namespace.on_handed_over(number);
        }
        self.namespace.set_members(self.members.keys().copied().collect());
        assert_eq!(Namespace::from_snapshot(&self.namespace.snapshot()).as_ref(), Ok(&self.namespace));
    }

    fn leave_if_ended(&mut self, number: u32) {
        let Some((since, _)) = self.members[&number].joined else { return };
        if self.cuts().is_running(since) {
            return;
        }
        let has_intent = self.has_intent(number);
        let member = self.member(number);
        let (_, taken) = member.joined.take().unwrap();
        if !std::mem::take(&mut member.is_frozen) || has_intent {
            member.dirty |= taken;
        }
    }

    fn coordinate(&mut self, number: u32) -> Result<(), &'static str> {
        let Some(mut work) = self.member(number).work.take() else {
            self.claim(number);
            return Ok(());
        };
        let is_done = if work.cuts.is_restoring { self.restore(&mut work)? } else { self.save(&mut work) };
        // A step may also time out.
        if is_done || self.below(40) == 0 {
            self.change(CutOp::Release { since: work.since });
        } else {
            self.member(number).work = Some(work);
        }
        Ok(())
    }

    fn claim(&mut self, number: u32) {
        let index = self.namespace.applied();
        if (Goal::Saved { index }).is_reached(self.namespace.replicas(), FILE) == Ok(true) {
            return;
        }
        let since = self.change(CutOp::Claim { member: number });
        if !self.cuts().is_running(since) {
            return;
        }
        let cuts = self.cuts().clone();
        let plan = Plan::new(&cuts, self.info(FILE).layout);
        let is_all = plan.is_full() || cuts.is_restoring;
        let pending = PAGES.into_iter().filter(|_| is_all).collect();
        self.member(number).work =
            Some(Work { since, cuts, plan, pending, frozen: BTreeSet::new(), is_cleared: false });
    }

    /// Performs any of the steps of a cut. The namespace must ignore a commit that comes too early.
    fn save(&mut self, work: &mut Work) -> bool {
        if let Some(page) = work.pending.min() {
            work.pending.remove(page);
            let value = self.read(FILE, page);
            if let Some(mut slot) = work.plan.add(&work.cuts, page, value == 0) {
                if self.bug == Some(Bug::OverwritesTheSavedSlot) {
                    self.write(work.cuts.slots.unwrap()[slot], page, value);
                    slot = work.cuts.slot_of(page).unwrap_or(slot);
                }
                self.write(work.cuts.slots.unwrap()[slot], page, value);
            }
            return false;
        }
        match self.below(8) {
            choice @ 0..4 => self.collect(work, choice > 0),
            4..6 => {
                let outdated = work.plan.update_layout(self.info(FILE).layout);
                if self.bug != Some(Bug::KeepsCopiesOfDiscardedPages) {
                    work.pending |= outdated;
                }
            }
            _ => return self.commit(work),
        }
        false
    }

    fn collect(&mut self, work: &mut Work, freeze: bool) {
        let number = self.any_member();
        self.leave_if_ended(number);
        if !self.cuts().is_running(work.since) || !self.has_intent(number) {
            return;
        }
        let member = self.member(number);
        let dirty = std::mem::take(&mut member.dirty);
        work.pending |= &dirty;
        member.joined.get_or_insert((work.since, RoaringBitmap::new())).1 |= dirty;
        member.is_frozen |= freeze;
        if freeze || self.bug == Some(Bug::ReportsUnfrozenWriters) {
            work.frozen.insert(number);
        }
    }

    fn commit(&mut self, work: &Work) -> bool {
        let since = work.since;
        let mut groups = work.plan.groups(&work.cuts);
        self.change(CutOp::Stage { since, groups: groups.split_off(groups.len() / 2) });
        let frozen = work.frozen.iter().copied().collect();
        let index = self.change(CutOp::Commit { since, generation: work.plan.generation(), frozen, groups });
        if self.cuts().saved.is_some_and(|saved| saved.index == index) {
            self.committed = self.contents();
            self.commits += 1;
        }
        !self.cuts().is_running(since)
    }

    fn restore(&mut self, work: &mut Work) -> Result<bool, &'static str> {
        let since = work.since;
        if !std::mem::replace(&mut work.is_cleared, true) {
            if self.bug != Some(Bug::DoesNotClear) {
                self.change(CutOp::Clear { since });
            }
        } else if let Some(page) = work.pending.min() {
            work.pending.remove(page);
            if work.cuts.slot_of(page).is_some() {
                self.write(FILE, page, self.read_saved(&work.cuts, page));
            }
        } else {
            self.change(CutOp::Restored { since });
            if !self.cuts().is_restoring {
                self.restorations += 1;
                if self.contents() != self.committed {
                    return Err("the restored file differs from the last cut");
                }
            }
            return Ok(true);
        }
        Ok(false)
    }
}

fn simulate(seed: u64, bug: Option<Bug>) -> Result<World, String> {
    let mut world = World::new(seed, bug);
    for step in 0..STEPS {
        world.step().map_err(|error| format!("seed {seed}, step {step}: {error}"))?;
    }
    Ok(world)
}

#[test]
fn file_returns_to_its_last_commit_whenever_members_fail() {
    let seeds = scios::sample_size(200, 20_000);
    let mut commits = 0;
    let mut restorations = 0;
    for seed in 0..seeds {
        let world = simulate(seed as u64, None).unwrap_or_else(|error| panic!("{error}"));
        commits += world.commits;
        restorations += world.restorations;
    }
    assert!(commits > seeds && restorations > seeds, "{commits} commits and {restorations} restorations");
}

#[test]
fn every_seeded_bug_is_caught() {
    for bug in [
        Bug::ReportsUnfrozenWriters,
        Bug::KeepsCopiesOfDiscardedPages,
        Bug::OverwritesTheSavedSlot,
        Bug::DoesNotClear,
    ] {
        assert!((0..1000).any(|seed| simulate(seed, Some(bug)).is_err()), "{bug:?}");
    }
}
