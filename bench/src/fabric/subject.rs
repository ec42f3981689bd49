//! Runs the workloads over any `Fabric`. As in SciFS, the receive thread does all the work: its handler sends
//! the reply or starts the next round trip.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use scios::NodeId;
use scios::memory::{Region, RegionSlice};
use scios::verbs::{Event, Fabric, Handler, SendError};

use super::FabricBenchError;
use super::workload::{REQUEST_BYTES, WARM_UP, Workload};
use crate::measurement::PAGE_BYTES;
use crate::report::median;

const TIMEOUT_S: u64 = 60;

// Request opcodes, stored in the first byte.
const GET_SMALL: u8 = 1;
const GET_PAGE: u8 = 2;
const STREAM: u8 = 3;
const STREAM_END: u8 = 4;

fn request(opcode: u8) -> [u8; REQUEST_BYTES] {
    let mut request = [0; REQUEST_BYTES];
    request[0] = opcode;
    request
}

struct Server {
    fabric: Arc<dyn Fabric>,
    page: [RegionSlice; 1],
}

impl Handler for Server {
    fn on_event(&self, event: Event<'_>) {
        let Event::Message { peer, bytes } = event else { return };
        // The client has one request in flight, so the send queue cannot be full.
        let _ = match bytes.first() {
            Some(&GET_SMALL) => self.fabric.send(peer, &request(GET_SMALL), &[]),
            Some(&GET_PAGE) => self.fabric.send(peer, &[], &self.page),
            Some(&STREAM_END) => self.fabric.send(peer, &request(STREAM_END), &[]),
            _ => Ok(()),
        };
    }
}

pub(super) fn serve(fabric: Arc<dyn Fabric>, ready: impl FnOnce(&str)) -> Result<(), FabricBenchError> {
    let page = [Region::new("bench", PAGE_BYTES as u64)?.whole()];
    fabric.start(Arc::new(Server { fabric: Arc::clone(&fabric), page }))?;
    ready(&fabric.address());
    fabric.stop();
    Ok(())
}

/// The client's handler. Each reply starts the next round trip.
struct Client {
    fabric: Arc<dyn Fabric>,
    workload: Workload,
    remaining: AtomicUsize,
    times: Mutex<Samples>,
    progress: Mutex<Progress>,
    changed: Condvar,
}

struct Samples {
    started: Instant,
    all: Vec<f64>,
}

#[derive(Default)]
struct Progress {
    peer: Option<NodeId>,
    finished: u32,
    writable: bool,
    error: Option<String>,
}

impl Handler for Client {
    fn on_event(&self, event: Event<'_>) {
        match event {
            Event::Message { peer, .. } => self.on_reply(peer),
            Event::Up { peer, .. } => self.update(|progress| progress.peer = Some(peer)),
            Event::Writable { .. } => self.update(|progress| progress.writable = true),
            Event::Down { .. } | Event::ConnectFailed { .. } => {
                self.update(|progress| progress.error = Some(format!("{event:?}")));
            }
            _ => {}
        }
    }
}

impl Client {
    fn update(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock());
        self.changed.notify_all();
    }

    fn on_reply(&self, peer: NodeId) {
        let Workload::RoundTrip { reply_bytes } = self.workload else {
            self.update(|progress| progress.finished += 1);
            return;
        };
        let mut times = self.times.lock();
        let now = Instant::now();
        let elapsed = (now - times.started).as_nanos() as f64;
        times.all.push(elapsed);
        if self.remaining.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.update(|progress| progress.finished += 1);
            return;
        }
        times.started = now;
        drop(times);
        if let Err(error) = self.send_request(peer, reply_bytes) {
            self.update(|progress| progress.error = Some(error.to_string()));
        }
    }

    fn send_request(&self, peer: NodeId, reply_bytes: usize) -> Result<(), SendError> {
        let opcode = if reply_bytes == PAGE_BYTES { GET_PAGE } else { GET_SMALL };
        self.fabric.send(peer, &request(opcode), &[])
    }

    /// Waits until `condition` returns `Some`.
    fn wait<T>(&self, condition: impl Fn(&mut Progress) -> Option<T>) -> Result<T, FabricBenchError> {
        let mut progress = self.progress.lock();
        loop {
            if let Some(error) = progress.error.take() {
                return Err(FabricBenchError::Event(error));
            }
            if let Some(found) = condition(&mut progress) {
                return Ok(found);
            }
            if self.changed.wait_for(&mut progress, Duration::from_secs(TIMEOUT_S)).timed_out() {
                return Err(FabricBenchError::Timeout(TIMEOUT_S));
            }
        }
    }

    fn finished(&self) -> Result<(), FabricBenchError> {
        self.wait(|progress| {
            let finished = progress.finished > 0;
            progress.finished = 0;
            finished.then_some(())
        })
    }

    fn send_blocking(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), FabricBenchError> {
        loop {
            match self.fabric.send(peer, head, body) {
                Ok(()) => return Ok(()),
                Err(SendError::Full) => {
                    self.wait(|progress| std::mem::take(&mut progress.writable).then_some(()))?;
                }
                Err(error) => return Err(FabricBenchError::Event(error.to_string())),
            }
        }
    }

    fn time_stream(
        &self,
        peer: NodeId,
        message_bytes: usize,
        repeats: usize,
    ) -> Result<f64, FabricBenchError> {
        let body = [Region::new("bench", message_bytes as u64)?.whole()];
        body.iter().try_for_each(|slice| slice.write_from(&vec![STREAM; message_bytes]))?;
        let started = Instant::now();
        for _ in 0..repeats {
            self.send_blocking(peer, &[], &body)?;
        }
        self.send_blocking(peer, &request(STREAM_END), &[])?;
        self.finished()?;
        Ok(started.elapsed().as_nanos() as f64 / (message_bytes * repeats) as f64)
    }
}

pub(super) fn run_client(
    fabric: Arc<dyn Fabric>,
    address: &str,
    workload: Workload,
    repeats: usize,
) -> Result<f64, FabricBenchError> {
    let rounds = WARM_UP + repeats;
    let client = Arc::new(Client {
        fabric: Arc::clone(&fabric),
        workload,
        remaining: AtomicUsize::new(rounds),
        times: Mutex::new(Samples { started: Instant::now(), all: Vec::with_capacity(rounds) }),
        progress: Mutex::default(),
        changed: Condvar::new(),
    });
    fabric.start(Arc::clone(&client) as Arc<dyn Handler>)?;
    fabric.connect(address)?;
    let peer = client.wait(|progress| progress.peer)?;
    let measured = match workload {
        Workload::RoundTrip { reply_bytes } => {
            client.times.lock().started = Instant::now();
            client
                .send_request(peer, reply_bytes)
                .map_err(|error| FabricBenchError::Event(error.to_string()))?;
            client.finished()?;
            let mut times = client.times.lock();
            median(times.all.get_mut(WARM_UP..).unwrap_or_default())
        }
        Workload::Stream { message_bytes } => {
            client.time_stream(peer, message_bytes, WARM_UP)?;
            client.time_stream(peer, message_bytes, repeats)?
        }
    };
    fabric.stop();
    Ok(measured)
}
