//! Tests of the image format, with a file system in memory as the source.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

use parking_lot::Mutex;
use scifs_control::reports::checkpoint::{CutId, Summary};
use scios::limits::PAGE_BYTES;

use super::format::{HEADER_BYTES, Header, checksum};
use super::*;
use crate::checkpoint::source::{Batch, Cut, PageRange, PageStream, Source};
use crate::namespace::{
    AttrChanges, Command, Consistency, Inode, Namespace, NewInode, ROOT, RootAttrs, Time,
};

const FILE: Inode = 2;
const PAGE: u64 = PAGE_BYTES as u64;

/// One file, whose pages are each filled with one 16-bit value.
struct Model {
    namespace: Namespace,
    pages: BTreeMap<u32, u16>,
    /// The last cut, and the pages that were written since.
    changes: Mutex<(u64, Vec<u32>)>,
    /// Ends the next stream instead of its completion.
    failure: Mutex<Option<CutError>>,
}

struct Stream {
    batches: Vec<(u32, Vec<u8>)>,
    current: Vec<u8>,
    failure: Option<CutError>,
}

impl PageStream for Stream {
    fn next(&mut self) -> Result<Option<Batch<'_>>, CutError> {
        let Some((first_page, data)) = self.batches.pop() else {
            return self.failure.take().map_or(Ok(None), Err);
        };
        self.current = data;
        Ok(Some(Batch { inode: FILE, first_page, data: &self.current }))
    }
}

impl Source for Model {
    fn open(&self, base: Option<CutId>) -> Result<(Cut, Box<dyn PageStream>), CutError> {
        let mut changes = self.changes.lock();
        let last = changes.0;
        let written = std::mem::take(&mut changes.1);
        changes.0 += 1;
        let is_incremental = base == Some(CutId(last));
        let pages: Vec<_> =
            self.pages.iter().filter(|(index, _)| !is_incremental || written.contains(index)).collect();
        let runs = pages.chunk_by(|a, b| a.0 + 1 == *b.0).flat_map(|run| run.chunks(7));
        let batches =
            runs.map(|run| (*run[0].0, run.iter().flat_map(|(_, value)| fill(**value)).collect())).collect();
        let indices: Vec<u32> = self.pages.keys().copied().collect();
        let range = |run: &[u32]| PageRange { inode: FILE, first: run[0], last: run[run.len() - 1] };
        let allocated = indices.chunk_by(|a, b| a + 1 == *b).map(range).collect();
        let tree = self.namespace.export();
        let cut = Cut { id: CutId(last + 1), is_incremental, tree, allocated, estimated_pages: 0 };
        Ok((cut, Box::new(Stream { batches, current: Vec::new(), failure: self.failure.lock().take() })))
    }
}

fn fill(value: u16) -> Vec<u8> {
    value.to_le_bytes().repeat(PAGE_BYTES / 2)
}

impl Model {
    /// Creates a file of `size` bytes, in which the first `pages` pages have distinct contents.
    fn new(size: u64, pages: u16) -> Self {
        let now = Time::default();
        let namespace = Namespace::new(&RootAttrs { uid: 0, gid: 0, mode: 0o755, now });
        let pages = (0..pages).map(|index| (index.into(), index + 1)).collect();
        let mut model = Self { namespace, pages, changes: Mutex::default(), failure: Mutex::default() };
        let kind = NewInode::File {
            consistency: Consistency::Strict,
            address: None,
            size,
            delegate: None,
            replicas: 1,
            rollback: crate::namespace::Rollback::Pages,
        };
        model.run(&Command::Create {
            parent: ROOT,
            name: b"f".into(),
            kind,
            mode: 0o644,
            uid: 0,
            gid: 0,
            now,
        });
        model
    }

    fn run(&mut self, command: &Command) {
        self.namespace.apply(self.namespace.applied() + 1, command).result.unwrap();
    }

    fn set(&mut self, page: u32, value: u16) {
        self.pages.insert(page, value);
        self.changes.get_mut().1.push(page);
    }

    fn resize(&mut self, pages: u32) {
        let changes = AttrChanges { size: Some(u64::from(pages) * PAGE), ..AttrChanges::default() };
        self.run(&Command::SetAttr { inode: FILE, changes, now: Time::default() });
        self.pages.retain(|index, _| *index < pages);
    }

    fn write(&self, path: &Path) -> Result<Summary, ImageError> {
        write(self, path, WriteOptions::default(), &mut |_| {})
    }

    fn contents(&self) -> BTreeMap<u32, Vec<u8>> {
        self.pages
            .iter()
            .filter(|(_, value)| **value != 0)
            .map(|(index, value)| (*index, fill(*value)))
            .collect()
    }

    fn assert_matches(&self, path: &Path) {
        assert_eq!(Image::open(path).unwrap().catalog().tree, self.namespace.export());
        assert!(read(path).unwrap() == self.contents());
    }
}

fn read(path: &Path) -> Result<BTreeMap<u32, Vec<u8>>, ImageError> {
    let image = Image::open(path)?;
    let mut data = Vec::new();
    let pages = &image.catalog().pages[1];
    image.read(pages, &mut data)?;
    Ok(pages.iter().zip(data.chunks(PAGE_BYTES)).map(|(page, data)| (page.index, data.to_vec())).collect())
}

/// Returns a directory in memory, where syncing is fast, and the path of an image in it.
fn temp_image() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = dir.path().join("image");
    (dir, path)
}

fn allocated_pages(path: &Path) -> u64 {
    path.metadata().unwrap().blocks() * 512 / PAGE
}

#[test]
fn holes_and_zero_pages_take_no_space() {
    let ((_dir, path), mut model) = (temp_image(), Model::new(1 << 44, 10));
    for page in 10..500 {
        model.set(page, 0);
    }
    model.set(u32::MAX, 7);
    assert_eq!(model.write(&path).unwrap().data_bytes, 11 * PAGE);
    model.assert_matches(&path);
    assert_eq!(allocated_pages(&path), 2 + 11 + 1);
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn allocated_pages_without_data_are_recorded_as_reserved() {
    let (_dir, path) = temp_image();
    let mut model = Model::new(1 << 44, 10);
    let reserved = |model: &Model| {
        model.write(&path).unwrap();
        let image = Image::open(&path).unwrap();
        Vec::from_iter(image.catalog().reserved_at(1).iter().map(|range| range.first..=range.last))
    };
    for page in [0, 4, 5, 9, 10, 20, u32::MAX] {
        model.set(page, 0);
    }
    assert_eq!(reserved(&model), [0..=0, 4..=5, 9..=10, 20..=20, u32::MAX..=u32::MAX]);
    model.set(4, 7);
    model.set(8, 0);
    model.resize(15);
    assert_eq!(reserved(&model), [0..=0, 5..=5, 8..=10]);
}

#[test]
fn bytes_past_eof_are_not_stored() {
    let ((_dir, path), model) = (temp_image(), Model::new(PAGE + 2, 2));
    model.write(&path).unwrap();
    let mut expected = model.contents();
    expected.get_mut(&1).unwrap()[2..].fill(0);
    assert!(read(&path).unwrap() == expected);
}

#[test]
fn repeated_checkpoints_write_only_changes_and_reuse_space() {
    let ((_dir, path), mut model) = (temp_image(), Model::new(200 * PAGE, 200));
    model.write(&path).unwrap();
    assert_eq!(model.write(&path).unwrap().written_bytes, 0);
    for round in 0..30 {
        for step in 0..10 {
            model.set((round * 7 + step * 19) % 200, (1000 + round * 10 + step) as u16);
        }
        let summary = model.write(&path).unwrap();
        assert!(summary.incremental && summary.written_bytes / PAGE == 10, "{summary:?}");
        model.assert_matches(&path);
        assert!(path.metadata().unwrap().len() <= (2 + 200 + 10 + 2) * PAGE);
    }
    // A new cluster knows no base.
    model.changes.get_mut().0 = 1000;
    let summary = model.write(&path).unwrap();
    assert_eq!((summary.incremental, summary.read_bytes, summary.written_bytes), (false, 200 * PAGE, 0));
}

#[test]
fn truncated_punched_and_zeroed_pages_do_not_return() {
    let ((_dir, path), mut model) = (temp_image(), Model::new(1000 * PAGE, 1000));
    model.write(&path).unwrap();
    model.resize(20);
    model.resize(900);
    model.run(&Command::Punch { inode: FILE, first_page: 4, pages: 3, now: Time::default() });
    model.pages.retain(|index, _| !(4..7).contains(index));
    model.set(5, 5000);
    model.set(9, 0);
    assert!(model.write(&path).unwrap().incremental);
    model.assert_matches(&path);
    assert!(allocated_pages(&path) < 30);
}

#[test]
fn a_failed_checkpoint_leaves_the_previous_one() {
    let ((_dir, path), mut model) = (temp_image(), Model::new(50 * PAGE, 50));
    let fail = |model: &Model, error| *model.failure.lock() = Some(error);
    fail(&model, CutError::Connection("closed".into()));
    model.write(&path).unwrap_err();
    assert!(matches!(Image::open(&path), Err(ImageError::Empty(_))));
    model.write(&path).unwrap();
    let before = model.contents();
    for page in 0..50 {
        model.set(page, 99);
    }
    fail(&model, CutError::Connection("closed".into()));
    model.write(&path).unwrap_err();
    assert!(read(&path).unwrap() == before);
    assert_eq!(allocated_pages(&path), 2 + 50 + 1);
    fail(&model, CutError::Interrupted("a node joined".into()));
    model.write(&path).unwrap();
    model.assert_matches(&path);
}

#[test]
fn a_crash_between_the_header_copies_commits() {
    let ((_dir, path), mut model) = (temp_image(), Model::new(8 * PAGE, 8));
    model.write(&path).unwrap();
    let old = std::fs::read(&path).unwrap();
    model.set(3, 99);
    model.write(&path).unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[PAGE_BYTES..][..HEADER_BYTES].copy_from_slice(&old[..HEADER_BYTES]);
    std::fs::write(&path, &bytes).unwrap();
    model.assert_matches(&path);
    *model.failure.lock() = Some(CutError::Connection("closed".into()));
    model.write(&path).unwrap_err();
    assert_eq!(std::fs::read(&path).unwrap()[PAGE_BYTES..][..HEADER_BYTES], bytes[..HEADER_BYTES]);
}

#[test]
fn no_corruption_or_truncation_yields_wrong_data() {
    let ((_dir, path), mut model) = (temp_image(), Model::new(3 * PAGE, 3));
    model.write(&path).unwrap();
    model.set(1, 99);
    model.write(&path).unwrap();
    let good = std::fs::read(&path).unwrap();
    let mut errors = [0, 0];
    for offset in (0..good.len()).filter(|offset| offset % PAGE_BYTES < 200 || offset % 509 == 0) {
        let mut flipped = good.clone();
        flipped[offset] ^= 1 << (offset % 8);
        for (bytes, errors) in [&flipped[..], &good[..offset]].into_iter().zip(&mut errors) {
            std::fs::write(&path, bytes).unwrap();
            match read(&path) {
                Ok(_) => model.assert_matches(&path),
                Err(ImageError::Corrupt { .. } | ImageError::Truncated { .. }) => *errors += 1,
                Err(error) => assert!(bytes.len() < 8, "{offset}: {error}"),
            }
        }
    }
    assert!(errors[0] > 600 && errors[1] > 1400, "{errors:?}");
}

#[test]
fn a_malformed_catalog_with_a_valid_checksum_does_not_panic() {
    let ((_dir, path), mut model) = (temp_image(), Model::new(3 * PAGE, 2));
    model.set(2, 0);
    model.write(&path).unwrap();
    let good = std::fs::read(&path).unwrap();
    let mut header = Header::decode(good.first_chunk().unwrap()).unwrap();
    let catalog =
        (header.catalog_block * PAGE) as usize..(header.catalog_block * PAGE + header.catalog_bytes) as usize;
    for (offset, value) in
        catalog.clone().flat_map(|offset| [0, 1, 2, 0x7f, 0xff].map(|value| (offset, value)))
    {
        let mut bytes = good.clone();
        bytes[offset] = value;
        header.catalog_checksum = checksum(&bytes[catalog.clone()]);
        bytes[..HEADER_BYTES].copy_from_slice(&header.encode());
        std::fs::write(&path, bytes).unwrap();
        let verified = Image::open(&path).and_then(|image| image.verify(|_| {}));
        assert!(matches!(verified, Ok(()) | Err(ImageError::Corrupt { .. } | ImageError::Truncated { .. })));
    }
}

#[test]
fn a_full_checkpoint_repairs_corrupt_pages() {
    let ((_dir, path), model) = (temp_image(), Model::new(4 * PAGE, 4));
    model.write(&path).unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[3 * PAGE_BYTES] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    read(&path).unwrap_err();
    write(&model, &path, WriteOptions { full: true, keep_unrelated: true }, &mut |_| {}).unwrap();
    model.assert_matches(&path);
}

#[test]
fn other_files_are_never_overwritten() {
    let ((dir, path), model) = (temp_image(), Model::new(PAGE, 1));
    for contents in [&b""[..], b"a thesis", &[0; 3 * PAGE_BYTES]] {
        std::fs::write(&path, contents).unwrap();
        assert!(matches!(model.write(&path), Err(ImageError::NotAnImage(_))));
        assert_eq!(std::fs::read(&path).unwrap(), contents);
    }
    assert!(matches!(model.write(Path::new("/dev/null")), Err(ImageError::NotAnImage(_))));
    model.write(dir.path()).unwrap_err();
}

#[test]
fn a_writer_excludes_other_users_of_the_image_and_makes_it_private() {
    let ((_dir, path), model) = (temp_image(), Model::new(PAGE, 1));
    let mut attempts = Vec::new();
    let mut interfere = |_| attempts.extend([Model::new(0, 0).write(&path).err(), Image::open(&path).err()]);
    write(&model, &path, WriteOptions::default(), &mut interfere).unwrap();
    assert!(matches!(attempts[..], [Some(ImageError::Locked(_)), Some(ImageError::Locked(_))]));
    let reader = Image::open(&path).unwrap();
    assert!(matches!(model.write(&path), Err(ImageError::Locked(_))));
    drop(reader);
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
    model.write(&path).unwrap();
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_new_image_is_never_seen_without_its_header() {
    for _ in 0..200 {
        let (_dir, path) = temp_image();
        std::thread::scope(|scope| {
            scope.spawn(|| Model::new(PAGE, 1).write(&path));
            let length = loop {
                if let Ok(metadata) = path.metadata() {
                    break metadata.len();
                }
            };
            assert!(length > PAGE);
        });
    }
}

#[test]
fn the_format_is_stable() {
    use crate::namespace::{Attr, ExportedBody, ExportedInode, Kind, Layout};
    let header =
        Header { sequence: 1, cut: 2, time: 3, catalog_block: 4, catalog_bytes: 5, catalog_checksum: 6 };
    let words = [1u64, 1, 2, 3, 4, 5, 6].map(u64::to_le_bytes).concat();
    assert_eq!(header.encode()[..64], [b"SCIFSIMG", &words[..]].concat());
    assert_eq!(checksum(b""), 0x2d06_8005_38d3_94c2, "the test vector of XXH3");

    let [atime, mtime, ctime, mtime_set_at, birth] = [1, 2, 3, 4, 5].map(|nanos| Time { seconds: 1, nanos });
    let attr = Attr {
        inode: 2,
        kind: Kind::File,
        mode: 3,
        links: 4,
        uid: 5,
        gid: 6,
        size: 7,
        device: 8,
        atime,
        mtime,
        ctime,
        mtime_set_at,
        birth,
    };
    let body = ExportedBody::File { address: Some(9), layout: Layout::default() };
    let tree = vec![ExportedInode { attr, xattrs: vec![(b"n".into(), b"v".into())], body }];
    let pages = vec![vec![Page { index: 1, block: 2, checksum: 3 }]];
    let mut catalog = Catalog { tree, pages, reserved: Vec::new() };
    let attr = [2, 0, 3, 4, 5, 6, 7, 8, 2, 1, 2, 2, 2, 3, 2, 4, 2, 5];
    let xattrs = [1, 1, b'n', 1, b'v'];
    let body = [0, 1, 9, 1, 0, 0];
    let pages = [1, 1, 1, 2, 3, 0, 0, 0, 0, 0, 0, 0];
    let bytes = [&[1][..], &attr, &xattrs, &body, &pages].concat();
    assert_eq!(catalog.encode().unwrap(), bytes);
    assert_eq!(Catalog::decode(&bytes).unwrap(), catalog);
    catalog.reserved.push(PageRange { inode: 2, first: 3, last: 4 });
    assert_eq!(catalog.encode().unwrap(), [&bytes[..], &[1, 2, 3, 4]].concat());
    let bodies = [
        ExportedBody::Directory(vec![(b"d".into(), 2)]),
        ExportedBody::SymLink(b"t".into()),
        ExportedBody::Special,
    ];
    assert_eq!(postcard::to_vec(&bodies).unwrap(), [1, 1, 1, b'd', 2, 2, 1, b't', 3]);
}
