//! Writes a cut into the free blocks of an image, and commits it.

use std::fs::{File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use rustc_hash::FxHashMap;
use rustix::fs::{Advice, FlockOperation, OFlags};
use scifs_control::reports::checkpoint::{CutId, Progress, Summary};
use scios::limits::PAGE_BYTES;
use tempfile::NamedTempFile;

use super::format::{BLOCK_BYTES, Catalog, HEADER_COPIES, Header, Page, checksum};
use super::reader::LockedFile;
use super::space::FreeSpace;
use super::{Ancestry, ImageError};
use crate::checkpoint::source::{Batch, Cut, PageRange, PageStream, Source};
use crate::namespace::{ExportedBody, ExportedInode, pages};

/// Writeback starts after this many bytes, so that the disk works while more pages arrive.
const WRITEBACK_BYTES: u64 = 8 << 20;

/// How long a cut is retried after transient failures.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Stands for a streamed page of zeros until the catalog is complete. It is the block of a header.
const NO_BLOCK: u64 = 0;

const ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

#[derive(Clone, Copy, Debug, Default)]
pub struct WriteOptions {
    /// Reads all pages of the cluster, and so repairs any that are corrupt in the image.
    pub full: bool,
    /// Refuses to replace a checkpoint from which the new one does not descend.
    pub keep_unrelated: bool,
}

/// Replaces the checkpoint in an image, which is created if necessary. Reports the progress in bytes.
pub fn write(
    source: &dyn Source,
    path: &Path,
    options: WriteOptions,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Summary, ImageError> {
    let base = Base::open(path)?;
    let start = Instant::now();
    let (header, catalog, summary) = loop {
        let error = match base.write_cut(source, options, on_progress) {
            Ok(written) => break written,
            Err(error) => error,
        };
        base.release_space(&base.header, &base.catalog);
        if !matches!(&error, ImageError::Cut(cut) if cut.is_transient() && start.elapsed() < RETRY_TIMEOUT) {
            return Err(error);
        }
        std::thread::sleep(RETRY_INTERVAL);
    };
    // One copy is intact at any time. Once both are replaced, nothing refers to the previous checkpoint.
    (0..HEADER_COPIES).try_for_each(|block| base.write_header(block, &header))?;
    base.release_space(&header, &catalog);
    Ok(summary)
}

/// An image that is open for writing, and the checkpoint that it holds.
struct Base {
    image: LockedFile,
    header: Header,
    /// Empty before the first checkpoint.
    catalog: Catalog,
}

impl Base {
    fn open(path: &Path) -> Result<Self, ImageError> {
        if path.symlink_metadata().is_err() {
            Self::create(path)?;
        }
        Self::load(LockedFile::open(path, OFlags::RDWR, FlockOperation::NonBlockingLockExclusive)?)
    }

    /// Creates an image without a checkpoint, unless another writer does so first. The file gets its name only
    /// when it has its headers, because readers and writers would otherwise refuse it as a foreign file.
    fn create(path: &Path) -> Result<(), ImageError> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        let draft = NamedTempFile::new_in(parent).map_err(ImageError::io("create", path))?;
        let file = draft.as_file();
        for block in 0..HEADER_COPIES {
            file.write_all_at(&Header::default().encode(), block * BLOCK_BYTES)
                .map_err(ImageError::io("write", path))?;
        }
        file.sync_all().map_err(ImageError::io("write", path))?;
        if let Err(failure) = draft.persist_noclobber(path)
            && failure.error.kind() != ErrorKind::AlreadyExists
        {
            return Err(ImageError::io("create", path)(failure.error));
        }
        File::open(parent).and_then(|parent| parent.sync_all()).map_err(ImageError::io("sync", parent))
    }

    fn load(image: LockedFile) -> Result<Self, ImageError> {
        let (header, stale_copy) = image.header()?;
        let metadata = image.file.metadata().map_err(ImageError::io("open", &image.path))?;
        if metadata.uid() != rustix::process::geteuid().as_raw() {
            return Err(ImageError::Owner(image.path.clone()));
        }
        if metadata.mode() & 0o077 != 0 {
            let private = Permissions::from_mode(0o600);
            image.file.set_permissions(private).map_err(ImageError::io("change the mode of", &image.path))?;
        }
        let base = match header.sequence {
            0 => Self { image, header: Header::default(), catalog: Catalog::default() },
            _ => Self { catalog: image.catalog(&header)?, header, image },
        };
        // The copy may refer to blocks that are about to be reused.
        stale_copy.map(|block| base.write_header(block, &header)).transpose()?;
        Ok(base)
    }

    fn write(&self, block: u64, bytes: &[u8]) -> Result<(), ImageError> {
        self.image
            .file
            .write_all_at(bytes, block * BLOCK_BYTES)
            .map_err(ImageError::io("write", &self.image.path))
    }

    fn sync(&self) -> Result<(), ImageError> {
        self.image.file.sync_data().map_err(ImageError::io("write", &self.image.path))
    }

    fn write_header(&self, block: u64, header: &Header) -> Result<(), ImageError> {
        self.write(block, &header.encode()).and_then(|()| self.sync())
    }

    fn release_space(&self, header: &Header, catalog: &Catalog) {
        if let Err(error) = FreeSpace::new(header, catalog).release(&self.image.file) {
            tracing::debug!(%error, "cannot release the unused space of an image");
        }
    }

    /// Fails unless the cut with this root directory descends from the checkpoint in the image.
    fn check_descent(&self, root: &ExportedInode) -> Result<(), ImageError> {
        if root.attr.birth != self.catalog.root().birth {
            return Err(ImageError::Foreign(self.image.path.clone()));
        }
        // A node checks its image when it joins, so one without a stamp is an ancestor or was written since.
        if Ancestry::of(&self.catalog.tree[0]).is_stamped() && !Ancestry::of(root).includes(&self.catalog) {
            return Err(ImageError::Diverged(self.image.path.clone()));
        }
        Ok(())
    }

    /// Takes a cut and makes everything but its header durable.
    fn write_cut(
        &self,
        source: &dyn Source,
        options: WriteOptions,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<(Header, Catalog, Summary), ImageError> {
        let has_checkpoint = self.header.sequence > 0;
        let base_cut = (has_checkpoint && !options.full).then_some(CutId(self.header.cut));
        let (cut, stream) = source.open(base_cut)?;
        if cut.is_incremental && base_cut.is_none() {
            return Err(ImageError::InvalidCut("it is incremental, but has no base"));
        }
        if let Some(root) = cut.tree.first()
            && options.keep_unrelated
            && has_checkpoint
        {
            self.check_descent(root)?;
        }
        let id = cut.id;
        let total = cut.estimated_pages.saturating_mul(BLOCK_BYTES);
        let mut update = Update::new(self, cut);
        update.receive(stream, |done| on_progress(Progress { done, total: total.max(done) }))?;
        update.finish(id)
    }
}

/// A checkpoint that is being written.
struct Update<'a> {
    base: &'a Base,
    /// Until `finish`, it lists only the streamed pages, and all allocated pages as reserved.
    catalog: Catalog,
    space: FreeSpace,
    /// The blocks of the base by checksum, for a full cut, whose inode numbers may differ from the base's.
    by_checksum: FxHashMap<u64, u64>,
    summary: Summary,
}

impl<'a> Update<'a> {
    fn new(base: &'a Base, cut: Cut) -> Self {
        let known_files = if cut.is_incremental { &[] } else { base.catalog.pages.as_slice() };
        let known = known_files.iter().flatten();
        let time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let inodes = cut.tree.len() as u64;
        Self {
            base,
            space: FreeSpace::new(&base.header, &base.catalog),
            by_checksum: known.map(|page| (page.checksum, page.block)).collect(),
            summary: Summary { time, inodes, incremental: cut.is_incremental, ..Summary::default() },
            catalog: Catalog {
                pages: vec![Vec::new(); cut.tree.len()],
                tree: cut.tree,
                reserved: cut.allocated,
            },
        }
    }

    fn receive(
        &mut self,
        mut stream: Box<dyn PageStream>,
        mut on_read: impl FnMut(u64),
    ) -> Result<(), ImageError> {
        let image = &self.base.image;
        std::thread::scope(|scope| {
            let (start_writeback, requests) = crossbeam_channel::bounded(1);
            // The advice starts writeback, and drops the pages that earlier requests have cleaned.
            let advise = move || {
                requests.iter().try_for_each(|()| rustix::fs::fadvise(&image.file, 0, None, Advice::DontNeed))
            };
            let thread = std::thread::Builder::new().name("writeback".into()).spawn_scoped(scope, advise);
            thread.map_err(ImageError::io("start a thread to write", &image.path))?;
            let mut started_at = 0;
            while let Some(batch) = stream.next()? {
                self.store(batch)?;
                if self.summary.written_bytes - started_at >= WRITEBACK_BYTES {
                    started_at = self.summary.written_bytes;
                    // A request that is already queued covers these pages too.
                    let _ = start_writeback.try_send(());
                }
                self.summary.read_bytes += batch.data.len() as u64;
                on_read(self.summary.read_bytes);
            }
            Ok(())
        })
    }

    fn store(&mut self, batch: Batch<'_>) -> Result<(), ImageError> {
        let outside = ImageError::InvalidCut("a page is outside its file");
        let Some(position) = self.catalog.position(batch.inode) else { return Err(outside) };
        let size = self.catalog.tree[position].attr.size;
        let start = u64::from(batch.first_page) * BLOCK_BYTES;
        let end = start + batch.data.len() as u64;
        if !end.is_multiple_of(BLOCK_BYTES) || end / BLOCK_BYTES > pages(size).min(1 << u32::BITS) {
            return Err(outside);
        }
        if end <= size || batch.data.is_empty() {
            return self.store_pages(position, batch.first_page, batch.data);
        }
        let (whole, last) = batch.data.split_at(batch.data.len() - PAGE_BYTES);
        let mut tail = last.to_vec();
        tail[(size % BLOCK_BYTES) as usize..].fill(0);
        self.store_pages(position, batch.first_page, whole)?;
        self.store_pages(position, (size / BLOCK_BYTES) as u32, &tail)
    }

    fn store_pages(&mut self, position: usize, first_page: u32, data: &[u8]) -> Result<(), ImageError> {
        let base = &self.base.catalog;
        let in_base = if self.summary.incremental {
            base.position(self.catalog.tree[position].attr.inode)
        } else {
            None
        };
        let old_pages = in_base.map_or(&[][..], |position| &base.pages[position]);
        // The offset in `data` and the block of each page to write.
        let mut writes = Vec::new();
        for (number, contents) in data.chunks(PAGE_BYTES).enumerate() {
            let mut page = Page { index: first_page + number as u32, block: NO_BLOCK, checksum: 0 };
            if contents != ZEROS {
                page.checksum = checksum(contents);
                page.block = self.find_copy(old_pages, &page, contents).unwrap_or_else(|| {
                    let block = self.space.allocate(1);
                    writes.push((number * PAGE_BYTES, block));
                    block
                });
            }
            if page.block != NO_BLOCK || !old_pages.is_empty() {
                self.catalog.pages[position].push(page);
            }
        }
        for run in writes.chunk_by(|a, b| (a.0 + PAGE_BYTES, a.1 + 1) == *b) {
            let (offset, block) = run[0];
            self.base.write(block, &data[offset..][..run.len() * PAGE_BYTES])?;
        }
        self.summary.written_bytes += writes.len() as u64 * BLOCK_BYTES;
        Ok(())
    }

    /// Returns a block of the base that has these contents. Equal checksums do not prove that.
    fn find_copy(&self, old_pages: &[Page], page: &Page, contents: &[u8]) -> Option<u64> {
        let block = match old_pages.binary_search_by_key(&page.index, |old| old.index) {
            Ok(at) => (old_pages[at].checksum == page.checksum).then_some(old_pages[at].block)?,
            Err(_) => *self.by_checksum.get(&page.checksum)?,
        };
        let mut stored = ZEROS;
        (self.base.image.read(block, &mut stored).is_ok() && stored == contents).then_some(block)
    }

    /// Completes the catalog and writes it.
    fn finish(self, cut: CutId) -> Result<(Header, Catalog, Summary), ImageError> {
        let Self { base, mut catalog, mut space, mut summary, .. } = self;
        for (node, pages) in catalog.tree.iter().zip(&mut catalog.pages) {
            pages.sort_by_key(|page| page.index);
            if summary.incremental
                && let Some(old) = base.catalog.position(node.attr.inode)
            {
                *pages = merge(pages, surviving_pages(&base.catalog, old, node));
            }
        }
        catalog.check().map_err(ImageError::InvalidCut)?;
        catalog.reserved = reserved_without_data(&catalog);
        summary.data_bytes = catalog.data_bytes();
        let sequence = base.header.sequence.saturating_add(1);
        let mut header = Header { sequence, cut: cut.0, time: summary.time, ..base.header };
        if catalog != base.catalog {
            let bytes = catalog.encode().map_err(|_| ImageError::InvalidCut("it exceeds a limit"))?;
            header.catalog_bytes = bytes.len() as u64;
            header.catalog_checksum = checksum(&bytes);
            header.catalog_block = space.allocate(header.catalog_bytes.div_ceil(BLOCK_BYTES));
            base.write(header.catalog_block, &bytes)?;
            summary.written_bytes += header.catalog_bytes;
        }
        base.sync()?;
        Ok((header, catalog, summary))
    }
}

/// Returns the pages at a position of the base that have been neither truncated nor punched out since.
fn surviving_pages(base: &Catalog, position: usize, now: &ExportedInode) -> impl Iterator<Item = Page> {
    let before = &base.tree[position].body;
    let end = pages(now.attr.size);
    base.pages[position].iter().copied().filter(move |page| match (before, &now.body) {
        (ExportedBody::File { layout: old, .. }, ExportedBody::File { layout: new, .. }) => {
            u64::from(page.index) < end && old.generation(page.index) == new.generation(page.index)
        }
        _ => false,
    })
}

/// Returns the reserved pages for which the catalog has no contents. Restoring the others allocates them.
fn reserved_without_data(catalog: &Catalog) -> Vec<PageRange> {
    let mut reserved = Vec::new();
    for (position, stored) in catalog.pages.iter().enumerate() {
        for range in catalog.reserved_at(position) {
            let from = stored.partition_point(|page| page.index < range.first);
            let to = stored.partition_point(|page| page.index <= range.last);
            let mut next = Some(range.first);
            for page in &stored[from..to] {
                if let Some(first) = next.filter(|first| *first < page.index) {
                    reserved.push(PageRange { first, last: page.index - 1, ..*range });
                }
                next = page.index.checked_add(1);
            }
            if let Some(first) = next.filter(|first| *first <= range.last) {
                reserved.push(PageRange { first, ..*range });
            }
        }
    }
    reserved
}

/// Overlays the streamed pages on the old ones, and drops those that have become zeros.
fn merge(streamed: &[Page], old: impl Iterator<Item = Page>) -> Vec<Page> {
    let mut merged = Vec::with_capacity(streamed.len() + old.size_hint().1.unwrap_or(0));
    let mut old = old.peekable();
    for page in streamed {
        merged.extend(std::iter::from_fn(|| old.next_if(|old| old.index < page.index)));
        old.next_if(|old| old.index == page.index);
        merged.extend((page.block != NO_BLOCK).then_some(*page));
    }
    merged.extend(old);
    merged
}
