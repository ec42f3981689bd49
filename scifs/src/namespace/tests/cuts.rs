//! Tests of the records of cuts. `tests/src/cuts/` simulates the whole protocol.

use super::*;
use crate::namespace::cuts::{CutOp, FileCuts, PageGroup};
use crate::namespace::replicas::{ReplicaChange, ReplicaOp};

impl Log {
    /// Returns a log with four members and a file that has inherited cuts from the root directory.
    fn with_cuts() -> (Self, Inode) {
        let mut log = Self::new();
        log.namespace.set_members([1, 2, 3, 4].into());
        log.set_xattr(ROOT, XATTR_REPLICAS, b"2").unwrap();
        log.set_xattr(ROOT, XATTR_ROLLBACK, b"consistent").unwrap();
        let inode = log.file("f");
        (log, inode)
    }

    fn cuts(&self, inode: Inode) -> &FileCuts {
        self.namespace.replicas().cuts(inode).unwrap()
    }

    fn cut(&mut self, inode: Inode, op: CutOp) -> u64 {
        self.run(&Command::Cut { inode, op }).unwrap();
        assert_eq!(Namespace::from_snapshot(&self.namespace.snapshot()).as_ref(), Ok(&self.namespace));
        self.index
    }

    /// Commits a cut in which the first slot has some pages.
    fn save(&mut self, inode: Inode, pages: &[u32]) {
        let since = self.cut(inode, CutOp::Claim { member: 1 });
        let mut group = PageGroup::default();
        for page in pages {
            group.set_slot(*page, Some(0));
        }
        let generation = self.info(inode).layout.newest();
        self.cut(inode, CutOp::Commit { since, generation, frozen: Vec::new(), groups: vec![(0, group)] });
    }

    fn replicate(&mut self, inode: Inode, op: ReplicaOp) {
        self.run(&Command::ChangeReplicas(vec![ReplicaChange { inode, op }])).unwrap();
    }

    /// Lets member 4 fail with a write intent.
    fn fail_writer(&mut self, inode: Inode) {
        self.replicate(inode, ReplicaOp::BeginWrites { member: 4 });
        self.namespace.set_members([1, 2, 3].into());
    }

    fn is_torn(&self, inode: Inode) -> bool {
        let query = Query::GetXattr { inode, name: XATTR_TORN.into() };
        self.namespace.query(&query) == Ok(QueryResult::Value(b"1".into()))
    }
}

#[test]
fn file_cannot_change_until_it_has_returned_to_its_cut_without_the_pages_past_eof() {
    let (mut log, inode) = Log::with_cuts();
    log.resize(inode, 5000).unwrap();
    log.save(inode, &[0, 1, 2]);
    log.resize(inode, 9).unwrap();
    log.fail_writer(inode);
    assert_eq!(log.resize(inode, 0), Err(FsError::RollingBack));
    assert_eq!(log.set_xattr(inode, XATTR_ROLLBACK, b"pages"), Err(FsError::RollingBack));
    assert_eq!(log.set_xattr(inode, XATTR_REPLICAS, b"1"), Err(FsError::RollingBack));
    assert_eq!(log.namespace.replicas().totals().under_replicated_files, 1);
    let since = log.cut(inode, CutOp::Claim { member: 2 });
    log.cut(inode, CutOp::Clear { since });
    log.cut(inode, CutOp::Restored { since });
    assert_eq!(log.info(inode).attr.size, 5000);
    assert_eq!([0, 1, 2].map(|page| log.cuts(inode).slot_of(page)), [Some(0), Some(0), None]);
    assert!(log.namespace.replicas().equals_last_cut(inode) && !log.is_torn(inode));
}

#[test]
fn file_without_a_usable_cut_is_torn_until_it_is_emptied() {
    let (mut log, inode) = Log::with_cuts();
    log.resize(inode, 4096).unwrap();
    log.save(inode, &[0]);
    let [slot, _] = log.cuts(inode).slots.unwrap();
    log.replicate(slot, ReplicaOp::Place { extent: 0, members: vec![4] });
    log.fail_writer(inode);
    assert!(log.is_torn(inode) && *log.cuts(inode) == FileCuts::default());
    assert_eq!(log.get_attr(slot), Err(FsError::Stale));
    assert!(log.namespace.export().last().unwrap().xattrs.contains(&(XATTR_TORN.into(), b"1".into())));
    log.resize(inode, 0).unwrap();
    assert!(!log.is_torn(inode));
}

#[test]
fn slots_follow_their_file_and_free_what_it_has_discarded() {
    let (mut log, inode) = Log::with_cuts();
    log.resize(inode, 4096).unwrap();
    log.save(inode, &[0]);
    let slots = log.cuts(inode).slots.unwrap();
    log.set_xattr(inode, XATTR_REPLICAS, b"3").unwrap();
    log.resize(inode, 0).unwrap();
    log.save(inode, &[]);
    for slot in slots {
        assert_eq!((log.info(slot).replicas, log.info(slot).layout.generation(0)), (3, 1));
    }
    assert_eq!(log.namespace.export().len(), 2);
    log.unlink("f").unwrap();
    for member in 1..=4 {
        log.run(&Command::ReleaseOrphans { member, inodes: vec![inode] }).unwrap();
    }
    assert_eq!((log.namespace.inodes.len(), log.namespace.replicas.weight()), (1, 0));
}

#[test]
fn invalid_values_are_refused_and_sizes_are_not_delegated() {
    let (mut log, inode) = Log::with_cuts();
    for target in [ROOT, inode] {
        assert_eq!(log.set_xattr(target, XATTR_ROLLBACK, b"atomic"), Err(FsError::BadRollback));
    }
    assert_eq!(log.set_xattr(inode, XATTR_TORN, b"yes"), Err(FsError::BadFlag));
    let now = log.now();
    log.attr(&Command::Grow { inode, size: 1, delegate: Some(1), now });
    assert_eq!(log.namespace.delegations.holder(inode), None);
}
