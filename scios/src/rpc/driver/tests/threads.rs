//! Stress tests for races that the single-threaded simulator cannot produce. They use real threads and a
//! fabric whose queue is nearly always full.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::nodes::{Add, Fetch, Notice, Page, Recorder, Sum, fetch_page, slice};
use crate::memory::RegionSlice;
use crate::rpc::{CallError, Rpc};
use crate::verbs::{Event, Fabric, FabricError, Handler, SendError};
use crate::{Epoch, Nanos, NodeId};

const QUEUE_FRAMES: usize = 3;
const CALLERS: u64 = 4;
const CALLS: u64 = 150;
const LONG_TIMEOUT: Duration = Duration::from_secs(60);

/// A node's receive queue.
#[derive(Default)]
struct Queue {
    frames: VecDeque<Vec<u8>>,
    sender_blocked: bool,
}

#[derive(Default)]
struct Inbox {
    queue: Mutex<Queue>,
    changed: Condvar,
}

struct Channel {
    id: NodeId,
    peer: NodeId,
    inbox: Arc<Inbox>,
    outbox: Arc<Inbox>,
    /// Set by the peer's receive thread when its queue has drained to half its capacity.
    writable: Arc<AtomicBool>,
    peer_writable: Arc<AtomicBool>,
    stopping: AtomicBool,
    receiver: Mutex<Option<JoinHandle<()>>>,
}

impl Channel {
    fn receive(&self, handler: &dyn Handler) {
        handler.on_event(Event::Up { peer: self.peer, address: "" });
        while !self.stopping.load(Ordering::Acquire) {
            let frame = {
                let mut queue = self.inbox.queue.lock();
                if queue.frames.is_empty() {
                    self.inbox.changed.wait_for(&mut queue, Duration::from_millis(1));
                }
                let frame = queue.frames.pop_front();
                if queue.frames.len() <= QUEUE_FRAMES / 2 && std::mem::take(&mut queue.sender_blocked) {
                    self.peer_writable.store(true, Ordering::Release);
                }
                frame
            };
            if let Some(bytes) = frame {
                handler.on_event(Event::Message { peer: self.peer, bytes: &bytes });
            } else {
                handler.on_event(Event::Tick { now: Nanos::monotonic() });
            }
            if self.writable.swap(false, Ordering::AcqRel) {
                handler.on_event(Event::Writable { peer: self.peer });
            }
        }
    }
}

impl Fabric for Arc<Channel> {
    fn send(&self, _: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        let mut queue = self.outbox.queue.lock();
        if queue.frames.len() >= QUEUE_FRAMES {
            queue.sender_blocked = true;
            return Err(SendError::Full);
        }
        let mut bytes = head.to_vec();
        bytes.extend(body.iter().flat_map(RegionSlice::to_vec));
        queue.frames.push_back(bytes);
        self.outbox.changed.notify_one();
        Ok(())
    }

    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        let channel = Arc::clone(self);
        let receiver = std::thread::spawn(move || channel.receive(handler.as_ref()));
        *self.receiver.lock() = Some(receiver);
        Ok(())
    }

    fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        if let Some(receiver) = self.receiver.lock().take() {
            receiver.join().unwrap();
        }
    }

    fn id(&self) -> NodeId {
        self.id
    }
    fn address(&self) -> String {
        String::new()
    }
    fn now(&self) -> Nanos {
        Nanos::monotonic()
    }
    fn connect(&self, _: &str) -> Result<(), FabricError> {
        Ok(())
    }
    fn disconnect(&self, peer: NodeId) {
        panic!("unexpected protocol violation by {peer}");
    }
}

fn channels() -> [Arc<Channel>; 2] {
    let [a, b] = [1, 2].map(|id| NodeId::new(id).unwrap());
    let inboxes: [Arc<Inbox>; 2] = Default::default();
    let writable: [Arc<AtomicBool>; 2] = Default::default();
    [(0, a, b), (1, b, a)].map(|(this, id, peer)| {
        let other = 1 - this;
        Arc::new(Channel {
            id,
            peer,
            inbox: inboxes[this].clone(),
            outbox: inboxes[other].clone(),
            writable: writable[this].clone(),
            peer_writable: writable[other].clone(),
            stopping: AtomicBool::new(false),
            receiver: Mutex::default(),
        })
    })
}

fn started(channel: &Arc<Channel>, page: usize) -> (Arc<Rpc>, Arc<Recorder>) {
    let rpc = Rpc::new(Arc::new(Arc::clone(channel)));
    let recorder = Arc::new(Recorder::default());
    *recorder.page.lock() = Some(slice(page));
    recorder.serve(&rpc);
    rpc.listen(recorder.clone());
    rpc.start().unwrap();
    (rpc, recorder)
}

/// Sends small calls, fragmented calls and one-way messages, all tagged with the caller's number.
fn caller(rpc: &Arc<Rpc>, peer: NodeId, number: u64, page: usize) {
    for call in 0..CALLS {
        let value = number << 32 | call;
        assert_eq!(rpc.call_wait(peer, &Add(value), LONG_TIMEOUT), Ok(Sum(value + 1)));
        match rpc.one_way(peer, &Notice(value), &[]) {
            Ok(()) | Err(CallError::Full) => {}
            Err(other) => panic!("{other}"),
        }
        if call % 10 == number {
            let (reply, body) = fetch_page(rpc, peer, Fetch(value), page);
            assert_eq!((reply, body.len()), (Page(value), page));
        }
    }
}

#[test]
fn concurrent_senders_lose_and_reorder_nothing_under_backpressure() {
    let page = 150_000;
    let channels = channels();
    let nodes = channels.each_ref().map(|channel| started(channel, page));
    for (_, recorder) in &nodes {
        while recorder.lines.lock().is_empty() {
            std::thread::yield_now();
        }
    }
    std::thread::scope(|scope| {
        for (channel, (rpc, _)) in channels.iter().zip(&nodes) {
            for number in 0..CALLERS {
                scope.spawn(move || caller(rpc, channel.peer, number, page));
            }
        }
    });
    for (rpc, recorder) in &nodes {
        // A completed call follows every one-way message except a caller's last, which may still be queued.
        let peer = rpc.fabric().id().get() ^ 3;
        let load = rpc.load(NodeId::new(peer).unwrap()).unwrap();
        assert_eq!((load.up, load.calls), (true, 0));
        let notices: Vec<u64> = recorder.lines.lock().iter().filter_map(|line| notice_number(line)).collect();
        for number in 0..CALLERS {
            let of_caller: Vec<u64> = notices.iter().copied().filter(|value| value >> 32 == number).collect();
            assert!(of_caller.is_sorted_by(|a, b| a < b), "caller {number}: {of_caller:?}");
            assert!(of_caller.len() as u64 >= CALLS - 1, "caller {number}: {}", of_caller.len());
        }
    }
    for (rpc, _) in &nodes {
        rpc.stop();
    }
}

fn notice_number(line: &str) -> Option<u64> {
    line.strip_prefix("notice ")?.split(' ').next()?.parse().ok()
}

#[test]
fn peer_added_during_an_epoch_change_gets_the_new_epoch() {
    let [channel, _] = channels();
    let rpc = Rpc::new(Arc::new(channel));
    let known = AtomicU64::new(0);
    let done = AtomicBool::new(false);
    let behind = std::thread::scope(|scope| {
        scope.spawn(|| {
            for view in (1..).take_while(|_| !done.load(Ordering::Acquire)) {
                rpc.set_epoch(Epoch(view));
                known.store(view, Ordering::Release);
            }
        });
        let is_behind = |id: &u64| {
            let id = NodeId::new(*id).unwrap();
            let peer = rpc.peer_or_new(id);
            let known = Epoch(known.load(Ordering::Acquire));
            let is_behind = peer.with(|session| session.epoch()) < known;
            rpc.forget(id);
            is_behind
        };
        let behind = (1..=200_000).filter(is_behind).count();
        done.store(true, Ordering::Release);
        behind
    });
    assert_eq!(behind, 0, "sessions missed an epoch change");
}
