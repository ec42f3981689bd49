//! Tests of size delegations.

use super::*;
use crate::namespace::Resizer;

const PAGE: u64 = 4096;

fn delegated_file(delegate: u32) -> NewInode {
    NewInode::File {
        consistency: Consistency::Strict,
        address: None,
        size: 0,
        delegate: Some(delegate),
        replicas: 1,
        rollback: Rollback::Pages,
    }
}

fn report(inode: Inode, size: u64, keep_delegation: bool) -> WriteReport {
    WriteReport { inode, written: None, size, index: u64::MAX, keep_delegation, is_closed: false }
}

fn query_size(log: &Log, inode: Inode, member: u32) -> Result<u64, FsError> {
    match log.namespace.query_for(&Query::GetAttr { inode }, || Some(member))? {
        QueryResult::Attr(attr) => Ok(attr.size),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_the_holder_can_query_a_delegated_size() {
    let mut log = Log::new();
    let inode = log.create_in(ROOT, "f", delegated_file(1));
    assert_eq!(query_size(&log, inode, 1), Ok(0));
    let rejected = Err(FsError::SizeDelegated { holder: 1, inode });
    assert_eq!(query_size(&log, inode, 2), rejected);
    log.run(&Command::ReportWrites { member: 1, files: vec![report(inode, 100, true)] }).unwrap();
    assert_eq!(log.events, [Event::Grown { inode, size: 100, resizer: Resizer::Write }]);
    assert_eq!(query_size(&log, inode, 2), rejected);
    log.run(&Command::ReportWrites { member: 1, files: vec![report(inode, 70, false)] }).unwrap();
    assert_eq!(query_size(&log, inode, 2), Ok(100));
}

#[test]
fn size_report_from_a_non_holder_is_ignored() {
    let mut log = Log::new();
    let inode = log.create_in(ROOT, "f", delegated_file(1));
    log.run(&Command::ReportWrites {
        member: 2,
        files: vec![report(inode, 100, false), report(77, 1, false)],
    })
    .unwrap();
    assert_eq!(query_size(&log, inode, 1), Ok(0));
    assert!(log.namespace.delegations.is_held_by(inode, 1));
}

#[test]
fn address_and_delegation_are_mutually_exclusive() {
    let mut log = Log::new();
    let inode = log.create_in(ROOT, "f", delegated_file(1));
    let rejected = Err(FsError::SizeDelegated { holder: 1, inode });
    assert_eq!(log.run(&Command::AssignAddress { inode }), rejected);
    assert_eq!(log.set_xattr(inode, XATTR_ADDRESS, b"0x200000000000"), rejected);
    log.run(&Command::ReportWrites { member: 1, files: vec![report(inode, 0, false)] }).unwrap();
    log.run(&Command::AssignAddress { inode }).unwrap();
    let now = log.now();
    log.attr(&Command::Grow { inode, size: 1, delegate: Some(1), now });
    assert!(!log.namespace.delegations.is_held_by(inode, 1));
}

/// Creates a file of `PAGE + 1` bytes whose delegation holder, member 2, has been expelled.
fn suspended_file(log: &mut Log) -> Inode {
    let inode = log.file("f");
    let now = log.now();
    log.attr(&Command::Grow { inode, size: PAGE + 1, delegate: Some(2), now });
    let other = log.create_in(ROOT, "g", delegated_file(1));
    assert_eq!(log.namespace.set_members([1].into()), []);
    assert_eq!(query_size(log, inode, 1), Ok(PAGE + 1));
    assert!(log.info(inode).has_suspended_delegation && log.namespace.delegations.is_held_by(other, 1));
    inode
}

#[test]
fn expelled_holder_can_still_report_its_size() {
    let mut log = Log::new();
    let inode = suspended_file(&mut log);
    log.run(&Command::ReportWrites { member: 2, files: vec![report(inode, 3 * PAGE, false)] }).unwrap();
    let info = log.info(inode);
    assert_eq!((info.attr.size, info.has_suspended_delegation), (3 * PAGE, false));
    assert_eq!(info.layout, layout_of(&[(0, 0), (3, 1)]));
}

#[test]
fn unreported_writes_of_an_expelled_holder_are_discarded_for_another_resize() {
    let mut log = Log::new();
    let inode = suspended_file(&mut log);
    let now = log.now();
    log.attr(&Command::Punch { inode, first_page: 0, pages: 0, now });
    let layout = layout_of(&[(0, 0), (2, 1)]);
    assert_eq!(log.events[0], Event::LayoutChanged { inode, size: PAGE + 1, layout, dropped: vec![] });
    log.run(&Command::ReportWrites { member: 2, files: vec![report(inode, 3 * PAGE, false)] }).unwrap();
    assert_eq!(query_size(&log, inode, 1), Ok(PAGE + 1));
}

#[test]
fn size_report_older_than_a_truncate_is_ignored() {
    let mut log = Log::new();
    let inode = log.create_in(ROOT, "f", delegated_file(1));
    let late = WriteReport { index: log.index, ..report(inode, 100, true) };
    log.run(&Command::ReportWrites { member: 1, files: vec![late] }).unwrap();
    log.resize(inode, 0).unwrap();
    log.run(&Command::ReportWrites { member: 1, files: vec![late] }).unwrap();
    assert_eq!(query_size(&log, inode, 1), Ok(0));
    let next = WriteReport { index: log.index, ..late };
    log.run(&Command::ReportWrites { member: 1, files: vec![next] }).unwrap();
    assert_eq!(query_size(&log, inode, 1), Ok(100));
}

#[test]
fn delegation_request_does_not_displace_the_holder() {
    let mut log = Log::new();
    let inode = log.create_in(ROOT, "f", delegated_file(1));
    let now = log.now();
    log.attr(&Command::Grow { inode, size: 0, delegate: Some(2), now });
    assert!(log.namespace.delegations.is_held_by(inode, 1));
    let punch = Command::Punch { inode, first_page: 0, pages: 0, now };
    assert_eq!(
        log.run(&punch),
        Err(FsError::SizeDelegated { holder: 1, inode }),
        "the holder may have written past EOF"
    );
}

#[test]
fn deletion_ends_the_delegation() {
    let mut log = Log::new();
    let inode = log.create_in(ROOT, "f", delegated_file(1));
    log.unlink("f").unwrap();
    for member in [1, 2] {
        log.run(&Command::ReleaseOrphans { member, inodes: vec![inode] }).unwrap();
    }
    assert!(!log.namespace.delegations.is_held_by(inode, 1));
}
