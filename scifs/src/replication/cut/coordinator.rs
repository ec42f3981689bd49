//! The work of the member that has a file's claim: taking a cut, or restoring the saved one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use roaring::RoaringBitmap;
use scios::limits::PAGE_BYTES;

use super::copy::{Run, read_pages, write_runs};
use super::plan::Plan;
use crate::namespace::cuts::{CutOp, FileCuts, group_pages};
use crate::namespace::limits::CUT_GROUPS_MAX;
use crate::namespace::{Inode, Layout, Namespace, Query, QueryResult, pages};
use crate::pager::File;
use crate::replication::flush::{Intents, first_failure};
use crate::replication::job::{Job, reply_to};
use crate::replication::limits::{CUT_BATCH_PAGES, CUT_FROZEN_PAGES_TARGET, CUT_PRECOPY_ROUNDS_MAX};
use crate::replication::participant::is_running;
use crate::replication::wire::{CutAction, CutStep, Outcome, ReplicationError};

/// The error after which an attempt is repeated if its goal still requires that.
const RETRY: ReplicationError = ReplicationError::Unreachable;

/// All methods block.
pub(super) struct Coordinator<'j, 'a> {
    job: &'j mut Job<'a>,
    inode: Inode,
    /// The log index of the claim.
    since: u64,
    file: Arc<File>,
    slots: [Arc<File>; 2],
    step_timeout: Duration,
}

impl<'j, 'a> Coordinator<'j, 'a> {
    pub(super) fn new(
        job: &'j mut Job<'a>,
        inode: Inode,
        since: u64,
        step_timeout: Duration,
    ) -> Result<Self, ReplicationError> {
        let [first, second] = job.read(|namespace| namespace.replicas().cuts(inode)?.slots).ok_or(RETRY)?;
        let open = |inode| job.store.file(inode)?.ok_or(RETRY);
        let file = open(inode)?;
        let slots = [open(first)?, open(second)?];
        Ok(Self { job, inode, since, file, slots, step_timeout })
    }

    /// Reads the file's cuts, or fails if the claim has become void.
    fn read_cuts<T>(&self, read: impl FnOnce(&FileCuts) -> T) -> Result<T, ReplicationError> {
        self.job.read(|namespace| {
            let cuts = namespace.replicas().cuts(self.inode).filter(|cuts| cuts.is_running(self.since));
            cuts.map(read).ok_or(RETRY)
        })
    }

    fn writers(&self) -> BTreeSet<u32> {
        self.job.read(|namespace| namespace.replicas().writers(self.inode).collect())
    }

    /// Returns the members that may have the file open or unflushed writes to it.
    fn users(&self) -> Result<BTreeSet<u32>, ReplicationError> {
        let view = self.job.view()?;
        let may_use = |namespace: &Namespace, member| {
            namespace.declared_by(member).contains(self.inode)
                || namespace.replicas().intent(self.inode, member).is_some()
        };
        let members = view.members().map(|member| member.number);
        Ok(self.job.read(|namespace| members.filter(|member| may_use(namespace, *member)).collect()))
    }

    /// Has members perform a step at the same time, and returns the pages that they list.
    fn run_step(
        &self,
        members: &BTreeSet<u32>,
        action: CutAction,
    ) -> Result<RoaringBitmap, ReplicationError> {
        // A flush may take long, which is harmless while the writers run.
        let timeout = match action {
            CutAction::Collect { freeze: false, .. } => self.job.store.namespace.timeout(),
            _ => self.step_timeout,
        };
        let mut listed = RoaringBitmap::new();
        let mut pending: Vec<_> = members.iter().map(|member| (*member, action)).collect();
        while !pending.is_empty() {
            let deadline = Instant::now() + timeout;
            let (sender, local_reply) = bounded(1);
            let mut calls = Vec::new();
            for (member, action) in std::mem::take(&mut pending) {
                let step = CutStep { inode: self.inode, since: self.since, action };
                if member == self.job.me {
                    // A step may wait for a frozen writer, and this thread must then be able to give up.
                    let sender = sender.clone();
                    let store = self.job.store;
                    store.participant.submit(store, step, move |reply| drop(sender.send(reply)));
                    calls.push((member, None));
                } else {
                    let call = self.job.call_within(member, &step, timeout).ok_or(RETRY)?;
                    calls.push((member, Some(call)));
                }
            }
            for (member, call) in calls {
                let reply = match call {
                    Some(call) => reply_to(call),
                    None => local_reply.recv_deadline(deadline).ok(),
                };
                let collected = reply.ok_or(RETRY)??;
                listed.extend(collected.pages);
                if let (Some(from), CutAction::Collect { freeze, .. }) = (collected.next, action) {
                    pending.push((member, CutAction::Collect { from, freeze }));
                }
            }
        }
        Ok(listed)
    }

    fn change(&self, op: CutOp) -> Outcome {
        self.job.change_cuts(self.inode, op).map(drop)
    }

    /// Returns the file's layout, once the pager has it or a later one.
    fn layout(&self) -> Result<Layout, ReplicationError> {
        let store = self.job.store;
        let Ok((index, QueryResult::File(info))) =
            store.namespace.query_local_with_index(&Query::File { inode: self.inode })
        else {
            return Err(RETRY);
        };
        store.pager.apply_info(&self.file, index, &info);
        Ok(info.layout)
    }
}

/// Taking a cut.
impl Coordinator<'_, '_> {
    pub(super) fn save(mut self) -> Outcome {
        let layout = self.layout()?;
        let mut plan = self.read_cuts(|cuts| Plan::new(cuts, layout))?;
        let mut pending = RoaringBitmap::new();
        if plan.is_full() {
            // A member may still be in a flush that ends its intent, and whose pages it would not list.
            pending |= self.collect(&self.users()?, false)?;
            pending |= self.data_pages()?;
        }
        for _ in 0..CUT_PRECOPY_ROUNDS_MAX {
            pending |= self.collect(&self.writers(), false)?;
            if pending.len() <= CUT_FROZEN_PAGES_TARGET {
                break;
            }
            self.copy(&mut plan, std::mem::take(&mut pending))?;
        }

        let mut frozen = BTreeSet::new();
        // A commit is ignored if another member has begun to write, or if the layout has changed.
        while self.job.read(|namespace| is_running(namespace, self.inode, self.since)) {
            let unfrozen = &self.writers() - &frozen;
            pending |= self.collect(&unfrozen, true)?;
            frozen.extend(unfrozen);
            if self.writers().is_subset(&frozen) {
                self.copy(&mut plan, std::mem::take(&mut pending))?;
                self.commit(&plan, &frozen)?;
            }
        }
        Ok(())
    }

    fn collect(&self, members: &BTreeSet<u32>, freeze: bool) -> Result<RoaringBitmap, ReplicationError> {
        self.run_step(members, CutAction::Collect { from: 0, freeze })
    }

    fn data_pages(&mut self) -> Result<RoaringBitmap, ReplicationError> {
        self.job.on_progress();
        let found = self.job.try_data_pages_in(&[(self.inode, 0..=u32::MAX)])?.ok_or(RETRY)?;
        let mut pages = RoaringBitmap::new();
        for run in found.values().flatten() {
            pages.insert_range(run.first..=run.last);
        }
        Ok(pages)
    }

    /// Copies pages to their spare slots, and flushes those.
    fn copy(&mut self, plan: &mut Plan, mut pages: RoaringBitmap) -> Outcome {
        pages |= plan.update_layout(self.layout()?);
        let pager = &self.job.store.pager;
        let slots = self.slots.each_ref().map(|slot| slot.inode());
        for batch in Vec::from_iter(pages).chunks(CUT_BATCH_PAGES) {
            let mut writes = Vec::new();
            for run in read_pages(pager, &self.file, batch)? {
                self.assign_slots(plan, &run, &mut writes)?;
                pager.io().recycle_buffer(run.data);
            }
            write_runs(pager, writes.into_iter().map(|(slot, run)| (&self.slots[slot], run)))?;
            first_failure(self.job.flush_with(&slots, true, Intents::Keep))?;
        }
        Ok(())
    }

    /// Adds a run to the plan, and its parts to the `writes` for their slots.
    fn assign_slots(&self, plan: &mut Plan, run: &Run, writes: &mut Vec<(usize, Run)>) -> Outcome {
        let is_zero: Vec<_> = run.data.chunks(PAGE_BYTES).map(|page| page == [0; PAGE_BYTES]).collect();
        let slots: Vec<_> = self.read_cuts(|cuts| {
            (run.first..=u32::MAX).zip(is_zero).map(|(page, is_zero)| plan.add(cuts, page, is_zero)).collect()
        })?;
        let mut position = 0;
        for same in slots.chunk_by(|a, b| a == b) {
            if let Some(slot) = same[0] {
                let data = run.data[position * PAGE_BYTES..][..same.len() * PAGE_BYTES].to_vec();
                writes.push((slot, Run { first: run.first + position as u32, data }));
            }
            position += same.len();
        }
        Ok(())
    }

    fn commit(&self, plan: &Plan, frozen: &BTreeSet<u32>) -> Outcome {
        let since = self.since;
        let mut groups = self.read_cuts(|cuts| plan.groups(cuts))?;
        while groups.len() > CUT_GROUPS_MAX {
            self.change(CutOp::Stage { since, groups: groups.split_off(groups.len() - CUT_GROUPS_MAX) })?;
        }
        let frozen = frozen.iter().copied().collect();
        self.change(CutOp::Commit { since, generation: plan.generation(), frozen, groups })
    }
}

/// Restoring the saved cut.
impl Coordinator<'_, '_> {
    pub(super) fn restore(mut self) -> Outcome {
        let since = self.since;
        self.run_step(&self.users()?, CutAction::Settle)?;
        // Nobody knows which pages the failed member has written, so all of them are replaced.
        self.change(CutOp::Clear { since })?;
        self.layout()?;
        let cuts = self.read_cuts(FileCuts::clone)?;
        let size = cuts.saved.map_or(0, |saved| saved.size);
        let numbers: Vec<_> = cuts.groups.keys().copied().collect();
        for numbers in numbers.chunks(CUT_BATCH_PAGES / group_pages(0).count()) {
            self.read_cuts(|_| ())?;
            let in_file = |page: &u32| u64::from(*page) < pages(size);
            let batch: Vec<_> =
                numbers.iter().flat_map(|number| group_pages(*number)).filter(in_file).collect();
            self.copy_back(&cuts, &batch, size)?;
            self.flush_restored(Intents::Keep)?;
        }
        self.flush_restored(Intents::End)?;
        self.change(CutOp::Restored { since })?;
        tracing::info!(inode = self.inode, size, "returned a file to its last cut");
        Ok(())
    }

    fn copy_back(&self, cuts: &FileCuts, pages: &[u32], size: u64) -> Outcome {
        let pager = &self.job.store.pager;
        let mut runs = Vec::new();
        for (index, slot) in self.slots.iter().enumerate() {
            let in_slot: Vec<_> =
                pages.iter().copied().filter(|page| cuts.slot_of(*page) == Some(index)).collect();
            runs.extend(read_pages(pager, slot, &in_slot)?);
        }
        for run in &mut runs {
            // The last page may contain an append whose size was not committed at the cut.
            let end = usize::try_from(size - run.offset()).unwrap_or(usize::MAX);
            if let Some(past_eof) = run.data.get_mut(end..) {
                past_eof.fill(0);
            }
        }
        write_runs(pager, runs.into_iter().map(|run| (&self.file, run)))
    }

    fn flush_restored(&mut self, intents: Intents) -> Outcome {
        match first_failure(self.job.flush_with(&[self.inode], true, intents)) {
            // The file is usable without replicas. This node's intent remains, and the slots have the data.
            Err(ReplicationError::Full) => Ok(()),
            outcome => outcome,
        }
    }
}
