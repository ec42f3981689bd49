//! Tests of the wrappers on a real NIC or soft-RoCE, using two connected queue pairs in one process. `cargo
//! xtask test` runs them in the guest VM with `--ignored`, where a missing device is a failure.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::*;
use crate::memory::Region;

const TIMEOUT: Duration = Duration::from_secs(20);

struct Pair {
    domain: Arc<ProtectionDomain>,
    completions: Arc<CompletionQueue>,
    receives: Arc<ReceiveQueue>,
    queue_pairs: [QueuePair; 2],
    polled: RefCell<VecDeque<Completion>>,
}

impl Pair {
    fn new() -> Self {
        let library = Library::load().unwrap();
        let device = library.devices().unwrap().remove(0).opened.unwrap();
        let domain = ProtectionDomain::new(&device).unwrap();
        let completions = CompletionQueue::new(&Channel::new(&device).unwrap(), 64).unwrap();
        let receives = ReceiveQueue::new(&domain, 4, 8192).unwrap();
        let sizes = QueuePairSizes { send_queue_depth: 16, max_sge: 4, inline_bytes: 256 };
        let create = || QueuePair::new(&domain, &completions, &receives, sizes).unwrap();
        let queue_pairs = [create(), create()];
        let port = device.ports().unwrap().into_iter().find(|port| port.active).unwrap();
        let gid = first_gid(&device, &port);
        for (near, far) in [(0, 1), (1, 0)] {
            let path = PathToPeer {
                local_port: port.number,
                local_gid_index: gid.index,
                local_pkey_index: 0,
                local_psn: 100 + near as u32,
                queue_pair: queue_pairs[far].number(),
                remote_psn: 100 + far as u32,
                gid: gid.raw,
                lid: port.lid,
                mtu: port.mtu,
                traffic_class: 0,
                service_level: 0,
                reads_max: 4,
            };
            queue_pairs[near].connect(&path).unwrap();
        }
        Self { domain, completions, receives, queue_pairs, polled: RefCell::default() }
    }

    fn next(&self) -> Completion {
        let deadline = Instant::now() + TIMEOUT;
        let mut polled = self.polled.borrow_mut();
        while polled.is_empty() {
            assert!(Instant::now() < deadline, "no completion within {TIMEOUT:?}");
            self.completions.poll(|completion| polled.push_back(completion)).unwrap();
        }
        polled.pop_front().unwrap()
    }

    fn run(&self, side: usize, kind: WorkKind, payload: Payload<'_>) -> Outcome {
        self.queue_pairs[side].post(&WorkRequest { id: 7, signaled: true, kind, payload }).unwrap();
        let done = self.next();
        assert_eq!((done.id, done.queue_pair), (7, self.queue_pairs[side].number()));
        done.outcome
    }

    fn memory(&self, bytes: u64) -> (Arc<Region>, Arc<Registration>) {
        let region = Region::new("test", bytes).unwrap();
        let registration = Registration::new(&self.domain, &region.whole(), Access::Local).unwrap();
        (region, Arc::new(registration))
    }

    /// Returns two new pages that a peer may write.
    fn target(&self) -> Registration {
        Registration::allocate(&self.domain, "test", 8192, Access::RemoteWrite).unwrap()
    }

    /// Posts a transfer of 64 bytes, and returns whether the other side refused it.
    fn is_refused(&self, kind: WorkKind) -> bool {
        let (region, registration) = self.memory(64);
        let sges = [registration.sge(&region.whole()).unwrap()];
        let work = WorkRequest { id: 7, signaled: true, kind, payload: Payload::Gather(&sges) };
        self.queue_pairs[0].post(&work).unwrap();
        let done = std::iter::repeat_with(|| self.next()).find(|done| done.id == 7).unwrap();
        matches!(done.outcome, Outcome::Failed(_))
    }
}

const SENT: Outcome = Outcome::Done(CompletionKind::Sent);

fn first_gid(device: &Device, port: &Port) -> Gid {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(gid) =
            device.gids(port).into_iter().find(|gid| gid.kind == GidKind::RoceV2 && gid.ip().is_ipv4())
        {
            return gid;
        }
        assert!(Instant::now() < deadline, "no GID within {TIMEOUT:?}");
    }
}

#[test]
fn missing_library_error_names_the_packages() {
    let error = Library::load_named("libibverbs-missing.so.9").unwrap_err().to_string();
    assert!(error.contains("apt install libibverbs1 ibverbs-providers"), "{error}");
}

#[test]
#[ignore = "needs an RDMA device"]
fn messages_arrive_in_shared_buffers_in_order() {
    let pair = Pair::new();
    let (region, registration) = pair.memory(8192);
    region.slice(100, 5).unwrap().write_from(b"large").unwrap();
    let sges = [registration.sge(&region.slice(100, 5000).unwrap()).unwrap()];
    let small = WorkRequest {
        id: 1,
        signaled: false,
        kind: WorkKind::Send { imm: 9 },
        payload: Payload::Inline(b"small"),
    };
    let large = WorkRequest {
        id: 2,
        signaled: false,
        kind: WorkKind::Send { imm: 9 },
        payload: Payload::Gather(&sges),
    };
    // Send more messages than there are buffers, to exercise reposting.
    for _ in 0..10 {
        for work in [small, large].iter() {
            pair.queue_pairs[0].post(work).unwrap();
        }
        for (bytes, text) in [(5, b"small"), (5000, b"large")] {
            let got = pair.next();
            assert_eq!(got.outcome, Outcome::Done(CompletionKind::Received { bytes, imm: 9 }));
            assert_eq!(got.queue_pair, pair.queue_pairs[1].number());
            let buffer = pair.receives.take(got.id).unwrap();
            assert!(pair.receives.take(got.id).is_none());
            assert_eq!(&buffer.bytes(bytes)[..5], text);
        }
    }
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_write_arrives_in_the_target() {
    let pair = Pair::new();
    let target = pair.target();
    let into = Remote { address: target.remote().address + 4096, ..target.remote() };
    assert_eq!(pair.run(0, WorkKind::Write { into }, Payload::Inline(b"written")), SENT);
    assert_eq!(target.slice().part(4096, 7).unwrap().to_vec(), b"written");
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_target_admits_only_writes_within_its_bounds_and_lifetime() {
    // A refusal breaks the connection, so each attempt needs its own.
    let is_refused = |attempt: &dyn Fn(&Pair, Registration) -> bool| {
        let pair = Pair::new();
        attempt(&pair, pair.target())
    };
    let write = |target: &Registration, offset: i64| -> WorkKind {
        let Remote { address, key } = target.remote();
        WorkKind::Write { into: Remote { address: address.wrapping_add_signed(offset), key } }
    };
    assert!(!is_refused(&|pair, target| pair.is_refused(write(&target, 8192 - 64))));
    assert!(is_refused(&|pair, target| pair.is_refused(write(&target, 8192 - 63))), "past the end");
    assert!(is_refused(&|pair, target| pair.is_refused(write(&target, -1))), "before the start");
    // A NIC may give the same key to the next registration of the same memory.
    let with_reused_key = |pair: &Pair, earlier: Registration| {
        let later = Registration::new(&pair.domain, earlier.slice(), Access::RemoteWrite).unwrap();
        pair.is_refused(WorkKind::Write { into: Remote { key: later.remote().key, ..earlier.remote() } })
    };
    assert!(is_refused(&with_reused_key), "reused key");
    assert!(is_refused(&|pair, target| pair.is_refused(WorkKind::Read { from: target.remote() })), "read");
    let after_drop = |pair: &Pair, target: Registration| {
        let late = write(&target, 0);
        drop(target);
        pair.is_refused(late)
    };
    assert!(is_refused(&after_drop), "revoked");
}

#[test]
#[ignore = "needs an RDMA device"]
fn a_failed_queue_pair_flushes_work_requests() {
    let pair = Pair::new();
    pair.queue_pairs[0].fail().unwrap();
    assert_eq!(pair.run(0, WorkKind::Send { imm: 9 }, Payload::Inline(b"late")), Outcome::Flushed);
}

#[test]
#[ignore = "needs an RDMA device"]
fn an_armed_queue_wakes_its_channel() {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let pair = Pair::new();
    pair.completions.arm().unwrap();
    pair.queue_pairs[0]
        .post(&WorkRequest {
            id: 1,
            signaled: false,
            kind: WorkKind::Send { imm: 9 },
            payload: Payload::Inline(b"x"),
        })
        .unwrap();
    let limit = Timespec { tv_sec: 20, tv_nsec: 0 };
    let mut files = [PollFd::new(pair.completions.channel(), PollFlags::IN)];
    assert_eq!(poll(&mut files, Some(&limit)).unwrap(), 1);
    pair.completions.drain_events();
    assert_eq!(pair.next().outcome, Outcome::Done(CompletionKind::Received { bytes: 1, imm: 9 }));
    let mut files = [PollFd::new(pair.completions.channel(), PollFlags::IN)];
    assert_eq!(poll(&mut files, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).unwrap(), 0);
}
