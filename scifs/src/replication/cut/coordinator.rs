//! The work of the member that has a file's claim: taking a cut, or restoring the saved one.

use std::collections::BTreeSet;
use std::time::Duration;

use roaring::RoaringBitmap;
use scios::limits::PAGE_BYTES;

use super::plan::Plan;
use crate::namespace::cuts::{CutOp, FileCuts, group_pages};
use crate::namespace::limits::CUT_GROUPS_MAX;
use crate::namespace::{Inode, Layout, Namespace, pages};
use crate::procedure::mutant;
use crate::replication::flush::{Intents, first_failure};
use crate::replication::host::{CutHost, PageData};
use crate::replication::job::Job;
use crate::replication::limits::{CUT_BATCH_PAGES, CUT_FROZEN_PAGES_TARGET, CUT_PRECOPY_ROUNDS_MAX};
use crate::replication::participant::is_running;
use crate::replication::wire::{CutAction, CutStep, Outcome, ReplicationError};

/// The error after which an attempt is repeated if its goal still requires that.
const RETRY: ReplicationError = ReplicationError::Unreachable;

pub(super) struct Coordinator<'j, 'a, H: CutHost> {
    job: &'j mut Job<'a, H>,
    inode: Inode,
    /// The log index of the claim.
    since: u64,
    file: H::File,
    slots: [H::File; 2],
    slot_inodes: [Inode; 2],
    step_timeout: Duration,
}

impl<'j, 'a, H: CutHost> Coordinator<'j, 'a, H> {
    pub(super) fn new(
        job: &'j mut Job<'a, H>,
        inode: Inode,
        since: u64,
        step_timeout: Duration,
    ) -> Result<Self, ReplicationError> {
        let [first, second] = job.read(|namespace| namespace.replicas().cuts(inode)?.slots).ok_or(RETRY)?;
        let open = |inode| job.host.open(inode)?.ok_or(RETRY);
        let file = open(inode)?;
        let slots = [open(first)?, open(second)?];
        Ok(Self { job, inode, since, file, slots, slot_inodes: [first, second], step_timeout })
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
        let may_use = |namespace: &Namespace, member| {
            namespace.declared_by(member).contains(self.inode)
                || namespace.replicas().intent(self.inode, member).is_some()
        };
        let members = self.job.host.members()?.into_iter().map(|member| member.number);
        Ok(self.job.read(|namespace| members.filter(|member| may_use(namespace, *member)).collect()))
    }

    /// Has members perform a step at the same time, and returns the pages that they list.
    async fn run_step(
        &self,
        members: &BTreeSet<u32>,
        action: CutAction,
    ) -> Result<RoaringBitmap, ReplicationError> {
        // A flush may take long, which is harmless while the writers run.
        let timeout = match action {
            CutAction::Collect { freeze: false, .. } => self.job.host.timeout(),
            _ => self.step_timeout,
        };
        let mut listed = RoaringBitmap::new();
        let mut pending: Vec<_> = members.iter().map(|member| (*member, action)).collect();
        while !pending.is_empty() {
            let mut calls = Vec::new();
            for (member, action) in std::mem::take(&mut pending) {
                let step = CutStep { inode: self.inode, since: self.since, action };
                // Even this node's step is a call. It may wait for a frozen writer, and the coordinator must
                // then be able to give up.
                calls.push((member, self.job.host.start_cut_step(member, step, timeout).ok_or(RETRY)?));
            }
            for (member, call) in calls {
                let collected = self.job.host.reply(call).await.ok_or(RETRY)??;
                listed.extend(collected.pages);
                if let (Some(from), CutAction::Collect { freeze, .. }) = (collected.next, action) {
                    pending.push((member, CutAction::Collect { from, freeze }));
                }
            }
        }
        Ok(listed)
    }

    async fn change(&self, op: CutOp) -> Outcome {
        self.job.change_cuts(self.inode, op).await.map(drop)
    }

    /// Returns the file's layout, once the pager has it or a later one.
    fn layout(&self) -> Result<Layout, ReplicationError> {
        self.job.host.layout(&self.file).ok_or(RETRY)
    }
}

/// Taking a cut.
impl<H: CutHost> Coordinator<'_, '_, H> {
    pub(super) async fn save(mut self) -> Outcome {
        let layout = self.layout()?;
        let mut plan = self.read_cuts(|cuts| Plan::new(cuts, layout))?;
        let mut pending = RoaringBitmap::new();
        if plan.is_full() {
            // A member may still be in a flush that ends its intent, and whose pages it would not list.
            pending |= self.collect(&self.users()?, false).await?;
            pending |= self.data_pages().await?;
        }
        for _ in 0..CUT_PRECOPY_ROUNDS_MAX {
            pending |= self.collect(&self.writers(), false).await?;
            if pending.len() <= CUT_FROZEN_PAGES_TARGET {
                break;
            }
            self.copy(&mut plan, std::mem::take(&mut pending)).await?;
        }

        let mut frozen = BTreeSet::new();
        // A commit is ignored if another member has begun to write, or if the layout has changed.
        while self.job.read(|namespace| is_running(namespace, self.inode, self.since)) {
            let unfrozen = &self.writers() - &frozen;
            pending |= self.collect(&unfrozen, !mutant!(self.job.host, ReportUnfrozenWriters)).await?;
            frozen.extend(unfrozen);
            if self.writers().is_subset(&frozen) {
                self.copy(&mut plan, std::mem::take(&mut pending)).await?;
                self.commit(&plan, &frozen).await?;
            }
        }
        Ok(())
    }

    async fn collect(
        &self,
        members: &BTreeSet<u32>,
        freeze: bool,
    ) -> Result<RoaringBitmap, ReplicationError> {
        self.run_step(members, CutAction::Collect { from: 0, freeze }).await
    }

    async fn data_pages(&mut self) -> Result<RoaringBitmap, ReplicationError> {
        self.job.on_progress();
        let found = self.job.try_data_pages_in(&[(self.inode, 0..=u32::MAX)]).await?.ok_or(RETRY)?;
        let mut pages = RoaringBitmap::new();
        for run in found.values().flatten() {
            pages.insert_range(run.first..=run.last);
        }
        Ok(pages)
    }

    /// Copies pages to their spare slots, and flushes those.
    async fn copy(&mut self, plan: &mut Plan, mut pages: RoaringBitmap) -> Outcome {
        let outdated = plan.update_layout(self.layout()?);
        if !mutant!(self.job.host, KeepCopiesOfDiscardedPages) {
            pages |= outdated;
        }
        let host = self.job.host;
        for batch in Vec::from_iter(pages).chunks(CUT_BATCH_PAGES) {
            let mut writes = Vec::new();
            for run in host.read_pages(&self.file, batch).await? {
                self.assign_slots(plan, &run, &mut writes)?;
                host.recycle(run.data);
            }
            host.write_pages(writes.into_iter().map(|(slot, run)| (&self.slots[slot], run)).collect())
                .await?;
            first_failure(self.job.flush_with(&self.slot_inodes, true, Intents::Keep).await)?;
        }
        Ok(())
    }

    /// Adds a run to the plan, and its parts to the `writes` for their slots.
    fn assign_slots(&self, plan: &mut Plan, run: &PageData, writes: &mut Vec<(usize, PageData)>) -> Outcome {
        let is_zero: Vec<_> = run.data.chunks(PAGE_BYTES).map(|page| page == [0; PAGE_BYTES]).collect();
        let slots: Vec<_> = self.read_cuts(|cuts| {
            (run.first..=u32::MAX).zip(is_zero).map(|(page, is_zero)| plan.add(cuts, page, is_zero)).collect()
        })?;
        let mut position = 0;
        for same in slots.chunk_by(|a, b| a == b) {
            if let Some(slot) = same[0] {
                let data = run.data[position * PAGE_BYTES..][..same.len() * PAGE_BYTES].to_vec();
                let first = run.first + position as u32;
                if mutant!(self.job.host, OverwriteSavedSlot) {
                    writes.push((1 - slot, PageData { first, data: data.clone() }));
                }
                writes.push((slot, PageData { first, data }));
            }
            position += same.len();
        }
        Ok(())
    }

    async fn commit(&self, plan: &Plan, frozen: &BTreeSet<u32>) -> Outcome {
        let since = self.since;
        let mut groups = self.read_cuts(|cuts| plan.groups(cuts))?;
        while groups.len() > CUT_GROUPS_MAX {
            self.change(CutOp::Stage { since, groups: groups.split_off(groups.len() - CUT_GROUPS_MAX) })
                .await?;
        }
        let frozen = frozen.iter().copied().collect();
        self.change(CutOp::Commit { since, generation: plan.generation(), frozen, groups }).await
    }
}

/// Restoring the saved cut.
impl<H: CutHost> Coordinator<'_, '_, H> {
    pub(super) async fn restore(mut self) -> Outcome {
        let since = self.since;
        self.run_step(&self.users()?, CutAction::Settle).await?;
        // Nobody knows which pages the failed member has written, so all of them are replaced.
        if !mutant!(self.job.host, RestoreWithoutClear) {
            self.change(CutOp::Clear { since }).await?;
        }
        self.layout()?;
        let cuts = self.read_cuts(FileCuts::clone)?;
        let size = cuts.saved.map_or(0, |saved| saved.size);
        let numbers: Vec<_> = cuts.groups.keys().copied().collect();
        for numbers in numbers.chunks(CUT_BATCH_PAGES / group_pages(0).count()) {
            self.read_cuts(|_| ())?;
            let in_file = |page: &u32| u64::from(*page) < pages(size);
            let batch: Vec<_> =
                numbers.iter().flat_map(|number| group_pages(*number)).filter(in_file).collect();
            self.copy_back(&cuts, &batch, size).await?;
            self.flush_restored(Intents::Keep).await?;
        }
        self.flush_restored(Intents::End).await?;
        self.change(CutOp::Restored { since }).await?;
        tracing::info!(inode = self.inode, size, "returned a file to its last cut");
        Ok(())
    }

    async fn copy_back(&self, cuts: &FileCuts, pages: &[u32], size: u64) -> Outcome {
        let host = self.job.host;
        let mut runs = Vec::new();
        for (index, slot) in self.slots.iter().enumerate() {
            let in_slot: Vec<_> =
                pages.iter().copied().filter(|page| cuts.slot_of(*page) == Some(index)).collect();
            runs.extend(host.read_pages(slot, &in_slot).await?);
        }
        for run in &mut runs {
            // The last page may contain an append whose size was not committed at the cut.
            let end = usize::try_from(size - run.offset()).unwrap_or(usize::MAX);
            if let Some(past_eof) = run.data.get_mut(end..) {
                past_eof.fill(0);
            }
        }
        host.write_pages(runs.into_iter().map(|run| (&self.file, run)).collect()).await
    }

    async fn flush_restored(&mut self, intents: Intents) -> Outcome {
        match first_failure(self.job.flush_with(&[self.inode], true, intents).await) {
            // The file is usable without replicas. This node's intent remains, and the slots have the data.
            Err(ReplicationError::Full) => Ok(()),
            outcome => outcome,
        }
    }
}
