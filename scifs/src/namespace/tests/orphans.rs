//! Tests of unlinked inodes.

use super::*;

#[test]
fn orphan_survives_until_every_member_releases_it() {
    let mut log = Log::new();
    let inode = log.file("f");
    let attr = log.unlink("f").unwrap();
    assert!(matches!(attr, CommandResult::Attr(attr) if attr.links == 0));
    assert_eq!(log.events, [Event::Orphaned { inode }]);
    log.resize(inode, 5000).unwrap();
    let release_orphans = |member| Command::ReleaseOrphans { member, inodes: vec![inode] };
    log.run(&release_orphans(2)).unwrap();
    log.run(&release_orphans(2)).unwrap();
    assert!(log.events.is_empty());
    assert_eq!(log.namespace.orphans.held_by(1).collect::<Vec<_>>(), [inode]);
    log.run(&release_orphans(1)).unwrap();
    assert_eq!(log.events, [Event::Deleted { inode }]);
    assert_eq!(log.get_attr(inode), Err(FsError::Stale));
    log.run(&release_orphans(1)).unwrap();
}

#[test]
fn orphan_waits_for_a_client_only_if_its_latest_valid_declaration_has_it() {
    let mut log = Log::new();
    let open = log.file("open");
    let other = log.file("other");
    let declare =
        |serial, files| Command::DeclareFiles { member: 2, declaration: Declaration { serial, files } };
    log.run(&declare(2, FileSet::covering([open]))).unwrap();
    log.run(&declare(1, FileSet::covering([other]))).unwrap();
    let excessive = FileSet::Only((0..=limits::DECLARED_FILES_MAX as Inode).collect());
    assert_eq!(log.run(&declare(3, excessive)), Err(FsError::Malformed));
    log.unlink("open").unwrap();
    log.unlink("other").unwrap();
    log.run(&Command::ReleaseOrphans { member: 1, inodes: vec![open, other] }).unwrap();
    assert_eq!(log.events, [Event::Deleted { inode: other }]);
}

#[test]
fn departed_and_new_members_hold_no_orphans() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.unlink("f").unwrap();
    assert!(log.namespace.set_members([1, 2, 3].into()).is_empty());
    log.run(&Command::ReleaseOrphans { member: 1, inodes: vec![inode] }).unwrap();
    assert_eq!(log.namespace.set_members([1, 3].into()), [Event::Deleted { inode }]);
}

#[test]
fn releasing_a_linked_inode_has_no_effect() {
    let mut log = Log::new();
    let inode = log.file("f");
    for member in [1, 2] {
        log.run(&Command::ReleaseOrphans { member, inodes: vec![inode, 99] }).unwrap();
    }
    assert_eq!(log.get_attr(inode).map(|attr| attr.links), Ok(1));
}

#[test]
fn orphan_cannot_be_relinked() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.unlink("f").unwrap();
    let now = log.now();
    let link = Command::Link { inode, parent: ROOT, name: b"g".to_vec(), now };
    assert_eq!(log.run(&link), Err(FsError::NotFound));
}

#[test]
fn rename_orphans_the_replaced_inode() {
    let mut log = Log::new();
    let new = log.file("new");
    let old = log.file("old");
    let now = log.now();
    let name = b"new".to_vec();
    let new_name = b"old".to_vec();
    let mode = RenameMode::Replace;
    let rename = Command::Rename { parent: ROOT, name, new_parent: ROOT, new_name, mode, now };
    assert_eq!(log.attr(&rename).inode, new);
    assert_eq!(log.events, [Event::Orphaned { inode: old }]);
}

#[test]
fn removed_directory_is_readable_but_rejects_creation() {
    let mut log = Log::new();
    let directory = log.create_in(ROOT, "d", NewInode::Directory);
    let now = log.now();
    log.attr(&Command::RmDir { parent: ROOT, name: b"d".to_vec(), now });
    let list = log.namespace.query(&Query::ReadDir { inode: directory, after: 0, max: 9 });
    assert_eq!(list, Ok(QueryResult::Entries(Vec::new())));
    let name = b"x".to_vec();
    let kind = empty_file();
    let create = Command::Create { parent: directory, name, kind, mode: 0, uid: 0, gid: 0, now };
    assert_eq!(log.run(&create), Err(FsError::NotFound));
}

#[test]
fn inode_numbers_are_not_reused() {
    let mut log = Log::new();
    let first = log.file("f");
    log.unlink("f").unwrap();
    log.namespace.set_members([].into());
    assert!(log.file("f") > first);
}
