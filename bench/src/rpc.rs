//! Measures the CPU time that the RPC layer adds to a round trip.
//!
//! Both nodes run in one process. Their fabric is a function call that copies the bytes once, like a socket.
//!
//! - `raw`: the baseline, which passes a request and a reply through the fabric only.
//! - `rpc`: the same exchange through the codec, session and driver on both sides.

use std::cell::RefCell;
use std::hint::black_box;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use scios::memory::{Region, RegionSlice};
use scios::rpc::Rpc;
use scios::rpc::codec::{Request, Writer, from_bytes};
use scios::rpc::session::{CallSpec, Session};
use scios::verbs::{Event, Fabric, FabricError, Handler, SendError};
use scios::{Epoch, Nanos, NodeId};
use serde::{Deserialize, Serialize};

use crate::comparison::Common;
use crate::error::BenchError;
use crate::report::{Report, Row, Unit};
use crate::sweep::Measurement;

const CALLS: u32 = 20_000;

/// A fabric that delivers a message by calling the peer's handler.
struct LoopbackFabric {
    id: NodeId,
    peer: NodeId,
    to: OnceLock<Arc<dyn Handler>>,
}

thread_local! {
    static BUFFERS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

impl Fabric for LoopbackFabric {
    fn send(&self, _: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        let mut bytes = BUFFERS.with_borrow_mut(Vec::pop).unwrap_or_default();
        bytes.clear();
        bytes.extend_from_slice(head);
        for slice in body {
            let start = bytes.len();
            bytes.resize(start + slice.bytes(), 0);
            slice.read_to(&mut bytes[start..]).expect("buffer was resized to fit");
        }
        if let Some(to) = self.to.get() {
            to.on_event(Event::Message { peer: self.id, bytes: &bytes });
        }
        BUFFERS.with_borrow_mut(|buffers| buffers.push(bytes));
        Ok(())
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
    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        handler.on_event(Event::Up { peer: self.peer, address: "" });
        Ok(())
    }
    fn connect(&self, _: &str) -> Result<(), FabricError> {
        Ok(())
    }
    fn disconnect(&self, _: NodeId) {}
    fn stop(&self) {}
}

/// A request of 64 bytes on the wire, including the frame header. Each of its numbers takes eight bytes.
#[derive(Serialize, Deserialize)]
struct Echo([u64; 5]);

const ECHO: Echo = Echo([1 << 50; 5]);

impl Request for Echo {
    const KIND: u16 = 300;
    const IDEMPOTENT: bool = true;
    const EPOCH_BOUND: bool = true;
    const BODY_BYTES_MAX: usize = 65_536;
    type Reply = Self;
}

/// Echoes the request and appends a fixed body, without the RPC layer.
struct RawEcho {
    fabric: Arc<LoopbackFabric>,
    body: Vec<RegionSlice>,
}

impl Handler for RawEcho {
    fn on_event(&self, event: Event<'_>) {
        if let Event::Message { peer, bytes } = event {
            self.fabric.send(peer, bytes, &self.body).expect("loopback send cannot fail");
        }
    }
}

struct RawSink(AtomicU64);

impl Handler for RawSink {
    fn on_event(&self, event: Event<'_>) {
        if let Event::Message { bytes, .. } = event {
            self.0.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
    }
}

fn fabric_pair() -> [Arc<LoopbackFabric>; 2] {
    let [a, b] = [1, 2].map(|id| NodeId::new(id).expect("not zero"));
    [(a, b), (b, a)].map(|(id, peer)| Arc::new(LoopbackFabric { id, peer, to: OnceLock::new() }))
}

fn raw(body: &[RegionSlice]) -> impl FnMut() + use<> {
    let [a, b] = fabric_pair();
    let sink = Arc::new(RawSink(AtomicU64::new(0)));
    let response = Arc::new(RawEcho { fabric: b.clone(), body: body.to_vec() });
    let _ = (a.to.set(response), b.to.set(sink));
    move || a.send(a.peer, black_box(&[0; 64]), &[]).expect("loopback send cannot fail")
}

fn rpc(body: &[RegionSlice]) -> impl FnMut() + use<> {
    let [a, b] = fabric_pair();
    let client = Rpc::new(a.clone());
    let server = Rpc::new(b.clone());
    server.serve(&Arc::new(body.to_vec()), |body, echo: Echo, responder| {
        responder.reply_with_body(&echo, body)
    });
    let _ = (a.to.set(server.clone()), b.to.set(client.clone()));
    client.start().expect("starts");
    server.start().expect("starts");
    let done = Arc::new(AtomicU64::new(0));
    move || {
        let done = done.clone();
        client.call_with_body(a.peer, &ECHO, &[], Duration::from_secs(1), move |response| {
            let response = response.expect("call succeeds");
            done.fetch_add(response.body.len() as u64 + response.message.0[0], Ordering::Relaxed);
        });
    }
}

/// Returns a round trip through both sessions and the codec, without the driver and the fabric.
fn sessions() -> impl FnMut() {
    let now = Nanos(1);
    let [mut a, mut b] = [0, 1].map(|_| Session::<u32>::new(Epoch(1)));
    a.up(now);
    b.up(now);
    let mut request = Writer::new();
    let mut reply = Writer::new();
    let mut frame = Vec::new();
    let spec = CallSpec { kind: 300, epoch_bound: true, idempotent: true, deadline: Duration::from_secs(1) };
    move || {
        request.clear();
        request.serialize(&black_box(ECHO));
        a.call(now, &spec, &mut request, &[], 7).expect("queue is empty");
        copy_frame(&request, &mut frame);
        let Ok(scios::rpc::session::Received::Request { id, message }) = b.receive(|| now, &frame) else {
            unreachable!("expected a request")
        };
        let decoded = from_bytes::<Echo>(&message.payload).expect("valid request");
        reply.clear();
        reply.serialize(&decoded);
        b.reply(id, 300, true, &mut reply, &[]).expect("queue is empty");
        copy_frame(&reply, &mut frame);
        black_box(a.receive(|| now, &frame).expect("valid reply"));
    }
}

fn copy_frame(message: &Writer, into: &mut Vec<u8>) {
    into.clear();
    into.extend_from_slice(message.frame());
}

/// Returns the CPU time of this thread, which excludes time spent preempted.
fn thread_ns() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 * 1e9 + time.tv_nsec as f64
}

/// Measures the mean CPU time of a round trip.
fn measure(round_trip: &mut impl FnMut(), calls: u32) -> Measurement {
    let start = thread_ns();
    for _ in 0..calls {
        round_trip();
    }
    Measurement { typical: (thread_ns() - start) / f64::from(calls), p99: None }
}

/// Measures one workload, unless `--only` excludes it.
fn row(common: &Common, name: &str, mut baseline: impl FnMut(), mut subject: impl FnMut()) -> Row {
    let mut row = Row::new(name.into(), None, Unit::Nanoseconds);
    if !common.wants(name) {
        return row;
    }
    let calls = CALLS * common.effort / 100;
    // The first calls allocate buffers and warm the caches.
    measure(&mut baseline, calls);
    measure(&mut subject, calls);
    for _ in common.rounds_with_progress(name.into()) {
        row.baseline.push(measure(&mut baseline, calls));
        row.subject.push(measure(&mut subject, calls));
    }
    row
}

pub(crate) fn compare(common: &Common) -> Result<ExitCode, BenchError> {
    let page = [Region::new("bench", 4096).expect("memory").whole()];
    let mut report = Report::new("CPU time of a round trip, against the raw fabric".into(), common.rounds);
    report.add(row(common, "sessions and codec only, 64 B -> 64 B", raw(&[]), sessions()));
    report.add(row(common, "rpc, 64 B -> 64 B", raw(&[]), rpc(&[])));
    report.add(row(common, "rpc, 64 B -> 4 KiB", raw(&page), rpc(&page)));
    Ok(common.finish(&report)?)
}
