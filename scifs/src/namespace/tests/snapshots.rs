//! Round-trip, golden and corruption tests of snapshots.

use super::*;
use crate::namespace::limits::*;

/// Builds a namespace with various inode types, orphans, a delegation and leases.
fn sample() -> Log {
    let mut log = Log::new();
    let directory = log.create_in(ROOT, "d", NewInode::Directory);
    let file = log.create_in(directory, "f", empty_file());
    log.resize(file, 100_000).unwrap();
    log.resize(file, 5000).unwrap();
    log.run(&Command::AssignAddress { inode: file }).unwrap();
    log.set_xattr(file, b"user.a", b"value").unwrap();
    let now = log.now();
    log.attr(&Command::Link { inode: file, parent: ROOT, name: b"second".to_vec(), now });
    log.create_in(ROOT, "l", NewInode::SymLink { target: b"d/f".to_vec() });
    for (name, kind) in [("p", Special::Fifo), ("s", Special::Socket), ("c", Special::CharDevice)] {
        log.create_in(ROOT, name, NewInode::Special { kind, device: 0x0103 });
    }
    log.file("orphan");
    log.unlink("orphan").unwrap();
    log.run(&Command::ReleaseOrphans { member: 1, inodes: vec![8] }).unwrap();
    log.create_in(
        directory,
        "delegated",
        NewInode::File {
            consistency: Consistency::Strict,
            address: None,
            size: 0,
            delegate: Some(2),
            replicas: 1,
            rollback: Rollback::Pages,
        },
    );
    let gone = log.create_in(directory, "gone", NewInode::Directory);
    log.attr(&Command::RmDir { parent: directory, name: b"gone".to_vec(), now });
    assert!(gone > 8);
    let declaration = Declaration { serial: 1, files: FileSet::covering([file]) };
    log.run(&Command::DeclareFiles { member: 2, declaration }).unwrap();
    let taken = vec![Fact::Attributes(file), Fact::Names(file), Fact::of_name(directory, b"absent", None)];
    let update = LeaseUpdate { taken, returned: Vec::new() };
    log.run(&Command::UpdateLeases { member: 1, update }).unwrap();
    log
}

#[test]
fn restored_state_is_equal_and_behaves_identically() {
    let mut log = sample();
    let mut copy = Namespace::from_snapshot(&log.namespace.snapshot()).unwrap();
    assert_eq!(copy, log.namespace);
    let name = b"next".to_vec();
    let now = log.now();
    let create = Command::Create { parent: ROOT, name, kind: empty_file(), mode: 0, uid: 0, gid: 0, now };
    assert_eq!(copy.apply(100, &create), log.namespace.apply(100, &create));
    assert_eq!(copy, log.namespace);
}

#[test]
fn snapshot_fits_its_accounted_size() {
    let log = sample();
    assert!(log.namespace.snapshot().len() < log.namespace.inodes.weight());
}

#[test]
fn corrupted_snapshot_is_rejected_or_consistent() {
    let log = sample();
    let bytes = log.namespace.snapshot();
    for end in 0..bytes.len() {
        assert!(Namespace::from_snapshot(&bytes[..end]).is_err(), "truncated at {end}");
    }
    let mut read = 0;
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut other = bytes.clone();
            other[at] ^= 1 << bit;
            let Ok(mut namespace) = Namespace::from_snapshot(&other) else { continue };
            read += 1;
            // Any accepted state must be usable.
            let now = Time { seconds: 1, nanos: 0 };
            let name = b"d".to_vec();
            let new_name = b"e".to_vec();
            let mode = RenameMode::Replace;
            let rename = Command::Rename { parent: ROOT, name, new_parent: 2, new_name, mode, now };
            let _ = namespace.apply(1000, &rename);
            namespace.set_members([].into());
            assert_eq!(Namespace::from_snapshot(&namespace.snapshot()).as_ref(), Ok(&namespace));
        }
    }
    assert!(read > 0, "some bit flips should only change values");
}

#[test]
fn encoding_matches_golden_bytes() {
    let now = Time { seconds: 3, nanos: 4 };
    let mut namespace = Namespace::new(&RootAttrs { uid: 1, gid: 2, mode: 0o700, now });
    namespace.set_members([1].into());
    let kind = NewInode::File {
        consistency: Consistency::Lazy,
        address: Some(ADDRESS_FIRST),
        size: 300,
        delegate: None,
        replicas: 1,
        rollback: Rollback::Pages,
    };
    let create =
        Command::Create { parent: ROOT, name: b"ab".to_vec(), kind, mode: 0o644, uid: 5, gid: 6, now };
    namespace.apply(8, &create).result.unwrap();
    let update = LeaseUpdate { taken: vec![Fact::Names(2)], returned: Vec::new() };
    namespace.apply(9, &Command::UpdateLeases { member: 1, update }).result.unwrap();
    let golden: Vec<u8> = [
        // Version, applied index, next inode, members {1}, no orphans, no delegations, no replicas, no
        // cuts, two inodes, revision 3,000,001.
        &[8, 9, 3, 1, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0xc1, 0x8d, 0xb7, 1][..],
        // Epoch 0, and no contributors, anchors, confirmations, failure or unwitnessed files.
        &[0, 0, 0, 0, 0, 0],
        // No checkpoints are expected, and none has failed.
        &[0, 0],
        // No client has declared files.
        &[0],
        // One lease: the names of inode 2, held by member 1.
        &[1, 1, 2, 1],
        // Inode 1: mode 0o700, uid, gid, links, ctime, four times equal to ctime, no xattrs.
        &[1, 0xc0, 3, 1, 2, 2, 6, 4, 0, 0, 0, 0, 0],
        // A directory: parent, next cookie, one entry (cookie 3, "ab", inode 2).
        &[1, 1, 4, 1, 3, 2, b'a', b'b', 2],
        // Inode 2, with the same fields as inode 1.
        &[2, 0xa4, 3, 5, 6, 1, 6, 4, 0, 0, 0, 0, 0],
        // A file: 300 bytes, lazy, its address, one piece, generation 0, one replica, no rollbacks, rollback
        // by pages, not torn, no write error.
        &[0, 0xac, 2, 1, 1, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 8, 1, 0, 0, 0, 1, 0, 0, 0, 0],
    ]
    .concat();
    assert_eq!(namespace.snapshot(), golden);
}

#[test]
fn unreachable_directory_cycle_is_rejected() {
    let mut log = Log::new();
    let a = log.create_in(ROOT, "a", NewInode::Directory);
    let b = log.create_in(a, "b", NewInode::Directory);
    // Detach a from the root, and make a and b contain each other.
    let now = log.now();
    log.namespace.inodes.remove_entry(ROOT, b"a", now);
    log.namespace.inodes.change_links(ROOT, -1);
    log.namespace.inodes.add_entry(b, b"a", a, now);
    log.namespace.inodes.change_links(b, 1);
    let inode::Body::Directory(directory) = &mut log.namespace.inodes.get_mut(a).unwrap().body else {
        panic!("a is a directory")
    };
    directory.parent = b;
    assert!(Namespace::from_snapshot(&log.namespace.snapshot()).is_err());
}

#[test]
fn snapshot_is_compact_and_a_million_files_fit() {
    let made = std::env::var("SCIFS_FILES").map_or(100_000, |files| files.parse().unwrap());
    let now = Time { seconds: 1_700_000_000, nanos: 123_456_789 };
    let mut namespace = Namespace::new(&RootAttrs { uid: 0, gid: 0, mode: 0o755, now });
    for number in 0..made {
        let name = format!("file-{number:06}").into_bytes();
        let create =
            Command::Create { parent: ROOT, name, kind: empty_file(), mode: 0o644, uid: 0, gid: 0, now };
        namespace.apply(number, &create).result.unwrap();
    }
    let bytes = namespace.snapshot();
    assert!(bytes.len() < 60 * made as usize, "{} bytes per file", bytes.len() as u64 / made);
    assert!(
        namespace.inodes.weight() as u64 / made * 1_000_000 < STATE_BYTES_MAX as u64,
        "a million files must fit"
    );
    assert_eq!(Namespace::from_snapshot(&bytes).unwrap(), namespace);
}

#[test]
fn inode_with_the_widest_varints_fits_its_weight() {
    let mut log = Log::new();
    log.namespace.inodes.set_next_number(INODE_MAX - 1);
    let inode = log.file("f");
    let mut node = log.namespace.inodes.remove(inode).unwrap();
    let without = log.namespace.snapshot().len();
    // Users can set only atime and mtime freely. The other times come from a clock.
    let time = |seconds| Time { seconds, nanos: 999_999_999 };
    node.atime = time(i64::MIN);
    node.mtime = time(i64::MAX);
    [node.ctime, node.birth, node.mtime_set_at] = [1, 2, 3].map(|n| time((1 << 34) - n));
    node.mode = 0o7777;
    node.uid = u32::MAX;
    node.gid = u32::MAX;
    node.links = LINKS_MAX;
    let file = node.file_mut().unwrap();
    file.size = FILE_BYTES_MAX;
    file.address = Some(ADDRESS_FIRST);
    file.generation = GENERATION_MAX;
    let widest = |number: u32| (u32::MAX - number, GENERATION_MAX);
    file.layout = layout_of(&(0..20_000).map(widest).collect::<Vec<_>>());
    let weight = node.weight();
    log.namespace.inodes.insert(inode, node);
    assert!(log.namespace.snapshot().len() - without <= weight);
}

#[test]
fn inode_that_exceeds_a_limit_is_rejected() {
    let corruptions: [fn(&mut inode::InodeData); 6] = [
        |node| node.mode = 0o10000,
        |node| node.xattrs = [(vec![b'n'; XATTR_NAME_BYTES_MAX + 1], vec![])].into(),
        |node| node.xattrs = [(vec![b'n'], vec![0; XATTR_VALUE_BYTES_MAX + 1])].into(),
        |node| node.file_mut().unwrap().size = FILE_BYTES_MAX + 1,
        |node| node.file_mut().unwrap().generation = GENERATION_MAX + 1,
        |node| node.file_mut().unwrap().layout = layout_of(&[(0, 1)]),
    ];
    for (case, corrupt) in corruptions.into_iter().enumerate() {
        let mut log = Log::new();
        let inode = log.file("f");
        corrupt(log.namespace.inodes.get_mut(inode).unwrap());
        assert!(Namespace::from_snapshot(&log.namespace.snapshot()).is_err(), "case {case}");
    }
}
