//! Tests of addresses, consistency models, extended attributes and name validation.

use super::*;
use crate::namespace::limits::*;

const AT: u64 = ADDRESS_FIRST + (1 << 40);

fn assign_address(log: &mut Log, inode: Inode) -> Result<u64, FsError> {
    match log.run(&Command::AssignAddress { inode })? {
        CommandResult::Address(address) => Ok(address),
        other => panic!("{other:?}"),
    }
}

fn create_at(log: &mut Log, name: &str, address: u64, size: u64) -> Result<CommandResult, FsError> {
    let kind = NewInode::File {
        consistency: Consistency::Lazy,
        address: Some(address),
        size,
        delegate: None,
        replicas: 1,
        rollback: Rollback::Pages,
    };
    let name = name.into();
    let now = log.now();
    log.run(&Command::Create { parent: ROOT, name, kind, mode: 0o600, uid: 0, gid: 0, now })
}

#[test]
fn address_is_assigned_on_demand_and_stays_fixed() {
    let mut log = Log::new();
    let inode = log.file("f");
    assert_eq!(log.info(inode).address, None);
    let address = assign_address(&mut log, inode).unwrap();
    log.resize(inode, 1 << 40).unwrap();
    log.resize(inode, 0).unwrap();
    assert_eq!(assign_address(&mut log, inode), Ok(address));
    assert_eq!(log.info(inode).address, Some(address));
}

#[test]
fn create_at_a_fixed_address_reserves_the_full_size() {
    let mut log = Log::new();
    create_at(&mut log, "f", AT, 1 << 30).unwrap();
    let end = AT + (1 << 30);
    let inode = 2;
    assert_eq!(
        create_at(&mut log, "g", end - ADDRESS_UNIT, 1),
        Err(FsError::Overlaps { address: AT, inode })
    );
    create_at(&mut log, "g", end, 1).unwrap();
    let refused = log.resize(inode, (1 << 30) + 1);
    assert_eq!(refused, Err(FsError::GrowthBlocked { address: end, inode: 3 }));
    assert_eq!(refused.map_err(|error| error.errno()), Err(rustix::io::Errno::FBIG));
}

#[test]
fn file_without_an_address_uses_no_address_space() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.resize(inode, FILE_BYTES_MAX).unwrap();
    create_at(&mut log, "g", 0x3000_0000_0000, FILE_BYTES_MAX).unwrap();
    assert_eq!(assign_address(&mut log, inode), Ok(ADDRESS_FIRST));
}

#[test]
fn deletion_frees_the_address_range() {
    let mut log = Log::new();
    create_at(&mut log, "f", AT, 1 << 30).unwrap();
    log.unlink("f").unwrap();
    assert!(create_at(&mut log, "g", AT, 1).is_err(), "the orphan may still be mapped");
    log.namespace.set_members([].into());
    create_at(&mut log, "g", AT, 1).unwrap();
}

#[test]
fn new_file_can_take_the_address_of_a_deleted_one_that_is_still_open() {
    let mut log = Log::new();
    let old = log.file("old");
    let new = log.file("new");
    let address = assign_address(&mut log, old).unwrap();
    let text = format!("{address:#x}");
    let taken = log.set_xattr(new, XATTR_ADDRESS, text.as_bytes());
    assert_eq!(taken, Err(FsError::Overlaps { address, inode: old }));
    log.unlink("old").unwrap();
    log.set_xattr(new, XATTR_ADDRESS, text.as_bytes()).unwrap();
    assert_eq!(assign_address(&mut log, new), Ok(address));
    assert_ne!(assign_address(&mut log, old), Ok(address));
}

#[test]
fn only_the_address_is_fixed_once_a_file_has_data() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.set_xattr(inode, XATTR_CONSISTENCY, b"lazy").unwrap();
    assert_eq!(log.info(inode).consistency, Consistency::Lazy);
    log.set_xattr(inode, XATTR_ADDRESS, address_text(AT).as_bytes()).unwrap();
    log.set_xattr(inode, XATTR_ADDRESS, (AT + ADDRESS_UNIT).to_string().as_bytes()).unwrap();
    assert_eq!(assign_address(&mut log, inode), Ok(AT + ADDRESS_UNIT));
    log.resize(inode, 1).unwrap();
    log.set_xattr(inode, XATTR_CONSISTENCY, b"strict").unwrap();
    assert_eq!(log.info(inode).consistency, Consistency::Strict);
    assert_eq!(log.set_xattr(inode, XATTR_ADDRESS, address_text(AT).as_bytes()), Err(FsError::NotEmptyFile));
    log.resize(inode, 0).unwrap();
    log.set_xattr(inode, XATTR_ADDRESS, address_text(AT).as_bytes()).unwrap();
}

#[test]
fn new_entries_inherit_the_consistency_model_of_their_directory() {
    let mut log = Log::new();
    assert_eq!(log.set_xattr(ROOT, XATTR_CONSISTENCY, b"loose"), Err(FsError::BadConsistency));
    log.set_xattr(ROOT, XATTR_CONSISTENCY, b"lazy").unwrap();
    let directory = log.create_in(ROOT, "d", NewInode::Directory);
    log.run(&Command::RemoveXattr { inode: ROOT, name: XATTR_CONSISTENCY.into(), now: log.now() }).unwrap();
    let inside = log.create_in(directory, "f", empty_file());
    let outside = log.file("f");
    assert_eq!(log.info(inside).consistency, Consistency::Lazy);
    assert_eq!(log.info(outside).consistency, Consistency::Strict);
    // Decoding recomputes the weights.
    assert_eq!(Namespace::from_snapshot(&log.namespace.snapshot()).unwrap(), log.namespace);
}

#[test]
fn invalid_properties_are_rejected() {
    let mut log = Log::new();
    let inode = log.file("f");
    for bad in
        [&b""[..], b"0x", b"-1", b"0x1", b"nonsense", b"0x200000001000", b"0xffffffffffffffffff", b"+0x1"]
    {
        assert_eq!(log.set_xattr(inode, XATTR_ADDRESS, bad), Err(FsError::BadAddress), "{bad:?}");
    }
    assert_eq!(log.set_xattr(inode, XATTR_CONSISTENCY, b"loose"), Err(FsError::BadConsistency));
    assert_eq!(log.set_xattr(inode, b"user.scifs.colour", b"red"), Err(FsError::UnknownProperty));
    create_at(&mut log, "g", AT, 1).unwrap();
    let taken = log.set_xattr(inode, XATTR_ADDRESS, address_text(AT).as_bytes());
    assert_eq!(taken, Err(FsError::Overlaps { address: AT, inode: 3 }));
    assert_eq!(log.info(inode).address, None);
}

#[test]
fn xattr_sizes_and_namespaces_are_restricted() {
    let mut log = Log::new();
    let inode = log.file("f");
    assert_eq!(log.set_xattr(inode, b"system.posix_acl_access", b"x"), Err(FsError::XattrUnsupported));
    assert_eq!(log.set_xattr(inode, b"other.x", b"x"), Err(FsError::XattrUnsupported));
    let long = vec![0; XATTR_VALUE_BYTES_MAX + 1];
    assert_eq!(log.set_xattr(inode, b"user.a", &long), Err(FsError::XattrTooLong));
    for name in [b"user.a", b"user.b"] {
        log.set_xattr(inode, name, &long[1..]).unwrap();
    }
    assert_eq!(log.set_xattr(inode, b"user.c", &long[1..]), Err(FsError::XattrsFull));
    log.set_xattr(inode, b"user.a", b"short").unwrap();
    log.set_xattr(inode, b"security.c", &long[1..]).unwrap();
    let names = log.namespace.query(&Query::ListXattr { inode });
    assert_eq!(
        names,
        Ok(QueryResult::XattrNames(vec![b"security.c".into(), b"user.a".into(), b"user.b".into()]))
    );
    let now = log.now();
    let remove = Command::RemoveXattr { inode, name: XATTR_ADDRESS.to_vec(), now };
    assert_eq!(log.run(&remove), Err(FsError::XattrFixed));
}

#[test]
fn overlong_and_invalid_names_are_rejected() {
    let mut log = Log::new();
    let long = vec![b'x'; NAME_BYTES_MAX + 1];
    for (name, error) in [
        (&long[..], FsError::NameTooLong),
        (b"", FsError::BadName),
        (b".", FsError::BadName),
        (b"..", FsError::BadName),
        (b"a/b", FsError::BadName),
        (b"a\0", FsError::BadName),
    ] {
        let name = name.to_vec();
        let now = log.now();
        assert_eq!(log.run(&Command::Unlink { parent: ROOT, name, now }), Err(error));
    }
}
