//! The codec for coherence messages. `pager/WIRE.md` specifies the format. Any change to it must increment
//! `scios::verbs::PROTOCOL_VERSION`.

use scios::limits::PAGE_BYTES;
use scios::rpc::codec::{DecodeError, Message as Wire, Reader, Writer};

use crate::coherence::limits::{
    CARRIED_PAGES_MAX, DIFF_BATCH_BYTES_MAX, DIFF_HEADER_BYTES, EXTENT_PAGES, REPORT_ITEMS_MAX,
};
use crate::coherence::{
    Body, Confirm, Data, Diff, DiffMessage, Doubt, Epoch, ExtentId, ExtentReport, ForwardKind,
    ForwardedRequest, Grant, HeldAs, MemberNo, Message, Mode, PageId, PageReport, Report, SegmentId, Wanted,
};
use crate::peers::MessageKind;

#[cfg(test)]
mod tests;

impl Wire for Message {
    const KIND: u16 = MessageKind::Coherence as u16;
    /// The engine checks its own epoch.
    const EPOCH_BOUND: bool = false;
    const BODY_BYTES_MAX: usize = CARRIED_PAGES_MAX as usize * (PAGE_BYTES + 1);

    fn encode(&self, to: &mut Writer) {
        to.u64(self.epoch.0);
        put_page(to, self.page);
        to.u16(self.run);
        put_body(to, &self.body);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let epoch = Epoch(from.u64()?);
        let page = get_page(from)?;
        let run = from.u16()?;
        let body = get_body(from)?;
        if !(1..=body.run_max()).contains(&run) {
            return Err(DecodeError::Invalid { what: "page run", value: u64::from(run) });
        }
        Ok(Self { epoch, page, run, body })
    }

    fn check_body(&self, body: &[u8]) -> Result<(), DecodeError> {
        check_body(self, body)
    }
}

/// Asks a member to stop delaying its acks for a page, because the sender is waiting for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FlushAcks {
    pub(crate) page: PageId,
}

impl Wire for FlushAcks {
    const KIND: u16 = MessageKind::FlushAcks as u16;
    /// This hint is harmless in any epoch.
    const EPOCH_BOUND: bool = false;

    fn encode(&self, to: &mut Writer) {
        put_page(to, self.page);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { page: get_page(from)? })
    }
}

/// Checks that the payload length matches the number of pages that the message carries.
fn check_body(message: &Message, body: &[u8]) -> Result<(), DecodeError> {
    let pages = if message.body.carries_pages() { usize::from(message.run) } else { 0 };
    if body.len() == pages * PAGE_BYTES || body.len() == pages * (PAGE_BYTES + 1) {
        return Ok(());
    }
    Err(DecodeError::Invalid { what: "page payload length", value: body.len() as u64 })
}

/// Returns the flags that follow the pages of a payload: one per page, or none if no page is poisoned.
pub(crate) fn poison_flags(body: &[u8]) -> &[u8] {
    body.as_chunks::<PAGE_BYTES>().1
}

pub(super) fn put_page(to: &mut Writer, page: PageId) {
    to.u64(page.segment.0);
    to.u32(page.index);
}

pub(super) fn get_page(from: &mut Reader<'_>) -> Result<PageId, DecodeError> {
    Ok(PageId { segment: SegmentId(from.u64()?), index: from.u32()? })
}

fn put_mode(to: &mut Writer, mode: Mode) {
    to.u8(match mode {
        Mode::Read => 0,
        Mode::Write => 1,
    });
}

fn get_mode(from: &mut Reader<'_>) -> Result<Mode, DecodeError> {
    decode_tag("mode", from.u8()?, &[Mode::Read, Mode::Write])
}

/// Decodes an enum tag as an index into `values`.
fn decode_tag<T: Copy>(what: &'static str, number: u8, values: &[T]) -> Result<T, DecodeError> {
    let invalid = DecodeError::Invalid { what, value: u64::from(number) };
    values.get(usize::from(number)).copied().ok_or(invalid)
}

fn put_body(to: &mut Writer, body: &Body) {
    match body {
        Body::HomeLookup => to.u8(0),
        Body::HomeReply { home } => put_member(to, 1, *home),
        Body::HomeBackup { home } => put_member(to, 2, *home),
        Body::HomeBackupAck => to.u8(3),
        Body::Get { mode, overwrite, is_for_cache } => {
            to.u8(4);
            put_mode(to, *mode);
            to.bool(*overwrite);
            to.bool(*is_for_cache);
        }
        Body::Forward(forward) => {
            to.u8(5);
            put_forward(to, forward);
        }
        Body::Grant(grant) => {
            to.u8(6);
            put_grant(to, grant);
        }
        Body::PageLost => to.u8(7),
        Body::InvAck => to.u8(8),
        Body::GrantAck => to.u8(9),
        Body::Unblock => to.u8(10),
        Body::Put => to.u8(11),
        Body::Report(report) => {
            to.u8(12);
            put_report(to, report);
        }
        Body::Resolve { keep } => {
            to.u8(13);
            to.bool(*keep);
        }
        Body::Offer { is_urgent } => {
            to.u8(14);
            to.bool(*is_urgent);
        }
        Body::Leave(report) => {
            to.u8(15);
            put_report(to, report);
        }
        Body::LeaveAck => to.u8(16),
        Body::ReportAck => to.u8(17),
        Body::PageQuery => to.u8(18),
        Body::PageList(pages) => {
            to.u8(19);
            to.list("page list", pages, EXTENT_PAGES as usize, put_page_report);
        }
        Body::Discard => to.u8(20),
        Body::GetLazy => to.u8(21),
        Body::GetReplica => to.u8(23),
        Body::Refetch { version } => {
            to.u8(24);
            to.u64(*version);
        }
        Body::GetAhead { mode, lazy, wanted } => {
            to.u8(25);
            put_mode(to, *mode);
            to.bool(*lazy);
            to.u8(*wanted as u8);
        }
        Body::Declined => to.u8(26),
        Body::GrantsSent => to.u8(27),
        Body::GrantsReceived => to.u8(28),
        Body::Diffs(batch) => {
            to.u8(22);
            to.list(
                "diff messages",
                batch.items(),
                DIFF_BATCH_BYTES_MAX / DIFF_HEADER_BYTES,
                put_diff_message,
            );
        }
    }
}

fn get_body(from: &mut Reader<'_>) -> Result<Body, DecodeError> {
    Ok(match from.u8()? {
        0 => Body::HomeLookup,
        1 => Body::HomeReply { home: MemberNo(from.u32()?) },
        2 => Body::HomeBackup { home: MemberNo(from.u32()?) },
        3 => Body::HomeBackupAck,
        4 => Body::Get { mode: get_mode(from)?, overwrite: from.bool()?, is_for_cache: from.bool()? },
        5 => Body::Forward(get_forward(from)?),
        6 => Body::Grant(get_grant(from)?),
        7 => Body::PageLost,
        8 => Body::InvAck,
        9 => Body::GrantAck,
        10 => Body::Unblock,
        11 => Body::Put,
        12 => Body::Report(Box::new(get_report(from)?)),
        13 => Body::Resolve { keep: from.bool()? },
        14 => Body::Offer { is_urgent: from.bool()? },
        15 => Body::Leave(Box::new(get_report(from)?)),
        16 => Body::LeaveAck,
        17 => Body::ReportAck,
        18 => Body::PageQuery,
        19 => Body::PageList(from.list("page list", EXTENT_PAGES as usize, get_page_report)?.into()),
        20 => Body::Discard,
        21 => Body::GetLazy,
        23 => Body::GetReplica,
        24 => Body::Refetch { version: from.u64()? },
        25 => Body::GetAhead {
            mode: get_mode(from)?,
            lazy: from.bool()?,
            wanted: decode_tag("wanted", from.u8()?, &[Wanted::All, Wanted::Unheld, Wanted::Written])?,
        },
        26 => Body::Declined,
        27 => Body::GrantsSent,
        28 => Body::GrantsReceived,
        22 => {
            let items =
                from.list("diff messages", DIFF_BATCH_BYTES_MAX / DIFF_HEADER_BYTES, get_diff_message)?;
            Body::Diffs(items.into_iter().collect())
        }
        other => return Err(DecodeError::Invalid { what: "coherence message", value: u64::from(other) }),
    })
}

fn put_diff_message(to: &mut Writer, (offset, message): &(u16, DiffMessage)) {
    to.u16(*offset);
    match message {
        DiffMessage::Diff(diff) => {
            to.u8(0);
            put_diff(to, diff);
        }
        DiffMessage::EarlyDiff(diff) => {
            to.u8(8);
            put_diff(to, diff);
        }
        DiffMessage::Propagate => to.u8(9),
        DiffMessage::Update { diff, version, may_drop, is_crowded } => {
            to.u8(1);
            to.u64(*version);
            to.bool(*may_drop);
            to.bool(*is_crowded);
            put_diff(to, diff);
        }
        DiffMessage::UpdateAck { dropped } => {
            to.u8(2);
            to.bool(*dropped);
        }
        DiffMessage::DiffAck { version, alone, is_widely_shared } => {
            to.u8(3);
            to.u64(*version);
            to.bool(*alone);
            to.bool(*is_widely_shared);
        }
        DiffMessage::DiffLost => to.u8(4),
        DiffMessage::RelayInvAck { to: requester } => put_member(to, 5, *requester),
        DiffMessage::Logged { diff, version } | DiffMessage::Replay { diff, version } => {
            to.u8(if matches!(message, DiffMessage::Logged { .. }) { 6 } else { 7 });
            to.u64(*version);
            put_diff(to, diff);
        }
    }
}

fn get_diff_message(from: &mut Reader<'_>) -> Result<(u16, DiffMessage), DecodeError> {
    let offset = from.u16()?;
    let message = match from.u8()? {
        0 => DiffMessage::Diff(get_diff(from)?),
        1 => DiffMessage::Update {
            version: from.u64()?,
            may_drop: from.bool()?,
            is_crowded: from.bool()?,
            diff: get_diff(from)?,
        },
        2 => DiffMessage::UpdateAck { dropped: from.bool()? },
        3 => {
            DiffMessage::DiffAck { version: from.u64()?, alone: from.bool()?, is_widely_shared: from.bool()? }
        }
        4 => DiffMessage::DiffLost,
        5 => DiffMessage::RelayInvAck { to: MemberNo(from.u32()?) },
        6 => DiffMessage::Logged { version: from.u64()?, diff: get_diff(from)? },
        7 => DiffMessage::Replay { version: from.u64()?, diff: get_diff(from)? },
        8 => DiffMessage::EarlyDiff(get_diff(from)?),
        9 => DiffMessage::Propagate,
        other => return Err(DecodeError::Invalid { what: "diff message", value: other.into() }),
    };
    Ok((offset, message))
}

fn put_diff(to: &mut Writer, diff: &Diff) {
    to.u16(diff.as_bytes().len() as u16);
    to.raw(diff.as_bytes());
}

fn get_diff(from: &mut Reader<'_>) -> Result<Diff, DecodeError> {
    let length = from.u16()?;
    Diff::from_bytes(from.raw(length.into())?)
        .ok_or(DecodeError::Invalid { what: "diff length", value: length.into() })
}

fn put_member(to: &mut Writer, tag: u8, home: MemberNo) {
    to.u8(tag);
    to.u32(home.0);
}

fn put_forward(to: &mut Writer, forward: &ForwardedRequest) {
    to.u8(match forward.kind {
        ForwardKind::FwdGetShared => 0,
        ForwardKind::FwdGetExclusive => 1,
        ForwardKind::Invalidate => 2,
        ForwardKind::Evict => 3,
    });
    to.u32(forward.to.0);
    to.u16(forward.acks);
    to.u64(forward.version);
    to.bool(forward.overwrite);
    to.bool(forward.is_ahead);
    to.bool(forward.keeps_fallback);
    to.bool(forward.is_for_cache);
}

fn get_forward(from: &mut Reader<'_>) -> Result<ForwardedRequest, DecodeError> {
    Ok(ForwardedRequest {
        kind: decode_tag(
            "forwarded request",
            from.u8()?,
            &[
                ForwardKind::FwdGetShared,
                ForwardKind::FwdGetExclusive,
                ForwardKind::Invalidate,
                ForwardKind::Evict,
            ],
        )?,
        to: MemberNo(from.u32()?),
        acks: from.u16()?,
        version: from.u64()?,
        overwrite: from.bool()?,
        is_ahead: from.bool()?,
        keeps_fallback: from.bool()?,
        is_for_cache: from.bool()?,
    })
}

pub(super) fn put_grant(to: &mut Writer, grant: &Grant) {
    put_mode(to, grant.mode);
    to.u8(match grant.data {
        Data::Upgrade => 0,
        Data::Zero => 1,
        Data::Carried => 2,
        Data::Omitted => 3,
    });
    to.u16(grant.acks);
    to.u64(grant.version);
    to.u8(match grant.confirm {
        Confirm::None => 0,
        Confirm::PreviousOwner => 1,
        Confirm::Home => 2,
    });
}

pub(super) fn get_grant(from: &mut Reader<'_>) -> Result<Grant, DecodeError> {
    Ok(Grant {
        mode: get_mode(from)?,
        data: decode_tag(
            "data kind",
            from.u8()?,
            &[Data::Upgrade, Data::Zero, Data::Carried, Data::Omitted],
        )?,
        acks: from.u16()?,
        version: from.u64()?,
        confirm: decode_tag(
            "confirmation",
            from.u8()?,
            &[Confirm::None, Confirm::PreviousOwner, Confirm::Home],
        )?,
    })
}

fn put_report(to: &mut Writer, report: &Report) {
    to.bool(report.last);
    to.bool(report.wants_ack);
    to.list("report extents", &report.extents, REPORT_ITEMS_MAX, |to, entry| {
        to.u64(entry.extent.segment.0);
        to.u32(entry.extent.index);
        to.u32(entry.home.0);
        to.bool(entry.has_pages);
        to.bool(entry.doubt.is_some());
        if let Some(doubt) = entry.doubt {
            to.u64(doubt.since.0);
            to.bool(doubt.lost);
            to.u64(doubt.new_home.0);
        }
    });
}

fn get_report(from: &mut Reader<'_>) -> Result<Report, DecodeError> {
    let last = from.bool()?;
    let wants_ack = from.bool()?;
    let extents = from.list("report extents", REPORT_ITEMS_MAX, |from| {
        let extent = ExtentId { segment: SegmentId(from.u64()?), index: from.u32()? };
        let home = MemberNo(from.u32()?);
        let has_pages = from.bool()?;
        let mut doubt = None;
        if from.bool()? {
            doubt =
                Some(Doubt { since: Epoch(from.u64()?), lost: from.bool()?, new_home: Epoch(from.u64()?) });
        }
        Ok(ExtentReport { extent, home, doubt, has_pages })
    })?;
    Ok(Report { extents, last, wants_ack })
}

fn put_page_report(to: &mut Writer, report: &PageReport) {
    to.u16(report.offset);
    to.u64(report.version);
    match report.held {
        HeldAs::Shared => to.u8(0),
        HeldAs::Exclusive => to.u8(1),
        HeldAs::InTransfer => to.u8(2),
        HeldAs::Retained(valid_until) => {
            to.u8(3);
            to.u32(valid_until);
        }
        HeldAs::Backup => to.u8(4),
    }
}

fn get_page_report(from: &mut Reader<'_>) -> Result<PageReport, DecodeError> {
    let offset = from.u16()?;
    let version = from.u64()?;
    let held = match from.u8()? {
        3 => HeldAs::Retained(from.u32()?),
        4 => HeldAs::Backup,
        tag => decode_tag("page state", tag, &[HeldAs::Shared, HeldAs::Exclusive, HeldAs::InTransfer])?,
    };
    Ok(PageReport { offset, held, version })
}
