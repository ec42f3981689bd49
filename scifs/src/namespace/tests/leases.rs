//! Tests of cache leases.

use super::*;
use crate::namespace::Fact::{Attributes, Names};
use crate::namespace::limits::FACTS_MAX;

const NOW: Time = Time { seconds: START, nanos: 0 };

fn take(member: u32, facts: &[Fact]) -> Command {
    Command::UpdateLeases { member, update: LeaseUpdate { taken: facts.to_vec(), returned: Vec::new() } }
}

fn give_back(member: u32, facts: &[Fact]) -> Command {
    Command::UpdateLeases { member, update: LeaseUpdate { taken: Vec::new(), returned: facts.to_vec() } }
}

fn despite(command: &Command, member: u32, facts: &[Fact]) -> Command {
    command.despite(&OwnLeases { member, facts: facts.to_vec() }).unwrap()
}

fn chmod(inode: Inode) -> Command {
    Command::SetAttr { inode, changes: AttrChanges { mode: Some(0o600), ..AttrChanges::default() }, now: NOW }
}

fn report(inode: Inode) -> Command {
    let report = WriteReport {
        inode,
        written: None,
        size: 1,
        index: u64::MAX,
        keep_delegation: false,
        is_closed: false,
    };
    Command::ReportWrites { member: 1, files: vec![report] }
}

#[test]
fn command_waits_for_exactly_the_facts_that_it_changes() {
    let mut log = Log::new();
    let inode = log.file("f");
    let other = log.file("g");
    let directory = log.create_in(ROOT, "d", NewInode::Directory);
    let absence = Fact::of_name(directory, b"new", None);
    let mut facts =
        vec![absence, Fact::of_name(directory, b"other", None), Fact::of_name(ROOT, b"new", None)];
    facts.extend(
        [ROOT, inode, other, directory].into_iter().flat_map(|inode| [Attributes(inode), Names(inode)]),
    );

    let now = NOW;
    let create = Command::Create {
        parent: directory,
        name: "new".into(),
        kind: empty_file(),
        mode: 0,
        uid: 0,
        gid: 0,
        now,
    };
    let link = Command::Link { inode, parent: directory, name: "new".into(), now };
    let rename = |new_parent, new_name: &str| Command::Rename {
        parent: ROOT,
        name: "f".into(),
        new_parent,
        new_name: new_name.into(),
        mode: RenameMode::Replace,
        now,
    };
    let chown =
        Command::SetAttr { inode, changes: AttrChanges { uid: Some(7), ..AttrChanges::default() }, now };
    let entry = |inode| vec![Attributes(ROOT), Attributes(inode), Names(inode)];
    let cases = [
        (create, vec![Attributes(directory), absence]),
        (link, vec![Attributes(directory), absence, Attributes(inode)]),
        (Command::Unlink { parent: ROOT, name: "f".into(), now }, entry(inode)),
        (Command::RmDir { parent: ROOT, name: "d".into(), now }, entry(directory)),
        (rename(ROOT, "g"), [entry(inode), entry(other)].concat()),
        (rename(directory, "new"), [entry(inode), vec![Attributes(directory), absence]].concat()),
        (chmod(inode), vec![Attributes(inode)]),
        (chown, vec![Attributes(inode), Names(inode)]),
        (Command::Grow { inode, size: 1, delegate: None, now }, vec![Attributes(inode)]),
        (report(inode), vec![Attributes(inode)]),
        (Command::AssignAddress { inode }, Vec::new()),
    ];
    for (command, changed) in cases {
        for &fact in &facts {
            let mut log = Log { namespace: log.namespace.clone(), index: log.index, events: Vec::new() };
            log.run(&take(2, &[fact])).unwrap();
            if changed.contains(&fact) {
                assert_eq!(log.run(&command), Err(FsError::Leased), "{command:?} with {fact:?}");
                log.run(&give_back(2, &[fact])).unwrap();
            }
            assert_eq!(log.run(&command).err(), None, "{command:?} with {fact:?}");
        }
    }
}

#[test]
fn despite_exempts_only_the_named_leases_of_the_proposer() {
    let mut log = Log::new();
    let facts = [Attributes(ROOT)];
    for member in [1, 2] {
        log.run(&take(member, &facts)).unwrap();
    }
    let own = OwnLeases { member: 1, facts: facts.to_vec() };
    assert_eq!(Vec::from_iter(log.namespace.leases_against(&chmod(ROOT), &own)), [(2, facts.to_vec())]);
    let exempt = despite(&chmod(ROOT), 1, &facts);
    assert_eq!(log.run(&exempt), Err(FsError::Leased));
    log.run(&give_back(2, &facts)).unwrap();
    assert_eq!(log.run(&despite(&chmod(ROOT), 1, &[Names(ROOT)])), Err(FsError::Leased));
    assert_eq!(log.attr(&exempt).mode, 0o600);
    assert!(log.namespace.is_leased_to(facts[0], 1));
}

#[test]
fn malformed_lease_commands_are_rejected() {
    let mut log = Log::new();
    let too_many = vec![Names(ROOT); FACTS_MAX + 1];
    for command in [
        despite(&despite(&chmod(ROOT), 1, &[]), 1, &[]),
        Command::Despite { leases: OwnLeases::default(), command: vec![0xff] },
        take(1, &too_many),
        give_back(1, &too_many),
    ] {
        assert_eq!(log.run(&command), Err(FsError::Malformed));
    }
}

#[test]
fn lease_against_one_part_holds_back_the_whole_batch() {
    let mut log = Log::new();
    let inode = log.file("f");
    log.run(&take(2, &[Attributes(inode)])).unwrap();
    let batch = Command::batch(&[chmod(ROOT), chmod(inode)]);
    assert_eq!(log.run(&batch), Err(FsError::Leased));
    let result = log.run(&despite(&batch, 2, &[Attributes(inode)]));
    assert!(matches!(result, Ok(CommandResult::Batch { applied: 2, .. })), "{result:?}");
}

#[test]
fn part_of_a_batch_can_neither_take_nor_bypass_a_lease() {
    let mut log = Log::new();
    log.run(&take(2, &[Attributes(ROOT)])).unwrap();
    for part in [take(1, &[Attributes(ROOT)]), despite(&chmod(ROOT), 1, &[])] {
        let result = log.run(&Command::batch([&part]));
        assert!(matches!(result, Ok(CommandResult::Batch { applied: 0, .. })), "{result:?}");
    }
}

#[test]
fn lease_and_delegation_are_mutually_exclusive() {
    let mut log = Log::new();
    let inode = log.file("f");
    let grow = |size| Command::Grow { inode, size, delegate: Some(1), now: NOW };
    log.run(&grow(1)).unwrap();
    log.run(&take(2, &[Attributes(inode)])).unwrap();
    assert!(!log.namespace.is_leased_to(Attributes(inode), 2));
    log.run(&report(inode)).unwrap();
    log.run(&take(2, &[Attributes(inode)])).unwrap();
    assert_eq!(log.run(&grow(2)), Err(FsError::Leased));
}

#[test]
fn missing_inode_cannot_be_leased() {
    let mut log = Log::new();
    log.run(&take(1, &[Attributes(77), Attributes(ROOT)])).unwrap();
    assert_eq!([77, ROOT].map(|inode| log.namespace.is_leased_to(Attributes(inode), 1)), [false, true]);
}

#[test]
fn removed_member_loses_its_leases_and_gets_no_more() {
    let mut log = Log::new();
    log.run(&take(1, &[Names(ROOT)])).unwrap();
    log.run(&take(2, &[Attributes(ROOT)])).unwrap();
    log.namespace.set_members([1].into());
    log.run(&take(2, &[Attributes(ROOT)])).unwrap();
    log.run(&chmod(ROOT)).unwrap();
    assert!(log.namespace.is_leased_to(Names(ROOT), 1));
}

#[test]
fn snapshot_keeps_leases_and_rejects_those_of_strangers() {
    let mut log = Log::new();
    log.run(&take(2, &[Attributes(ROOT)])).unwrap();
    log.namespace = Namespace::from_snapshot(&log.namespace.snapshot()).unwrap();
    assert_eq!(log.run(&chmod(ROOT)), Err(FsError::Leased));
    log.namespace.members.remove(&2);
    assert!(Namespace::from_snapshot(&log.namespace.snapshot()).is_err());
}
