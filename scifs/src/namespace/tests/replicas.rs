//! Tests of the replica table: placement, replacement, write intents and rollbacks.

use super::*;
use crate::namespace::replicas::{FileExtent, ReplicaChange, ReplicaOp, ReplicaState};

impl Log {
    fn with_replicated_file(replicas: u8) -> (Self, Inode) {
        let mut log = Self::new();
        log.namespace.set_members([1, 2, 3, 4].into());
        let consistency = Consistency::Strict;
        let size = 5 << 20;
        let kind = NewInode::File {
            consistency,
            address: None,
            size,
            delegate: None,
            replicas,
            rollback: Rollback::Pages,
        };
        let inode = log.create_in(ROOT, "f", kind);
        (log, inode)
    }

    /// Applies an operation and returns its log index.
    fn change(&mut self, inode: Inode, op: ReplicaOp) -> u64 {
        self.run(&Command::ChangeReplicas(vec![ReplicaChange { inode, op }])).unwrap();
        assert_eq!(Namespace::from_snapshot(&self.namespace.snapshot()).as_ref(), Ok(&self.namespace));
        self.index
    }

    fn place(&mut self, inode: Inode, members: &[u32]) -> u64 {
        self.change(inode, ReplicaOp::Place { extent: 0, members: members.to_vec() })
    }

    fn replicas(&self, inode: Inode) -> Vec<(u32, ReplicaState)> {
        self.namespace
            .replicas()
            .of_extent(FileExtent::new(inode, 0))
            .iter()
            .map(|replica| (replica.member, replica.state))
            .collect()
    }
}

#[test]
fn only_a_failure_with_a_write_intent_rolls_back() {
    let (mut log, inode) = Log::with_replicated_file(2);
    let since = log.change(inode, ReplicaOp::BeginWrites { member: 1 });
    log.change(inode, ReplicaOp::EndWrites { member: 1, since });
    let first = log.change(inode, ReplicaOp::BeginWrites { member: 2 });
    log.change(inode, ReplicaOp::BeginWrites { member: 2 });
    log.change(inode, ReplicaOp::EndWrites { member: 2, since: first });
    assert_eq!(log.namespace.set_members([2, 3, 4].into()), []);
    assert_eq!(log.namespace.set_members([3, 4].into()), [Event::RolledBack { inode, rollbacks: 1 }]);
    // Until the resync, any member may have the only copy of one of those changes.
    assert_eq!(log.namespace.set_members([4].into()), [Event::RolledBack { inode, rollbacks: 2 }]);
}

#[test]
fn rejoining_writer_does_not_extend_a_file_by_appends_that_were_rolled_back() {
    const COMMITTED: u64 = 6 << 20;
    const APPENDED: u64 = COMMITTED + 100;
    for (has_unflushed_writes, expected_size) in [(true, COMMITTED), (false, APPENDED)] {
        let (mut log, inode) = Log::with_replicated_file(2);
        let now = log.now();
        log.attr(&Command::Grow { inode, size: COMMITTED, delegate: Some(1), now });
        if has_unflushed_writes {
            log.change(inode, ReplicaOp::BeginWrites { member: 1 });
        }
        let report = WriteReport {
            inode,
            written: None,
            size: APPENDED,
            index: log.index,
            keep_delegation: false,
            is_closed: false,
        };
        // The removal of a member has a log entry of its own.
        log.index += 1;
        log.namespace.skip(log.index);
        log.namespace.set_members([2, 3, 4].into());
        log.run(&Command::ReportWrites { member: 1, files: vec![report] }).unwrap();
        assert_eq!(log.get_attr(inode).unwrap().size, expected_size);
    }
}

#[test]
fn graceful_leave_never_rolls_back() {
    let (mut log, inode) = Log::with_replicated_file(2);
    log.change(inode, ReplicaOp::BeginWrites { member: 1 });
    log.namespace.on_handed_over(1);
    assert_eq!(log.namespace.set_members([2, 3, 4].into()), []);
    assert!(log.namespace.replicas().resync(inode).is_some());
}

#[test]
fn retiring_replica_stays_until_its_replacement_is_complete() {
    use ReplicaState::{Complete, Joining, Retiring};
    let (mut log, inode) = Log::with_replicated_file(2);
    log.place(inode, &[1, 2, 3]);
    log.change(inode, ReplicaOp::Retire { extent: 0, member: 1 });
    let since = log.place(inode, &[1, 3, 4]);
    log.change(inode, ReplicaOp::Complete { extent: 0, member: 3, since: since - 1 });
    assert_eq!(log.replicas(inode), [(1, Retiring), (2, Complete), (3, Joining)]);
    log.change(inode, ReplicaOp::Complete { extent: 0, member: 3, since });
    assert_eq!(log.replicas(inode), [(2, Complete), (3, Complete)]);
    assert_eq!(log.events, [Event::ReplicaRemoved { extent: FileExtent::new(inode, 0), member: 1 }]);
}

#[test]
fn extent_is_unrecoverable_without_a_complete_replica() {
    let (mut log, inode) = Log::with_replicated_file(2);
    log.place(inode, &[1, 2]);
    log.namespace.set_members([2, 3, 4].into());
    log.place(inode, &[3]);
    assert!(log.namespace.replicas().is_recoverable(FileExtent::new(inode, 0)));
    assert_eq!(log.namespace.replicas().totals().under_replicated_bytes, 2 << 20);
    log.namespace.set_members([3, 4].into());
    assert!(
        !log.namespace.replicas().is_recoverable(FileExtent::new(inode, 0))
            && log.namespace.replicas().is_recoverable(FileExtent::new(inode, 1))
    );
    log.resize(inode, 0).unwrap();
    assert!(log.namespace.replicas().is_recoverable(FileExtent::new(inode, 0)));
}

#[test]
fn newly_replicated_file_is_unprotected_until_its_resync() {
    let (mut log, inode) = Log::with_replicated_file(1);
    log.set_xattr(inode, XATTR_REPLICAS, b"3").unwrap();
    assert!(!log.namespace.replicas().is_recoverable(FileExtent::new(inode, 0)));
    log.change(inode, ReplicaOp::EndResync { since: log.index });
    assert!(log.namespace.replicas().is_recoverable(FileExtent::new(inode, 0)));
    log.place(inode, &[1, 2, 3]);
    log.set_xattr(inode, XATTR_REPLICAS, b"2").unwrap();
    assert_eq!(log.replicas(inode).len(), 2);
    log.set_xattr(inode, XATTR_REPLICAS, b"1").unwrap();
    assert_eq!(log.replicas(inode), []);
}

#[test]
fn new_entries_inherit_the_number_of_replicas() {
    let mut log = Log::new();
    for bad in ["0", "9", "", "two"] {
        assert_eq!(log.set_xattr(ROOT, XATTR_REPLICAS, bad.as_bytes()), Err(FsError::BadReplicas));
    }
    log.set_xattr(ROOT, XATTR_REPLICAS, b"3").unwrap();
    let directory = log.create_in(ROOT, "d", NewInode::Directory);
    let file = log.create_in(directory, "f", empty_file());
    assert_eq!(log.info(file).replicas, 3);
}

#[test]
fn export_includes_the_number_of_replicas() {
    let (log, inode) = Log::with_replicated_file(3);
    let file = log.namespace.export().into_iter().find(|exported| exported.attr.inode == inode).unwrap();
    assert!(file.xattrs.contains(&(XATTR_REPLICAS.into(), b"3".into())), "{file:?}");
}
