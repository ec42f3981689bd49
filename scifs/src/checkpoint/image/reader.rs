//! Opens an image, and reads its header, catalog and pages.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, Mode, OFlags, flock};
use rustix::io::Errno;
use scifs_control::reports::checkpoint::{Progress, Summary};
use scios::cluster::{DataVersion, SavePoint};
use scios::limits::PAGE_BYTES;

use super::format::{BLOCK_BYTES, BadHeader, Catalog, HEADER_BYTES, HEADER_COPIES, Header, Page, checksum};
use super::{Ancestry, ImageError};

/// The pages that one read verifies.
const VERIFY_PAGES: usize = 256;

/// A regular file on which this process holds a lock.
#[derive(Debug)]
pub(super) struct LockedFile {
    pub(super) file: File,
    pub(super) path: PathBuf,
}

impl LockedFile {
    pub(super) fn open(path: &Path, access: OFlags, lock: FlockOperation) -> Result<Self, ImageError> {
        // Opening a FIFO must not block.
        let file =
            rustix::fs::open(path, access | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::RUSR | Mode::WUSR);
        Self::lock(file.map_err(ImageError::io("open", path))?.into(), path, lock)
    }

    fn lock(file: File, path: &Path, lock: FlockOperation) -> Result<Self, ImageError> {
        if !file.metadata().map_err(ImageError::io("open", path))?.is_file() {
            return Err(ImageError::NotAnImage(path.into()));
        }
        match rustix::io::retry_on_intr(|| flock(&file, lock)) {
            Ok(()) => Ok(Self { file, path: path.into() }),
            Err(Errno::WOULDBLOCK) => Err(ImageError::Locked(path.into())),
            Err(errno) => Err(ImageError::io("lock", path)(errno)),
        }
    }

    pub(super) fn read(&self, block: u64, into: &mut [u8]) -> Result<(), ImageError> {
        self.file.read_exact_at(into, block * BLOCK_BYTES).map_err(ImageError::io("read", &self.path))
    }

    /// Returns the newest header, and the block of a copy that differs from it.
    pub(super) fn header(&self) -> Result<(Header, Option<u64>), ImageError> {
        let mut copies = [[0; HEADER_BYTES]; HEADER_COPIES as usize];
        for (block, copy) in (0..).zip(&mut copies) {
            self.file.read_at(copy, block * BLOCK_BYTES).map_err(ImageError::io("read", &self.path))?;
        }
        match copies.each_ref().map(Header::decode) {
            [Ok(first), Ok(second)] if second.sequence > first.sequence => Ok((second, Some(0))),
            [Ok(first), second] => Ok((first, (second != Ok(first)).then_some(1))),
            [Err(_), Ok(second)] => Ok((second, Some(0))),
            [Err(first), Err(second)] => Err(match first.max(second) {
                BadHeader::Magic => ImageError::NotAnImage(self.path.clone()),
                BadHeader::Checksum => self.corrupt("its header has a wrong checksum"),
                BadHeader::Version(version) => ImageError::Version { path: self.path.clone(), version },
            }),
        }
    }

    /// Reads and validates the catalog of a committed checkpoint.
    pub(super) fn catalog(&self, header: &Header) -> Result<Catalog, ImageError> {
        self.require_length(
            header.catalog_block.saturating_mul(BLOCK_BYTES).saturating_add(header.catalog_bytes),
        )?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(header.catalog_bytes as usize).map_err(ImageError::io("read", &self.path))?;
        bytes.resize(header.catalog_bytes as usize, 0);
        self.read(header.catalog_block, &mut bytes)?;
        if checksum(&bytes) != header.catalog_checksum {
            return Err(self.corrupt("its catalog has a wrong checksum"));
        }
        let catalog = Catalog::decode(&bytes).map_err(|_| self.corrupt("its catalog is malformed"))?;
        catalog.check().map_err(|what| self.corrupt(what))?;
        self.require_length(
            catalog.blocks().max().unwrap_or(0).saturating_add(1).saturating_mul(BLOCK_BYTES),
        )?;
        Ok(catalog)
    }

    fn require_length(&self, expected: u64) -> Result<(), ImageError> {
        let actual = self.file.metadata().map_err(ImageError::io("read", &self.path))?.len();
        if actual < expected {
            return Err(ImageError::Truncated { path: self.path.clone(), expected, actual });
        }
        Ok(())
    }

    fn corrupt(&self, what: impl Into<String>) -> ImageError {
        ImageError::Corrupt { path: self.path.clone(), what: what.into() }
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // Closing is not enough, because a forked child may have inherited the descriptor.
        let _ = flock(&self.file, FlockOperation::Unlock);
    }
}

/// An image that is open for reading, which excludes writers.
#[derive(Debug)]
pub struct Image {
    file: LockedFile,
    time: u64,
    catalog: Catalog,
}

impl Image {
    pub fn open(path: &Path) -> Result<Self, ImageError> {
        Self::load(LockedFile::open(path, OFlags::RDONLY, FlockOperation::NonBlockingLockShared)?)
    }

    /// Works like `open` for a file that another process has opened. `path` only appears in errors.
    pub fn from_file(file: File, path: &Path) -> Result<Self, ImageError> {
        Self::load(LockedFile::lock(file, path, FlockOperation::NonBlockingLockShared)?)
    }

    fn load(file: LockedFile) -> Result<Self, ImageError> {
        let (header, _) = file.header()?;
        if header.sequence == 0 {
            return Err(ImageError::Empty(file.path.clone()));
        }
        Ok(Self { catalog: file.catalog(&header)?, time: header.time, file })
    }

    pub fn path(&self) -> &Path {
        &self.file.path
    }

    /// Describes the checkpoint. The image does not record how it was written.
    pub fn summary(&self) -> Summary {
        let inodes = self.catalog.tree.len() as u64;
        let data_bytes = self.catalog.data_bytes();
        Summary { time: self.time, inodes, data_bytes, ..Summary::default() }
    }

    /// Ranks the image among those of other nodes, of which the greatest starts the cluster.
    pub fn version(&self) -> DataVersion {
        Ancestry::of(&self.catalog.tree[0]).version(&self.catalog, self.time)
    }

    /// Returns where a node with `state=` wrote the image. `ended` is a cluster whose end that node has seen.
    pub fn save_point(&self, ended: Option<u64>) -> Option<SavePoint> {
        Ancestry::of(&self.catalog.tree[0]).save_point(ended)
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Replaces the contents of `into` with those of `pages`, and checks their checksums.
    pub fn read(&self, pages: &[Page], into: &mut Vec<u8>) -> Result<(), ImageError> {
        into.resize(pages.len() * PAGE_BYTES, 0);
        let mut offset = 0;
        for run in pages.chunk_by(|a, b| a.block + 1 == b.block) {
            self.file.read(run[0].block, &mut into[offset..][..run.len() * PAGE_BYTES])?;
            offset += run.len() * PAGE_BYTES;
        }
        match pages.iter().zip(into.chunks(PAGE_BYTES)).find(|(page, data)| checksum(data) != page.checksum) {
            Some((page, _)) => Err(self.file.corrupt(format!("block {} has a wrong checksum", page.block))),
            None => Ok(()),
        }
    }

    /// Checks all pages, and reports the progress in bytes.
    pub fn verify(&self, mut on_progress: impl FnMut(Progress)) -> Result<(), ImageError> {
        let mut progress = Progress { done: 0, total: self.catalog.data_bytes() };
        let mut buffer = Vec::new();
        for pages in self.catalog.pages.iter().flat_map(|pages| pages.chunks(VERIFY_PAGES)) {
            self.read(pages, &mut buffer)?;
            progress.done += buffer.len() as u64;
            on_progress(progress);
        }
        Ok(())
    }
}

impl AsFd for Image {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.file.as_fd()
    }
}
