//! Round-trip, size, golden and fuzz tests of the wire encodings.

use scios::limits::{COMMAND_BYTES_MAX, MEMBERS_MAX, RESULT_BYTES_MAX, RPC_MESSAGE_BYTES_MAX};
use scios::rpc::codec::{Request, from_bytes, to_bytes};

use crate::namespace::cuts::{CutOp, PageGroup};
use crate::namespace::limits::*;
use crate::namespace::replicas::{ReplicaChange, ReplicaOp};
use crate::namespace::wire::*;
use crate::namespace::*;

const NOW: Time = Time { seconds: 0x0102_0304, nanos: 5 };

/// All errors, in the order of their wire codes.
const ERRORS: [FsError; 39] = [
    FsError::NotFound,
    FsError::Stale,
    FsError::Exists,
    FsError::NotDirectory,
    FsError::IsDirectory,
    FsError::NotEmpty,
    FsError::BadName,
    FsError::NameTooLong,
    FsError::TargetTooLong,
    FsError::IntoItself,
    FsError::WrongKind,
    FsError::LinkToDirectory,
    FsError::TooManyLinks,
    FsError::TooManyInodes,
    FsError::StateFull,
    FsError::FileTooLarge,
    FsError::LayoutFull,
    FsError::NoXattr,
    FsError::XattrExists,
    FsError::XattrUnsupported,
    FsError::XattrName,
    FsError::XattrTooLong,
    FsError::XattrsFull,
    FsError::XattrFixed,
    FsError::UnknownProperty,
    FsError::BadConsistency,
    FsError::BadAddress,
    FsError::NotEmptyFile,
    FsError::Overlaps { address: 1, inode: 2 },
    FsError::GrowthBlocked { address: 1, inode: 2 },
    FsError::EndOfAddresses,
    FsError::NoAddress,
    FsError::SizeDelegated { holder: 1, inode: 2 },
    FsError::Malformed,
    FsError::BadReplicas,
    FsError::BadRollback,
    FsError::BadFlag,
    FsError::RollingBack,
    FsError::Leased,
];

fn attr() -> Attr {
    Attr {
        inode: 9,
        kind: Kind::File,
        mode: 0o4755,
        links: 2,
        uid: 3,
        gid: 4,
        size: 5,
        device: 6,
        atime: NOW,
        mtime: Time { seconds: -1, nanos: 999_999_999 },
        ctime: NOW,
        mtime_set_at: NOW,
        birth: NOW,
    }
}

fn widest_facts() -> Vec<Fact> {
    vec![Fact::Absence { parent: INODE_MAX - 1, hash: u32::MAX }; FACTS_MAX]
}

fn commands() -> Vec<Command> {
    let name = b"name".to_vec();
    let now = NOW;
    let changes = AttrChanges {
        mode: Some(0o644),
        uid: Some(7),
        size: Some(8),
        mtime: Some(NOW),
        drop_privileges: true,
        ..AttrChanges::default()
    };
    let file = NewInode::File {
        consistency: Consistency::Lazy,
        address: Some(ADDRESS_FIRST),
        size: 1 << 40,
        delegate: Some(3),
        replicas: 1,
        rollback: Rollback::Pages,
    };
    let device = NewInode::Special { kind: Special::BlockDevice, device: 0x0803 };
    let kinds = [file, NewInode::Directory, NewInode::SymLink { target: b"to".to_vec() }, device];
    let create =
        |kind| Command::Create { parent: 1, name: name.clone(), kind, mode: 0o644, uid: 1, gid: 2, now };
    let mut all: Vec<Command> = kinds.into_iter().map(create).collect();
    // The lists use the widest varints, so that the size checks cover the worst case.
    let written = Some(Time { seconds: i64::MIN, nanos: 999_999_999 });
    let report = WriteReport {
        inode: INODE_MAX - 1,
        written,
        size: u64::MAX,
        index: u64::MAX,
        keep_delegation: true,
        is_closed: false,
    };
    let place = ReplicaOp::Place { extent: u32::MAX, members: vec![u32::MAX; REPLICAS_MAX.into()] };
    for mode in [RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange] {
        let name = name.clone();
        let new_name = b"other".to_vec();
        all.push(Command::Rename { parent: 1, name, new_parent: 2, new_name, mode, now });
    }
    all.extend([
        Command::Link { inode: 3, parent: 1, name: name.clone(), now },
        Command::Unlink { parent: 1, name: name.clone(), now },
        Command::RmDir { parent: 1, name: name.clone(), now },
        Command::SetAttr { inode: 3, changes, now },
        Command::Grow { inode: 3, size: 4097, delegate: Some(2), now },
        Command::Punch { inode: 3, first_page: 4, pages: 600, now },
        Command::SetXattr {
            inode: 3,
            name: b"user.a".to_vec(),
            value: vec![1; XATTR_VALUE_BYTES_MAX],
            mode: XattrMode::Create,
            now,
        },
        Command::RemoveXattr { inode: 3, name: b"user.a".to_vec(), now },
        Command::AssignAddress { inode: 3 },
        Command::ReleaseOrphans { member: 2, inodes: vec![INODE_MAX - 1; RELEASE_ORPHANS_MAX] },
        Command::ReportWrites { member: 2, files: vec![report; WRITE_REPORTS_MAX] },
        Command::ChangeReplicas(vec![ReplicaChange { inode: INODE_MAX - 1, op: place }; REPLICA_CHANGES_MAX]),
    ]);
    all.push(Command::batch(std::iter::repeat(&all[0])));
    let mut group = PageGroup::default();
    group.set_slot(62, Some(0));
    group.set_slot(63, Some(1));
    let op = CutOp::Commit {
        since: u64::MAX,
        generation: u32::MAX,
        frozen: vec![u32::MAX; MEMBERS_MAX],
        groups: vec![(u32::MAX, group); CUT_GROUPS_MAX],
    };
    all.push(Command::Cut { inode: INODE_MAX - 1, op });
    all.push(Command::ReportCheckpoint { node: "n1".into(), error: Some("disk full".into()) });
    all.push(Command::ConfirmAnchor { member: u32::MAX, epoch: u64::MAX });
    let update = LeaseUpdate { taken: widest_facts(), returned: widest_facts() };
    all.push(Command::UpdateLeases { member: u32::MAX, update });
    all.push(all[0].despite(&OwnLeases { member: u32::MAX, facts: widest_facts() }).unwrap());
    all
}

fn query_results() -> Vec<QueryResult> {
    let entry =
        Entry { cookie: u64::MAX, inode: INODE_MAX - 1, kind: Kind::Fifo, name: vec![b'n'; NAME_BYTES_MAX] };
    let layout = super::layout_of(&[(0, 1), (7, GENERATION_MAX), (u32::MAX, 0)]);
    let info = FileInfo {
        attr: attr(),
        layout,
        consistency: Consistency::Lazy,
        address: Some(1 << 45),
        has_suspended_delegation: true,
        replicas: 8,
        rollbacks: u32::MAX,
    };
    vec![
        QueryResult::Attr(attr()),
        QueryResult::Entries(vec![entry; ENTRIES_MAX]),
        QueryResult::Target(vec![b't'; TARGET_BYTES_MAX]),
        QueryResult::Value(vec![7; XATTR_VALUE_BYTES_MAX]),
        QueryResult::XattrNames(vec![b"user.a".to_vec(), b"user.b".to_vec()]),
        QueryResult::Totals(Totals { inodes: 5, inodes_max: 6 }),
        QueryResult::File(info),
    ]
}

fn queries() -> Vec<Query> {
    vec![
        Query::Lookup { parent: 1, name: b"n".to_vec() },
        Query::GetAttr { inode: 1 },
        Query::ReadDir { inode: 1, after: 7, max: 100 },
        Query::ReadLink { inode: 2 },
        Query::GetXattr { inode: 2, name: b"user.a".to_vec() },
        Query::ListXattr { inode: 2 },
        Query::StatFs,
        Query::File { inode: 2 },
    ]
}

fn bytes_of(message: &impl serde::Serialize) -> Vec<u8> {
    to_bytes(message).unwrap()
}

/// Feeds truncated and bit-flipped copies of `bytes` to a decoder. Samples the offsets of long inputs.
fn fuzz(bytes: &[u8], read: impl Fn(&[u8])) {
    let dense = bytes.len() < 10_000 || scios::sample_size(false, true);
    let (prefix, stride) = if dense { (400, 211) } else { (32, 9973) };
    let sampled = |offset: &usize| *offset < prefix || offset.is_multiple_of(stride);
    for end in (0..bytes.len()).filter(sampled) {
        read(&bytes[..end]);
    }
    for offset in (0..bytes.len()).filter(sampled) {
        for change in [1, 0x80, 0xff] {
            let mut other = bytes.to_vec();
            other[offset] ^= change;
            read(&other);
        }
    }
}

#[test]
fn commands_round_trip_and_fit_in_a_log_entry() {
    for command in commands() {
        command.check().unwrap();
        let bytes = command.encode().unwrap();
        assert!(bytes.len() <= COMMAND_BYTES_MAX, "{command:?}");
        assert_eq!(Command::decode(&bytes).unwrap(), command);
    }
}

#[test]
fn outcomes_round_trip_and_fit_in_a_result() {
    let mut outcomes: Vec<Result<CommandResult, FsError>> = vec![
        Ok(CommandResult::Done),
        Ok(CommandResult::Attr(attr())),
        Ok(CommandResult::Address(ADDRESS_FIRST)),
    ];
    outcomes.extend(ERRORS.map(Err));
    for outcome in outcomes {
        let bytes = encode_outcome(77, &outcome).unwrap();
        assert!(bytes.len() <= RESULT_BYTES_MAX);
        assert_eq!(decode_outcome(&bytes).unwrap(), (77, outcome));
    }
}

#[test]
fn error_codes_are_stable_and_unique() {
    for (code, error) in (0..).zip(ERRORS) {
        assert_eq!(encode_outcome(0, &Err(error)).unwrap()[..3], [0, 1, code]);
    }
}

#[test]
fn invalid_fields_are_rejected() {
    for command in [
        Command::AssignAddress { inode: 0 },
        Command::AssignAddress { inode: INODE_MAX },
        Command::ReleaseOrphans { member: 1, inodes: vec![1, 0] },
        Command::Unlink { parent: 1, name: b"a".to_vec(), now: Time { seconds: 0, nanos: 1_000_000_000 } },
    ] {
        assert!(Command::decode(&command.encode().unwrap()).is_err(), "{command:?}");
    }
    let found = QueryResult::XattrNames(vec![vec![b'n'; XATTR_NAME_BYTES_MAX + 1]]);
    assert!(from_bytes::<QueryReply>(&bytes_of(&QueryReply::Found { index: 1, found })).is_err());
}

#[test]
fn overlong_name_is_rejected_by_sender_and_receiver() {
    assert!(Command::Unlink { parent: 1, name: vec![b'n'; 256], now: NOW }.encode().is_err());
    // A `Lookup` in inode 1, with a two-byte varint for the name's length.
    let lookup = |varint: [u8; 2], length| [&[0, 1][..], &varint, &vec![b'n'; length]].concat();
    assert!(from_bytes::<QueryRequest>(&lookup([0xff, 1], 255)).is_ok());
    assert!(from_bytes::<QueryRequest>(&lookup([0x80, 2], 256)).is_err());
}

#[test]
fn queries_and_replies_round_trip_and_fit_in_a_message() {
    for query in queries() {
        assert_eq!(
            from_bytes::<QueryRequest>(&bytes_of(&QueryRequest(query.clone()))).unwrap(),
            QueryRequest(query)
        );
    }
    for found in query_results() {
        let reply = QueryReply::Found { index: 3, found };
        let bytes = bytes_of(&reply);
        assert!(bytes.len() <= RPC_MESSAGE_BYTES_MAX);
        assert_eq!(from_bytes::<QueryReply>(&bytes).unwrap(), reply);
    }
    assert_eq!(from_bytes::<QueryReply>(&bytes_of(&QueryReply::NotLeader)).unwrap(), QueryReply::NotLeader);
    let failed = QueryReply::Failed(FsError::NotFound);
    assert_eq!(from_bytes::<QueryReply>(&bytes_of(&failed)).unwrap(), failed);
}

#[test]
fn corrupted_input_never_panics() {
    for command in commands() {
        fuzz(&command.encode().unwrap(), |bytes| drop(Command::decode(bytes)));
    }
    let outcome = encode_outcome(1, &Ok(CommandResult::Attr(attr()))).unwrap();
    fuzz(&outcome, |bytes| drop(decode_outcome(bytes)));
    for query in queries() {
        fuzz(&bytes_of(&QueryRequest(query)), |bytes| drop(from_bytes::<QueryRequest>(bytes)));
    }
    for found in query_results() {
        fuzz(&bytes_of(&QueryReply::Found { index: 1, found }), |bytes| {
            drop(from_bytes::<QueryReply>(bytes));
        });
    }
}

#[test]
fn encodings_match_golden_bytes() {
    let create = Command::Create {
        parent: 2,
        name: b"ab".to_vec(),
        kind: NewInode::File {
            consistency: Consistency::Strict,
            address: None,
            size: 3,
            delegate: Some(9),
            replicas: 1,
            rollback: Rollback::Pages,
        },
        mode: 0o644,
        uid: 4,
        gid: 5,
        now: Time { seconds: 6, nanos: 7 },
    };
    let golden = [
        // Variant, parent, name.
        &[0, 2, 2, b'a', b'b'][..],
        // A file: strict, no address, 3 bytes, delegated to member 9, one replica, rollback by pages.
        &[0, 0, 0, 3, 1, 9, 1, 0],
        // Mode, uid, gid, time.
        &[0xa4, 3, 4, 5, 12, 7],
    ]
    .concat();
    assert_eq!(create.encode().unwrap(), golden);
    let changes = AttrChanges { drop_setgid: true, ..AttrChanges::default() };
    assert_eq!(bytes_of(&changes), [0, 0, 0, 0, 0, 0, 0, 1]);
    let variants: Vec<_> = commands().iter().map(|command| command.encode().unwrap()[0]).collect();
    assert_eq!(
        variants,
        [0, 0, 0, 0, 4, 4, 4, 1, 2, 3, 5, 6, 7, 9, 10, 11, 12, 8, 13, 14, 15, 17, 16, 19, 20]
    );
    assert_eq!(encode_outcome(258, &Ok(CommandResult::Done)).unwrap(), [0x82, 2, 0, 0]);
    assert_eq!(encode_outcome(1, &Err(FsError::Exists)).unwrap(), [1, 1, 2]);
    assert_eq!(bytes_of(&QueryRequest(Query::ReadDir { inode: 1, after: 2, max: 3 })), [2, 1, 2, 3]);
    assert_eq!(bytes_of(&Barrier { index: 4, inode: 5 }), [4, 5]);
    assert_eq!(bytes_of(&BarrierAck { is_open: true, has_short_mappings: false }), [1, 0]);
    assert_eq!(bytes_of(&RecallSize { inode: 5 }), [5]);
    assert_eq!([QueryRequest::KIND, Barrier::KIND, RecallSize::KIND], [272, 274, 276]);
}

#[test]
fn lease_encodings_match_golden_bytes() {
    let taken = vec![Fact::Attributes(4), Fact::Names(5)];
    let update = LeaseUpdate { taken, returned: vec![Fact::Absence { parent: 6, hash: 7 }] };
    assert_eq!(bytes_of(&Command::UpdateLeases { member: 3, update }), [19, 3, 2, 0, 4, 1, 5, 1, 2, 6, 7]);
    let own = OwnLeases { member: 3, facts: vec![Fact::Names(5)] };
    let exempt = Command::AssignAddress { inode: 9 }.despite(&own).unwrap();
    assert_eq!(bytes_of(&exempt), [20, 3, 1, 1, 5, 2, 11, 9]);
    assert_eq!(bytes_of(&RecallLeases(own.facts)), [1, 1, 5]);
    assert_eq!(RecallLeases::KIND, 278);
    // All replicas must hash a name alike. This is the lower half of its XXH3.
    assert_eq!(Fact::of_name(6, b"abc", None), Fact::Absence { parent: 6, hash: 0x892f_3950 });
}

#[test]
fn longest_recall_round_trips_and_fits_in_a_message() {
    let mut recall = RecallLeases(widest_facts());
    let bytes = bytes_of(&recall);
    assert!(bytes.len() <= RPC_MESSAGE_BYTES_MAX);
    assert_eq!(from_bytes::<RecallLeases>(&bytes).unwrap(), recall);
    fuzz(&bytes, |bytes| drop(from_bytes::<RecallLeases>(bytes)));
    recall.0.push(Fact::Names(1));
    assert!(from_bytes::<RecallLeases>(&bytes_of(&recall.0)).is_err());
}
