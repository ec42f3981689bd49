//! File sizes and layouts: extension, truncation and hole punching.
//!
//! Truncation and hole punching assign a new generation to the affected pages. Unwritten pages of a
//! generation read as zeros, so no node has to overwrite any data.

use super::attr::{Inode, Layout, Piece, Time, pages};
use super::command::CommandResult;
use super::error::FsError;
use super::event::Event;
use super::inode::{File, PIECE_WEIGHT};
use super::limits::{FILE_BYTES_MAX, GENERATION_MAX, PIECES_MAX};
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
        if size < old && pages(size) < pages(old) {
            let first = u32::try_from(pages(size)).map_err(|_| FsError::FileTooLarge)?;
            self.update_layout(inode, |file| file.truncate(first))?;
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
            Event::LayoutChanged { inode, size, layout }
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
        }
        self.update_layout(inode, |file| match count {
            0 => file.truncate(first_page.max(end_page)),
            count => file.punch(first_page, count),
        })?;
        self.emit_layout_changed(inode)?;
        self.node_mut(inode)?.mark_modified(now);
        self.attr(inode)
    }

    /// Discards all pages past EOF.
    pub(super) fn discard_past_eof(&mut self, inode: Inode) -> Result<(), FsError> {
        let end_page =
            u32::try_from(pages(self.node(inode)?.file()?.size)).map_err(|_| FsError::FileTooLarge)?;
        self.update_layout(inode, |file| file.truncate(end_page))?;
        self.emit_layout_changed(inode)
    }

    fn emit_layout_changed(&mut self, inode: Inode) -> Result<(), FsError> {
        let file = self.node(inode)?.file()?;
        let (size, layout) = (file.size, file.layout.clone());
        self.emit(Event::LayoutChanged { inode, size, layout });
        Ok(())
    }

    /// Replaces a file's layout, if the snapshot budget allows it.
    fn update_layout(
        &mut self,
        inode: Inode,
        change: impl FnOnce(&File) -> Result<(Layout, u32), FsError>,
    ) -> Result<(), FsError> {
        let file = self.node(inode)?.file()?;
        let before = file.layout.pieces.len() * PIECE_WEIGHT;
        let (layout, generation) = change(file)?;
        let after = layout.pieces.len() * PIECE_WEIGHT;
        self.check_budget(after.saturating_sub(before))?;
        self.weight = self.weight + after - before;
        let file = self.file_mut(inode)?;
        (file.layout, file.generation) = (layout, generation);
        Ok(())
    }
}

impl File {
    /// Returns the layout with a new generation for all pages from `first` on, and that generation.
    fn truncate(&self, first: u32) -> Result<(Layout, u32), FsError> {
        let generation = self.next_generation()?;
        let mut pieces: Vec<Piece> =
            self.layout.pieces.iter().copied().filter(|piece| piece.first_page < first).collect();
        pieces.push(Piece { first_page: first, generation });
        bounded(pieces, generation)
    }

    /// Returns the layout with a new generation for a range of pages, and that generation.
    fn punch(&self, first: u32, pages: u32) -> Result<(Layout, u32), FsError> {
        let generation = self.next_generation()?;
        let end_page = first.checked_add(pages);
        let old = &self.layout.pieces;
        let mut pieces: Vec<Piece> = old.iter().copied().filter(|piece| piece.first_page < first).collect();
        pieces.push(Piece { first_page: first, generation });
        if let Some(end_page) = end_page {
            pieces.push(Piece { first_page: end_page, generation: self.layout.generation(end_page) });
            pieces.extend(old.iter().copied().filter(|piece| piece.first_page > end_page));
        }
        bounded(pieces, generation)
    }

    fn next_generation(&self) -> Result<u32, FsError> {
        if self.generation < GENERATION_MAX { Ok(self.generation + 1) } else { Err(FsError::LayoutFull) }
    }
}

fn bounded(pieces: Vec<Piece>, generation: u32) -> Result<(Layout, u32), FsError> {
    if pieces.len() > PIECES_MAX { Err(FsError::LayoutFull) } else { Ok((Layout { pieces }, generation)) }
}
