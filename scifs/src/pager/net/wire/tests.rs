//! Golden-byte, bounds and fuzz tests for the coherence message codec.

use scios::rpc::codec::{decode, decode_with_body};

use super::*;

const PAGE: PageId = PageId { segment: SegmentId(0x0102), index: 0x0a0b };

const EXTENT: ExtentReport = ExtentReport {
    extent: ExtentId { segment: SegmentId(8), index: 9 },
    home: MemberNo(4),
    doubt: None,
    has_pages: true,
};

fn message(body: Body) -> Message {
    Message { epoch: Epoch(3), page: PAGE, run: body.run_max().min(2), body }
}

fn bytes(message: &Message) -> Vec<u8> {
    let mut writer = Writer::new();
    message.encode(&mut writer);
    writer.finish().unwrap().to_vec()
}

/// The encoded epoch and page that all test messages share.
const HEADER: [u8; 20] = [3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0x0b, 0x0a, 0, 0];

fn golden_messages() -> Vec<(Body, Vec<u8>)> {
    let forward = ForwardedRequest {
        kind: ForwardKind::FwdGetExclusive,
        to: MemberNo(5),
        acks: 6,
        version: 7,
        overwrite: true,
        is_ahead: false,
        keeps_fallback: true,
        is_for_cache: false,
    };
    let for_cache = ForwardedRequest { keeps_fallback: false, is_for_cache: true, ..forward };
    let grant = Grant {
        mode: Mode::Write,
        data: Data::Carried,
        acks: 1,
        version: 2,
        confirm: Confirm::PreviousOwner,
    };
    let doubt = Doubt { since: Epoch(6), lost: true, new_home: Epoch(7) };
    let report = Report::new(vec![ExtentReport { doubt: Some(doubt), ..EXTENT }], true);
    let leave = Report::new(vec![EXTENT], false);
    let extent_bytes = [1, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 4, 0, 0, 0, 1];
    let doubt_bytes = [1, 6, 0, 0, 0, 0, 0, 0, 0, 1, 7, 0, 0, 0, 0, 0, 0, 0];
    let report_bytes = [&[12, 1, 1][..], &extent_bytes, &doubt_bytes].concat();
    let leave_bytes = [&[15, 0, 0][..], &extent_bytes, &[0]].concat();
    let pages = [HeldAs::InTransfer, HeldAs::Backup, HeldAs::Retained(5)].map(|held| PageReport {
        offset: 258,
        held,
        version: 1,
    });
    let page_bytes = [2, 1, 1, 0, 0, 0, 0, 0, 0, 0];
    let list_bytes =
        [&[19, 3, 0, 0, 0][..], &page_bytes, &[2], &page_bytes, &[4], &page_bytes, &[3, 5, 0, 0, 0]].concat();
    let diff = Diff::take(&mut [0; 128], &[&[0; 64][..], &[4, 0, 5], &[0; 61]].concat()).unwrap();
    let diff_bytes = [18, 0, 2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 4, 5];
    let logged_bytes = [&5u64.to_le_bytes()[..], &diff_bytes].concat();
    let diffs = |item, bytes: &[u8]| {
        (Body::Diffs([(258, item)].into_iter().collect()), [&[22, 1, 0, 0, 0, 2, 1], bytes].concat())
    };
    let update = DiffMessage::Update { diff: diff.clone(), version: 5, may_drop: true, is_crowded: false };
    vec![
        (Body::HomeLookup, vec![0]),
        (Body::HomeReply { home: MemberNo(258) }, vec![1, 2, 1, 0, 0]),
        (Body::HomeBackup { home: MemberNo(1) }, vec![2, 1, 0, 0, 0]),
        (Body::HomeBackupAck, vec![3]),
        (Body::Get { mode: Mode::Write, overwrite: true, is_for_cache: false }, vec![4, 1, 1, 0]),
        (Body::Get { mode: Mode::Write, overwrite: false, is_for_cache: true }, vec![4, 1, 0, 1]),
        (Body::Forward(forward), vec![5, 1, 5, 0, 0, 0, 6, 0, 7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1, 0]),
        (Body::Forward(for_cache), vec![5, 1, 5, 0, 0, 0, 6, 0, 7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 1]),
        (Body::Refetch { version: 7 }, vec![24, 7, 0, 0, 0, 0, 0, 0, 0]),
        (Body::Grant(Grant { data: Data::Omitted, ..grant }), vec![6, 1, 3, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1]),
        (Body::Grant(grant), vec![6, 1, 2, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1]),
        (Body::PageLost, vec![7]),
        (Body::InvAck, vec![8]),
        (Body::GrantAck, vec![9]),
        (Body::Unblock, vec![10]),
        (Body::Put, vec![11]),
        (Body::Report(Box::new(report)), report_bytes),
        (Body::Resolve { keep: true }, vec![13, 1]),
        (Body::Offer { is_urgent: true }, vec![14, 1]),
        (Body::Leave(Box::new(leave)), leave_bytes),
        (Body::LeaveAck, vec![16]),
        (Body::ReportAck, vec![17]),
        (Body::PageQuery, vec![18]),
        (Body::PageList(pages.into()), list_bytes),
        (Body::Discard, vec![20]),
        (Body::GetLazy, vec![21]),
        (Body::GetReplica, vec![23]),
        (Body::GetAhead { mode: Mode::Write, lazy: false, wanted: Wanted::Unheld }, vec![25, 1, 0, 1]),
        (Body::GetAhead { mode: Mode::Read, lazy: false, wanted: Wanted::Written }, vec![25, 0, 0, 2]),
        (Body::Declined, vec![26]),
        (Body::GrantsSent, vec![27]),
        (Body::GrantsReceived, vec![28]),
        diffs(DiffMessage::Logged { diff: diff.clone(), version: 5 }, &[&[6], &logged_bytes[..]].concat()),
        diffs(DiffMessage::Replay { diff: diff.clone(), version: 5 }, &[&[7], &logged_bytes[..]].concat()),
        diffs(DiffMessage::EarlyDiff(diff.clone()), &[&[8][..], &diff_bytes].concat()),
        diffs(DiffMessage::Propagate, &[9]),
        diffs(DiffMessage::Diff(diff), &[&[0][..], &diff_bytes].concat()),
        diffs(update, &[&[1, 5, 0, 0, 0, 0, 0, 0, 0, 1, 0][..], &diff_bytes].concat()),
        diffs(DiffMessage::UpdateAck { dropped: true }, &[2, 1]),
        diffs(
            DiffMessage::DiffAck { version: 5, alone: true, is_widely_shared: false },
            &[3, 5, 0, 0, 0, 0, 0, 0, 0, 1, 0],
        ),
        diffs(DiffMessage::DiffLost, &[4]),
        diffs(DiffMessage::RelayInvAck { to: MemberNo(6) }, &[5, 6, 0, 0, 0]),
    ]
}

#[test]
fn every_message_matches_its_golden_bytes_and_round_trips() {
    for (body, expected) in golden_messages() {
        let message = message(body);
        let bytes = bytes(&message);
        assert_eq!(bytes, [&HEADER[..], &message.run.to_le_bytes(), &expected].concat(), "{message:?}");
        assert_eq!(decode::<Message>(&bytes), Ok(message));
    }
}

#[test]
fn payload_length_must_match_the_carried_pages() {
    for (body, _) in golden_messages() {
        let message = message(body);
        let carries = matches!(message.body, Body::Grant(Grant { data: Data::Carried, .. }));
        let fits: Vec<usize> = (0..=3)
            .flat_map(|pages| [pages * PAGE_BYTES, pages * PAGE_BYTES + 1])
            .filter(|bytes| check_body(&message, &vec![0; *bytes]).is_ok())
            .collect();
        assert_eq!(fits, [if carries { 2 * PAGE_BYTES } else { 0 }], "{message:?}");
    }
}

#[test]
fn largest_report_fits_in_one_message_and_larger_is_rejected() {
    let item =
        ExtentReport { doubt: Some(Doubt { since: Epoch(1), lost: true, new_home: Epoch(1) }), ..EXTENT };
    let report = |items| Report::new(vec![item; items], true);
    let longest = message(Body::Report(Box::new(report(REPORT_ITEMS_MAX))));
    assert!(bytes(&longest).len() < scios::limits::MESSAGE_BYTES_MAX);
    assert_eq!(decode::<Message>(&bytes(&longest)), Ok(longest));
    let mut writer = Writer::new();
    message(Body::Report(Box::new(report(REPORT_ITEMS_MAX + 1)))).encode(&mut writer);
    assert!(writer.finish().is_err());
}

#[test]
fn empty_and_oversized_runs_are_rejected() {
    let grant = golden_messages().into_iter().find(|(body, _)| body.carries_pages()).unwrap().0;
    for (run, body) in [(0, Body::InvAck), (513, Body::InvAck), (u16::MAX, Body::InvAck), (17, grant)] {
        let bytes = bytes(&Message { run, ..message(body) });
        assert!(matches!(decode::<Message>(&bytes), Err(DecodeError::Invalid { what: "page run", .. })));
    }
}

#[test]
fn corrupted_input_is_rejected_or_round_trips() {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = |below: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as usize % below
    };
    for (body, _) in golden_messages() {
        let original = bytes(&message(body));
        for _ in 0..2_000 {
            let mut mutated = original.clone();
            for _ in 0..=random(3) {
                let at = random(mutated.len());
                mutated[at] = random(256) as u8;
            }
            mutated.truncate(mutated.len() - random(2) * random(original.len()));
            if let Ok((decoded, body)) = decode_with_body::<Message>(&mutated) {
                let again = [&bytes(&decoded)[..], body].concat();
                assert_eq!(again, mutated);
            }
        }
    }
}
