//! Tests of file sizes, layouts, timestamps and limits.

use super::*;
use crate::namespace::Resizer;
use crate::namespace::limits::*;

const PAGE: u64 = 4096;

#[test]
fn truncate_starts_a_new_generation_past_eof() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.resize(inode, 10 * PAGE).unwrap();
    assert_eq!(log.events, [Event::Grown { inode, size: 10 * PAGE, resizer: Resizer::Truncation }]);
    log.resize(inode, 3 * PAGE + 1).unwrap();
    assert_eq!(log.info(inode).layout, layout_of(&[(0, 0), (4, 1)]));
    let layout = log.info(inode).layout;
    assert_eq!(log.events, [Event::LayoutChanged { inode, size: 3 * PAGE + 1, layout, dropped: vec![] }]);
    log.resize(inode, 10 * PAGE).unwrap();
    log.resize(inode, PAGE).unwrap();
    assert_eq!(log.info(inode).layout, layout_of(&[(0, 0), (1, 2)]));
    log.resize(inode, 0).unwrap();
    assert_eq!(log.info(inode).layout, layout_of(&[(0, 3)]));
}

#[test]
fn truncate_discards_reserved_pages_even_if_it_cuts_off_no_page_of_data() {
    for size in [4097, 5000] {
        let mut log = Log::new();
        let inode = log.file("f");
        log.resize(inode, 5000).unwrap();
        log.resize(inode, size).unwrap();
        let layout = layout_of(&[(0, 0), (2, 1)]);
        assert_eq!(log.events, [Event::LayoutChanged { inode, size, layout, dropped: vec![] }]);
        log.resize(inode, size).unwrap();
        assert_eq!(log.info(inode).layout.piece_count(), 2, "a repetition must not enlarge the layout");
    }
}

#[test]
fn punch_changes_only_the_generation_of_the_hole() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.resize(inode, 100 * PAGE).unwrap();
    let punch = |log: &mut Log, first_page, pages| {
        let now = log.now();
        log.attr(&Command::Punch { inode, first_page, pages, now });
        log.info(inode).layout
    };
    assert_eq!(punch(&mut log, 10, 20), layout_of(&[(0, 0), (10, 1), (30, 0)]));
    assert_eq!(punch(&mut log, 10, 20), layout_of(&[(0, 0), (10, 2), (30, 0)]));
    assert_eq!(punch(&mut log, 15, 5), layout_of(&[(0, 0), (10, 2), (15, 3), (20, 2), (30, 0)]));
    assert_eq!(punch(&mut log, 5, 12), layout_of(&[(0, 0), (5, 4), (17, 3), (20, 2), (30, 0)]));
    assert_eq!(punch(&mut log, 0, u32::MAX), layout_of(&[(0, 5), (u32::MAX, 0)]));
    assert_eq!(log.info(inode).attr.size, 100 * PAGE, "punching must not change the size");
    assert_eq!(log.info(inode).layout.generation(u32::MAX - 1), 5);
}

#[test]
fn open_ended_punch_discards_only_pages_past_eof() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.resize(inode, 10 * PAGE + 1).unwrap();
    let now = log.now();
    log.attr(&Command::Punch { inode, first_page: 4, pages: 0, now });
    assert_eq!(log.info(inode).layout, layout_of(&[(0, 0), (11, 1)]));
    log.attr(&Command::Punch { inode, first_page: 20, pages: 0, now });
    assert_eq!(log.info(inode).layout, layout_of(&[(0, 0), (11, 1), (20, 2)]));
    assert_eq!(log.info(inode).attr.size, 10 * PAGE + 1);
}

/// A page's generation must change if and only if the page is truncated or punched.
#[test]
fn layout_matches_a_per_page_model() {
    let mut log = Log::new();
    let inode = log.file("f");
    let mut model = vec![0u32; 64];
    let mut size = 0u64;
    let mut seed = 7u64;
    for _ in 0..2000 {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let kind = seed >> 62;
        let a = (seed >> 40) % 64;
        let b = (seed >> 20) % 64;
        let before = log.info(inode).layout;
        let mut fresh = [false; 64];
        if kind < 2 {
            if a <= size {
                fresh[a as usize..].fill(true);
            }
            size = a;
            log.resize(inode, a * PAGE).unwrap();
        } else {
            let pages = b.min(64 - a);
            match pages {
                0 => fresh[a.max(size) as usize..].fill(true),
                pages => fresh[a as usize..(a + pages) as usize].fill(true),
            }
            let now = log.now();
            log.attr(&Command::Punch { inode, first_page: a as u32, pages: pages as u32, now });
        }
        let layout = log.info(inode).layout;
        for page in 0..64 {
            let new = layout.generation(page as u32);
            let kept = before.generation(page as u32) == new;
            assert_eq!(kept, !fresh[page], "page {page}");
            assert!(new >= model[page] || kept, "generation reused");
            model[page] = new;
            let is_listed = |(first, last): &(u32, u32)| (*first..=*last).contains(&(page as u32));
            assert_eq!(layout.changes(&before).iter().any(is_listed), fresh[page], "page {page}");
        }
    }
}

#[test]
fn a_file_has_any_number_of_holes_and_truncate_to_zero_resets_it() {
    const HOLES: u32 = 100_000;
    let mut log = Log::new();
    let inode = log.file("f");
    log.resize(inode, FILE_BYTES_MAX).unwrap();
    for hole in 0..HOLES {
        let now = log.now();
        log.attr(&Command::Punch { inode, first_page: hole * 2 + 1, pages: 1, now });
    }
    let layout = log.info(inode).layout;
    assert_eq!(layout.piece_count(), 2 * HOLES as usize + 1);
    log.namespace = Namespace::from_snapshot(&log.namespace.snapshot()).unwrap();
    assert!(log.info(inode).layout == layout);
    log.resize(inode, 0).unwrap();
    let layout = layout_of(&[(0, HOLES + 1)]);
    let generations = 0..=HOLES;
    assert_eq!(log.events, [Event::LayoutChanged { inode, size: 0, layout, dropped: vec![generations] }]);
}

#[test]
fn grow_never_shrinks_a_file() {
    let mut log = Log::new();
    let inode = log.file("f");
    let now = log.now();
    assert_eq!(log.attr(&Command::Grow { inode, size: 100, delegate: None, now }).size, 100);
    assert_eq!(log.attr(&Command::Grow { inode, size: 50, delegate: None, now }).size, 100);
    assert!(log.events.is_empty());
    assert_eq!(log.attr(&Command::Grow { inode, size: 111, delegate: None, now }).size, 111);
    assert_eq!(log.events, [Event::Grown { inode, size: 111, resizer: Resizer::Write }]);
}

#[test]
fn file_size_is_limited() {
    let mut log = Log::new();
    let inode = log.file("f");
    let now = log.now();
    log.resize(inode, FILE_BYTES_MAX).unwrap();
    assert_eq!(
        log.run(&Command::Grow { inode, size: FILE_BYTES_MAX + 1, delegate: None, now }),
        Err(FsError::FileTooLarge)
    );
    assert_eq!(log.resize(inode, u64::MAX), Err(FsError::FileTooLarge));
}

#[test]
fn only_regular_files_can_be_resized() {
    let mut log = Log::new();
    let directory = log.create_in(ROOT, "d", NewInode::Directory);
    let link = log.create_in(ROOT, "l", NewInode::SymLink { target: b"f".to_vec() });
    assert_eq!(log.resize(directory, 0), Err(FsError::IsDirectory));
    assert_eq!(log.resize(link, 0), Err(FsError::WrongKind));
}

fn report(log: &mut Log, inode: Inode, written: Time) -> Attr {
    let report = WriteReport {
        inode,
        written: Some(written),
        size: 0,
        index: 0,
        keep_delegation: false,
        is_closed: false,
    };
    log.run(&Command::ReportWrites { member: 1, files: vec![report] }).unwrap();
    log.get_attr(inode).unwrap()
}

#[test]
fn late_write_report_does_not_override_newer_timestamps() {
    let mut log = Log::new();
    let inode = log.file("f");
    let written = Time { seconds: START + 50, nanos: 1 };
    let attr = report(&mut log, inode, written);
    assert_eq!((attr.mtime, attr.ctime), (written, written));
    let set = Time { seconds: 5, nanos: 5 };
    let now = Time { seconds: START + 60, nanos: 0 };
    let changes = AttrChanges { mtime: Some(set), ..AttrChanges::default() };
    log.attr(&Command::SetAttr { inode, changes, now });
    let attr = report(&mut log, inode, Time { seconds: START + 55, nanos: 0 });
    assert_eq!((attr.mtime, attr.ctime), (set, now));
    // A later chmod must not suppress the write's mtime.
    let (written, later) = [65, 70].map(|after| Time { seconds: START + after, nanos: 0 }).into();
    log.attr(&Command::SetAttr {
        inode,
        changes: AttrChanges { mode: Some(0o600), ..AttrChanges::default() },
        now: later,
    });
    let attr = report(&mut log, inode, written);
    assert_eq!((attr.mtime, attr.ctime), (written, later));
}

#[test]
fn link_count_is_limited() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.namespace.inodes.get_mut(inode).unwrap().links = LINKS_MAX;
    let now = log.now();
    let link = Command::Link { inode, parent: ROOT, name: b"g".to_vec(), now };
    assert_eq!(log.run(&link), Err(FsError::TooManyLinks));
}

#[test]
fn full_snapshot_budget_rejects_additions_until_a_file_is_deleted() {
    let mut log = Log::new();
    log.create_in(ROOT, "old", NewInode::SymLink { target: vec![b't'; TARGET_BYTES_MAX] });
    // Simulate a nearly full namespace.
    log.namespace.inodes.set_weight(STATE_BYTES_MAX - 1000);
    let name = b"new".to_vec();
    let now = log.now();
    let target = vec![b't'; 1000];
    let kind = NewInode::SymLink { target };
    let create = Command::Create { parent: ROOT, name, kind, mode: 0o777, uid: 0, gid: 0, now };
    assert_eq!(log.run(&create), Err(FsError::StateFull));
    assert_eq!(log.set_xattr(ROOT, b"trusted.a", &[0; 1000]), Err(FsError::StateFull));
    log.unlink("old").unwrap();
    log.namespace.set_members([].into());
    log.attr(&create);
}

#[test]
fn recovery_does_not_reuse_the_identifiers_of_lost_commands() {
    let truncate = |log: &mut Log, inode| {
        let now = log.now();
        log.attr(&Command::Punch { inode, first_page: 0, pages: 0, now });
        log.info(inode).layout.generation(0)
    };
    let mut log = Log::new();
    let shared = log.file("shared");
    let lagging = log.namespace.clone();
    let lost_inode = log.file("lost");
    let lost_generation = truncate(&mut log, shared);
    log.namespace = lagging;
    log.namespace.on_forced_recovery();
    assert!(log.file("new") > lost_inode);
    assert!(truncate(&mut log, shared) > lost_generation);
}

#[test]
fn batch_fits_in_a_log_entry_and_stops_at_the_first_command_that_fails() {
    let mut log = Log::new();
    let now = log.now();
    let create = |name: &str| Command::Create {
        parent: ROOT,
        name: name.into(),
        kind: empty_file(),
        mode: 0o644,
        uid: 1,
        gid: 1,
        now,
    };
    let result = log.run(&Command::batch(&["a", "b", "a", "c"].map(create)));
    assert_eq!(result, Ok(CommandResult::Batch { applied: 2, first_inode: 2 }));
    let lookup = |name: &[u8]| log.namespace.inodes.lookup(ROOT, name);
    assert_eq!([lookup(b"a"), lookup(b"b"), lookup(b"c")], [Ok(2), Ok(3), Err(FsError::NotFound)]);

    let nested = Command::batch(&[Command::batch(&[create("c")])]);
    for invalid in [nested, Command::Batch(vec![vec![0xff]]), Command::batch(&[create("a/b")])] {
        assert_eq!(log.run(&invalid), Ok(CommandResult::Batch { applied: 0, first_inode: 4 }));
    }
    let full = Command::batch(std::iter::repeat(&create(&"n".repeat(255)))).encode().unwrap();
    assert!((30_000..=scios::limits::COMMAND_BYTES_MAX).contains(&full.len()));
}
