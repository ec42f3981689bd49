//! File sizes and layouts: extension, truncation and hole punching.
//!
//! Truncation and hole punching assign a new generation to the affected pages. Unwritten pages of a
//! generation read as zeros, so no node has to overwrite any data.

use std::ops::RangeInclusive;

use super::attr::{Inode, Time, pages};
use super::command::CommandResult;
use super::error::FsError;
use super::event::Event;
use super::inode::PIECE_WEIGHT;
use super::limits::{FILE_BYTES_MAX, GENERATION_MAX};
use super::state::Namespace;

impl Namespace {
    pub(super) fn grow(
        &mut self,
        inode: Inode,
        size: u64,
        delegate: Option<u32>,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        if size > self.node(inode)?.file()?.size {
            self.set_size(inode, size)?;
        }
        self.grant_delegation(inode, delegate);
        self.node_mut(inode)?.mark_modified(now);
        self.attr(inode)
    }

    /// Extends or truncates a file. The caller updates the timestamps.
    pub(super) fn set_size(&mut self, inode: Inode, size: u64) -> Result<(), FsError> {
        let file = self.node(inode)?.file()?;
        if size > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge);
        }
        let (old, address) = (file.size, file.address);
        if size == old {
            return Ok(());
        }
        let mut dropped = Vec::new();
        if size < old && pages(size) < pages(old) {
            let first = u32::try_from(pages(size)).map_err(|_| FsError::FileTooLarge)?;
            dropped = self.start_generation(inode, first..=u32::MAX)?;
            self.truncate_replicas(inode, size);
        }
        // Shrinking a range cannot fail, so an error here never follows a layout change.
        if let Some(address) = address {
            self.addresses.resize(address, size)?;
        }
        let file = self.file_mut(inode)?;
        file.size = size;
        let layout = file.layout.clone();
        self.emit(if size > old {
            Event::Grown { inode, size }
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
    ) -> Result<CommandResult, FsError> {
        let end_page = u32::try_from(pages(self.node(inode)?.file()?.size)).unwrap_or(u32::MAX);
        if count == 0 {
            self.require_undelegated(inode)?;
            self.discard(inode, first_page.max(end_page)..=u32::MAX)?;
        } else {
            self.discard(inode, first_page..=first_page.saturating_add(count - 1))?;
        }
        self.node_mut(inode)?.mark_modified(now);
        self.attr(inode)
    }

    /// Discards all pages past EOF.
    pub(super) fn discard_past_eof(&mut self, inode: Inode) -> Result<(), FsError> {
        let end_page =
            u32::try_from(pages(self.node(inode)?.file()?.size)).map_err(|_| FsError::FileTooLarge)?;
        self.discard(inode, end_page..=u32::MAX)
    }

    /// Discards pages without changing the size.
    fn discard(&mut self, inode: Inode, pages: RangeInclusive<u32>) -> Result<(), FsError> {
        let dropped = self.start_generation(inode, pages)?;
        let file = self.node(inode)?.file()?;
        self.emit(Event::LayoutChanged { inode, size: file.size, layout: file.layout.clone(), dropped });
        Ok(())
    }

    /// Moves pages to a new generation, if the snapshot budget allows it. Returns the dropped generations.
    fn start_generation(
        &mut self,
        inode: Inode,
        pages: RangeInclusive<u32>,
    ) -> Result<Vec<RangeInclusive<u32>>, FsError> {
        let file = self.node(inode)?.file()?;
        if file.generation >= GENERATION_MAX {
            return Err(FsError::LayoutFull);
        }
        let generation = file.generation + 1;
        let mut layout = file.layout.clone();
        layout.assign(pages, generation);
        let dropped = layout.dropped_since(&file.layout);
        let before = file.layout.piece_count() * PIECE_WEIGHT;
        let after = layout.piece_count() * PIECE_WEIGHT;
        self.check_budget(after.saturating_sub(before))?;
        self.weight = self.weight + after - before;
        let file = self.file_mut(inode)?;
        file.layout = layout;
        file.generation = generation;
        Ok(dropped)
    }
}
