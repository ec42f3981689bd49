//! What each member reports about itself. `../WIRE.md` describes the messages.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use scifs_control::reports::browse::Bucket;
use scifs_control::reports::sample::{Contention, Counters, SlowMapping};
use scios::Nanos;
use scios::rpc::codec::{Bounded, Request};
use serde::{Deserialize, Serialize};

use super::Monitor;
use super::limits::{
    HOT_FILES_MAX, HOT_IDLE_MAX, JOB_NOTE_BYTES_MAX, MAP_BUCKETS_MAX, MEMBER_LOCKS_MAX, SLOW_MAPPINGS_MAX,
    STALLED_PEERS_MAX,
};
use crate::namespace::Inode;
use crate::namespace::limits::INODE_MAX;
use crate::pager::PageActivity;
use crate::peers::MessageKind;
use crate::services::lock_id::{claim_lock_id, claimed_inode};
use crate::services::{Services, Wait};
use crate::sync::locks::LocalLock;

impl Request for SampleQuery {
    const KIND: u16 = MessageKind::SampleQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = MemberSample;
}

impl Request for MapQuery {
    const KIND: u16 = MessageKind::MapQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = MemberMap;
}

/// A request that a member answers from its own state, without waiting.
pub(super) trait MemberQuery: Request + Send {
    fn evaluate(&self, monitor: &Monitor, services: &Services) -> Self::Reply;
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SampleQuery;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct MemberSample {
    pub(super) counters: Counters,
    #[serde(with = "Bounded::<HOT_FILES_MAX>")]
    pub(super) hot: Vec<(Inode, Contention)>,
    #[serde(with = "Bounded::<MEMBER_LOCKS_MAX>")]
    pub(super) locks: Vec<LocalLock>,
    #[serde(with = "Bounded::<MEMBER_LOCKS_MAX>")]
    pub(super) waits: Vec<Wait>,
    #[serde(with = "Bounded::<MEMBER_LOCKS_MAX>")]
    pub(super) claims: Vec<ClaimHolder>,
    #[serde(with = "Bounded::<SLOW_MAPPINGS_MAX>")]
    pub(super) slow: Vec<SlowMapping>,
    /// The addresses of the nodes whose link to the member drops large packets.
    #[serde(with = "Bounded::<STALLED_PEERS_MAX>")]
    pub(super) stalled_peers: Vec<String>,
    /// This is empty unless the member belongs to a job.
    #[serde(with = "Bounded::<JOB_NOTE_BYTES_MAX>")]
    pub(super) job_note: String,
}

/// The number by which the words of mutexes in a file refer to a process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClaimHolder {
    pub(super) inode: Inode,
    pub(super) number: u64,
    pub(super) pid: u32,
}

fn contention_of(page: &PageActivity) -> Contention {
    let moves = u64::from(page.received) + u64::from(page.diffs);
    let rate = moves as f64 / page.active.as_secs_f64().max(1.0);
    let moves_per_second = if page.idle <= HOT_IDLE_MAX { rate.ceil() as u64 } else { 0 };
    Contention { pages: 1, moves, moves_per_second, idle_seconds: page.idle.as_secs() }
}

/// Merges the entries of each file, with `pages` for their page counts. Returns the hottest files first.
pub(super) fn contention_by_file(
    entries: impl Iterator<Item = (Inode, Contention)>,
    pages: fn(u64, u64) -> u64,
) -> Vec<(Inode, Contention)> {
    let mut files = BTreeMap::<_, Contention>::new();
    for (inode, entry) in entries {
        let merge = |file: &mut Contention| {
            file.pages = pages(file.pages, entry.pages);
            file.moves = file.moves.saturating_add(entry.moves);
            file.moves_per_second = file.moves_per_second.saturating_add(entry.moves_per_second);
            file.idle_seconds = file.idle_seconds.min(entry.idle_seconds);
        };
        files.entry(inode).and_modify(merge).or_insert(entry);
    }
    let mut files = Vec::from_iter(files);
    files.sort_by_key(|(_, file)| std::cmp::Reverse((file.moves_per_second, file.moves)));
    files.truncate(HOT_FILES_MAX);
    files
}

impl MemberQuery for SampleQuery {
    fn evaluate(&self, monitor: &Monitor, services: &Services) -> MemberSample {
        let pager = &services.pager;
        let memory = services.memory.status();
        let counters = Counters {
            clock_ns: Nanos::monotonic().0,
            used_bytes: memory.used_bytes(),
            budget_bytes: memory.budget_bytes,
            faults: pager.counts().faults,
            remote_faults: pager.remote_fault_latency().into_iter().collect(),
            received_bytes: services.peers.received_bytes().into_iter().collect(),
        };
        let hot = pager
            .queries()
            .local_hot_pages()
            .into_iter()
            .map(|(inode, _, page)| (inode, contention_of(&page)));
        let locks =
            |ids| services.locks().map(|locks| locks.local(&ids, MEMBER_LOCKS_MAX)).unwrap_or_default();
        let claims = locks(claim_lock_id(0)..=claim_lock_id(INODE_MAX)).into_iter().map(|lock| ClaimHolder {
            inode: claimed_inode(lock.inode),
            number: lock.range.start,
            pid: lock.pid,
        });
        let mut stalled_peers = services.peers.rpc().fabric().stalled_peers();
        stalled_peers.truncate(STALLED_PEERS_MAX);
        let job_note = monitor.job_reporter.get().and_then(|reporter| (reporter.0)());
        MemberSample {
            counters,
            hot: contention_by_file(hot, u64::saturating_add),
            locks: locks(0..=INODE_MAX),
            waits: services.waits.list(MEMBER_LOCKS_MAX),
            claims: claims.collect(),
            slow: services.slow_path.list(SLOW_MAPPINGS_MAX, Nanos::monotonic()),
            stalled_peers,
            job_note: job_note.filter(|note| note.len() <= JOB_NOTE_BYTES_MAX).unwrap_or_default(),
        }
    }
}

/// Asks for the pages in each of the first `buckets` parts of a file.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MapQuery {
    pub(super) inode: Inode,
    pub(super) bucket_pages: NonZeroU32,
    pub(super) buckets: u16,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MemberMap(#[serde(with = "Bounded::<MAP_BUCKETS_MAX>")] pub(super) Vec<Bucket>);

impl MemberQuery for MapQuery {
    fn evaluate(&self, _: &Monitor, services: &Services) -> MemberMap {
        let count = usize::from(self.buckets).min(MAP_BUCKETS_MAX);
        let pages = services.pager.queries().page_map(self.inode, self.bucket_pages, count);
        let mut buckets: Vec<_> = pages.into_iter().map(|pages| Bucket { pages, moves: 0 }).collect();
        for (_, index, page) in
            services.pager.queries().local_hot_pages().iter().filter(|hot| hot.0 == self.inode)
        {
            if let Some(bucket) = buckets.get_mut((*index / self.bucket_pages) as usize) {
                bucket.moves += contention_of(page).moves;
            }
        }
        MemberMap(buckets)
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;
    use crate::services::WaitTarget;
    use crate::sync::locks::{Kind, LockSpace, Range};

    #[test]
    fn messages_have_the_documented_format_and_bounded_lists() {
        let counters = [1, 2, 3, 4, 1, 5, 6, 1, 7, 8];
        let hot = [1, 2, 9, 10, 11, 12];
        let lock = [1, 2, 1, 1, 13, 14, 15, 1];
        let wait = [1, 1, 2, 16, 17, 18, 19];
        let claim = [1, 2, 20, 21];
        let slow = [1, 2, 22, 23, 24, 1];
        let stalled = [1, 1, b'a'];
        let job_note = [1, b'j'];
        let bytes = [&counters[..], &hot, &lock, &wait, &claim, &slow, &stalled, &job_note].concat();
        let sample: MemberSample = from_bytes(&bytes).unwrap();
        let mapping = SlowMapping { inode: 2, pid: 22, faults: 23, idle_seconds: 24, excludes_readers: true };
        assert_eq!(sample.stalled_peers, ["a"]);
        assert_eq!(sample.job_note, "j");
        assert_eq!(sample.slow, [mapping]);
        let Counters { faults, remote_faults, received_bytes, .. } = &sample.counters;
        assert_eq!((*faults, remote_faults[&5], received_bytes[&7]), (4, 6, 8));
        assert_eq!((sample.hot[0].1.moves_per_second, sample.claims[0].pid), (11, 21));
        let space = LockSpace::Flock;
        let kind = Kind::Write;
        let range = Range { start: 13, end: 14 };
        assert_eq!(
            sample.locks,
            [LocalLock { inode: 2, space, kind, range, pid: 15, owner: 0, waiting: true }]
        );
        let target = WaitTarget::Barrier { inode: 2, offset: 16 };
        assert_eq!(sample.waits, [Wait { target, pid: 17, value: 18, age_us: 19 }]);

        let query: MapQuery = from_bytes(&[2, 3, 4]).unwrap();
        assert_eq!((query.inode, query.bucket_pages.get(), query.buckets), (2, 3, 4));
        assert!(from_bytes::<MapQuery>(&[2, 0, 4]).is_err());
        let map = |buckets: u8| {
            from_bytes::<MemberMap>(&[vec![buckets, 1], [5, 6].repeat(buckets.into())].concat())
        };
        assert!(map(128).is_ok_and(|map| (map.0[0].pages, map.0[0].moves) == (5, 6)));
        assert!(map(129).is_err());
    }
}
