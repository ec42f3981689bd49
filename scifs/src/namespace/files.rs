//! The sizes, layouts and addresses of regular files: extension, truncation and hole punching.
//!
//! Truncation and hole punching assign a new generation to the affected pages. Unwritten pages of a
//! generation read as zeros, so no node has to overwrite any data.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::addresses::Addresses;
use super::attr::{Attr, Inode, Rollback, Time, pages};
use super::budget;
use super::command::{WriteReport, XattrMode};
use super::delegations::{Delegations, is_delegable};
use super::error::FsError;
use super::event::{Event, Resizer};
use super::inode::{File, PIECE_WEIGHT};
use super::inodes::Inodes;
use super::limits::{FILE_BYTES_MAX, GENERATION_MAX};
use super::orphans::Orphans;
use super::replicas::ReplicaTable;
use super::xattrs::{check_mode, parse_address};

/// Handles the commands that change or depend on the size of a regular file.
pub(super) struct Files<'a> {
    pub(super) inodes: &'a mut Inodes,
    pub(super) addresses: &'a mut Addresses,
    pub(super) delegations: &'a mut Delegations,
    pub(super) replicas: &'a mut ReplicaTable,
    pub(super) events: &'a mut Vec<Event>,
    pub(super) members: &'a BTreeSet<u32>,
    pub(super) orphans: &'a Orphans,
    /// The log index of the command.
    pub(super) index: u64,
}

impl Files<'_> {
    pub(super) fn grow(
        &mut self,
        inode: Inode,
        size: u64,
        delegate: Option<u32>,
        now: Time,
    ) -> Result<Attr, FsError> {
        self.check_not_restoring(inode)?;
        if size > self.inodes.file(inode)?.size {
            self.set_size(inode, size, Resizer::Write)?;
        }
        self.grant_delegation(inode, delegate);
        self.inodes.get_mut(inode)?.mark_modified(now);
        self.inodes.attr(inode)
    }

    /// Sets the size as truncate(2) does, which overrides the size that a delegation's holder has not yet
    /// reported. The caller updates the timestamps.
    pub(super) fn truncate(&mut self, inode: Inode, size: u64) -> Result<(), FsError> {
        self.check_not_restoring(inode)?;
        self.set_size(inode, size, Resizer::Truncation)?;
        self.delegations.invalidate_reports(inode, self.index);
        if size == 0 {
            let file = self.inodes.file_mut(inode)?;
            file.is_torn = false;
            file.has_write_error = false;
        }
        Ok(())
    }

    /// Discards all pages of a file that is returning to its last cut, and sets its size.
    pub(super) fn clear(&mut self, inode: Inode, size: u64) -> Result<(), FsError> {
        let dropped = self.start_generation(inode, 0..=u32::MAX)?;
        self.replicas.truncate(inode, 0);
        let file = self.inodes.file_mut(inode)?;
        // Another file may have taken the range that this one has given up since the cut.
        if let Some(address) = file.address
            && self.addresses.resize(address, size).is_err()
        {
            self.addresses.release(address);
            file.address = None;
        }
        file.size = size;
        self.events.push(Event::LayoutChanged { inode, size, layout: file.layout.clone(), dropped });
        Ok(())
    }

    pub(super) fn set_rollback(&mut self, inode: Inode, rollback: Rollback) -> Result<(), FsError> {
        match rollback {
            Rollback::Pages => self.check_not_restoring(inode)?,
            Rollback::Consistent => self.require_undelegated(inode)?,
        }
        self.inodes.file_mut(inode)?.rollback = rollback;
        Ok(())
    }

    pub(super) fn check_not_restoring(&self, inode: Inode) -> Result<(), FsError> {
        if self.replicas.cuts.is_restoring(inode) { Err(FsError::RollingBack) } else { Ok(()) }
    }

    pub(super) fn grant_delegation(&mut self, inode: Inode, delegate: Option<u32>) {
        if let Some(member) = delegate
            && self.members.contains(&member)
            && is_delegable(self.inodes, inode)
        {
            self.delegations.grant(inode, member, self.index);
        }
    }

    /// Applies a member's write report, unless the file has been deleted.
    pub(super) fn report_writes(&mut self, member: u32, report: &WriteReport) {
        if self.delegations.accepts_report(report.inode, member, report.index) {
            self.apply_reported_size(report);
        }
        // Write times are reported lazily, so `mtime` may have been set after the write.
        if let Some(written) = report.written
            && let Ok(node) = self.inodes.get_mut(report.inode)
            && written > node.mtime_set_at
        {
            node.mark_modified(written);
        }
    }

    fn apply_reported_size(&mut self, report: &WriteReport) {
        let inode = report.inode;
        let has_grown = self.inodes.attr(inode).is_ok_and(|attr| attr.size < report.size);
        if has_grown && let Err(error) = self.set_size(inode, report.size, Resizer::Write) {
            // A file without an address can fail only by exceeding the maximum size.
            tracing::error!(%error, inode, "delegation holder reported an invalid size");
        }
        if self.delegations.is_suspended(inode, self.members) {
            if let Err(error) = self.require_undelegated(inode) {
                tracing::warn!(inode, %error, "failed to discard writes past EOF");
            }
        } else if !report.keep_delegation {
            self.delegations.remove(inode);
        }
    }

    /// Makes the replicated size final: ends a suspended delegation, and fails if there is an active one.
    fn require_undelegated(&mut self, inode: Inode) -> Result<(), FsError> {
        let Some(holder) = self.delegations.holder(inode) else { return Ok(()) };
        if self.members.contains(&holder) {
            return Err(FsError::SizeDelegated { holder, inode });
        }
        // Pages past EOF must read as zeros.
        self.discard_past_eof(inode)?;
        self.delegations.remove(inode);
        Ok(())
    }

    /// Returns a file's address, assigning one if it has none.
    pub(super) fn assign_address(&mut self, inode: Inode) -> Result<u64, FsError> {
        let File { size, address, .. } = *self.inodes.file(inode)?;
        if let Some(address) = address {
            return Ok(address);
        }
        self.require_undelegated(inode)?;
        let address = self.addresses.allocate(inode, size)?;
        self.inodes.file_mut(inode)?.address = Some(address);
        Ok(address)
    }

    /// Moves an empty file to the address in `text`, a value of `user.scifs.address`.
    pub(super) fn set_address(&mut self, inode: Inode, text: &[u8], mode: XattrMode) -> Result<(), FsError> {
        let File { size, address: old, .. } = *self.inodes.file(inode)?;
        self.require_undelegated(inode)?;
        let address = parse_address(text).ok_or(FsError::BadAddress)?;
        check_mode(old.is_some(), mode)?;
        if size != 0 {
            return Err(FsError::NotEmptyFile);
        }
        // A deleted file lasts until every member has closed it. Handing its address over in one step lets
        // its owner replace it without another file taking the address in between.
        let uid = self.inodes.get(inode)?.uid;
        if let Err(FsError::Overlaps { address: start, inode: holder }) =
            self.addresses.check(address, 0, old)
            && self.orphans.contains(holder)
            && (uid == 0 || uid == self.inodes.get(holder)?.uid)
        {
            self.inodes.file_mut(holder)?.address = None;
            self.addresses.release(start);
        }
        // Check first, so that the file keeps its old range if the new one is taken.
        self.addresses.check(address, 0, old)?;
        if let Some(old) = old {
            self.addresses.release(old);
        }
        self.addresses.claim(inode, address, 0)?;
        self.inodes.file_mut(inode)?.address = Some(address);
        Ok(())
    }

    /// Extends or truncates a file. The caller updates the timestamps.
    ///
    /// Unless the file grows, this discards all pages past the new EOF, even if the size stays the same. That
    /// is how programs give back what they have reserved with FALLOC_FL_KEEP_SIZE.
    fn set_size(&mut self, inode: Inode, size: u64, resizer: Resizer) -> Result<(), FsError> {
        let file = self.inodes.file(inode)?;
        if size > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge);
        }
        let File { size: old, address, .. } = *file;
        let mut dropped = Vec::new();
        // A file of the maximum size has no page past EOF.
        if size <= old
            && let Ok(first) = u32::try_from(pages(size))
        {
            dropped = self.start_generation(inode, first..=u32::MAX)?;
            self.replicas.truncate(inode, size);
        }
        // Shrinking a range cannot fail, so an error here never follows a layout change.
        if let Some(address) = address {
            self.addresses.resize(address, size)?;
        }
        let file = self.inodes.file_mut(inode)?;
        file.size = size;
        let layout = file.layout.clone();
        self.events.push(if size > old {
            Event::Grown { inode, size, resizer }
        } else {
            Event::LayoutChanged { inode, size, layout, dropped }
        });
        Ok(())
    }

    pub(super) fn punch(
        &mut self,
        inode: Inode,
        first_page: u32,
        count: u32,
        now: Time,
    ) -> Result<Attr, FsError> {
        self.check_not_restoring(inode)?;
        let end_page = u32::try_from(pages(self.inodes.file(inode)?.size)).unwrap_or(u32::MAX);
        if count == 0 {
            self.require_undelegated(inode)?;
            self.discard(inode, first_page.max(end_page)..=u32::MAX)?;
        } else {
            self.discard(inode, first_page..=first_page.saturating_add(count - 1))?;
        }
        self.inodes.get_mut(inode)?.mark_modified(now);
        self.inodes.attr(inode)
    }

    /// Discards all pages past EOF.
    fn discard_past_eof(&mut self, inode: Inode) -> Result<(), FsError> {
        let end_page =
            u32::try_from(pages(self.inodes.file(inode)?.size)).map_err(|_| FsError::FileTooLarge)?;
        self.discard(inode, end_page..=u32::MAX)
    }

    /// Discards pages without changing the size.
    pub(super) fn discard(&mut self, inode: Inode, pages: RangeInclusive<u32>) -> Result<(), FsError> {
        let dropped = self.start_generation(inode, pages)?;
        let file = self.inodes.file(inode)?;
        self.events.push(Event::LayoutChanged {
            inode,
            size: file.size,
            layout: file.layout.clone(),
            dropped,
        });
        Ok(())
    }

    /// Moves pages to a new generation, if the snapshot budget allows it. Returns the dropped generations.
    fn start_generation(
        &mut self,
        inode: Inode,
        pages: RangeInclusive<u32>,
    ) -> Result<Vec<RangeInclusive<u32>>, FsError> {
        let file = self.inodes.file(inode)?;
        if file.generation >= GENERATION_MAX {
            return Err(FsError::LayoutFull);
        }
        let generation = file.generation + 1;
        let mut layout = file.layout.clone();
        layout.assign(pages, generation);
        let dropped = layout.dropped_since(&file.layout);
        let before = file.layout.piece_count() * PIECE_WEIGHT;
        let after = layout.piece_count() * PIECE_WEIGHT;
        budget::check(self.inodes, self.replicas, after.saturating_sub(before))?;
        self.inodes.set_layout(inode, layout, generation)?;
        Ok(dropped)
    }
}
