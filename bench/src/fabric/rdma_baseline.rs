//! The RDMA baseline: raw verbs with one thread and one queue pair per side. Short messages are sent inline,
//! pages directly from registered memory, and every sixteenth send is signaled.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Instant;

use rustix::event::{PollFd, PollFlags};
use scios::verbs::rdma::ffi::{
    Access, Channel, Completion, CompletionKind, CompletionQueue, Device, Gid, GidKind, Library, Outcome,
    PathToPeer, Payload, Port, ProtectionDomain, QueuePair, QueuePairSizes, ReceiveQueue, Registration,
    Remote, Sge, VerbsError, WorkKind, WorkRequest,
};

use super::FabricBenchError;
use super::mode::Mode;
use super::workload::{REQUEST_BYTES, WARM_UP, Workload};
use crate::measurement::PAGE_BYTES;
use crate::report::median;

const MESSAGE_BYTES_MAX: usize = 16 * PAGE_BYTES;
const RECEIVE_DEPTH: u32 = 256;
const SEND_DEPTH: u32 = 256;
const SIGNAL_EVERY: u64 = 16;
/// Maximum number of stream messages in flight.
const WINDOW: u64 = 64;
const MAX_READS: u8 = 4;

/// A request starts with the desired reply length, or with this end-of-stream marker.
const STREAM_END: u64 = u64::MAX;

struct Verbs {
    queue_pair: QueuePair,
    completions: Arc<CompletionQueue>,
    receives: Arc<ReceiveQueue>,
    message: Registration,
    /// The peer's first page.
    page: Remote,
    mode: Mode,
    posted: u64,
    acknowledged: u64,
    pending: std::collections::VecDeque<Completion>,
}

fn verbs_error(error: VerbsError) -> FabricBenchError {
    FabricBenchError::Fabric(scios::verbs::FabricError::Verbs { what: error.to_string() })
}

fn socket_error(what: &'static str) -> impl Fn(std::io::Error) -> FabricBenchError {
    move |source| FabricBenchError::Socket { what, source }
}

fn unexpected(what: &str) -> FabricBenchError {
    FabricBenchError::Event(what.into())
}

impl Verbs {
    /// Exchanges addresses over the socket and connects.
    fn connect(socket: &mut TcpStream, mode: Mode) -> Result<Self, FabricBenchError> {
        let device =
            Library::load().and_then(|library| library.devices()?.remove(0).opened).map_err(verbs_error)?;
        let (port, gid) = find_port(&device).map_err(verbs_error)?;
        let mut this = Self::new(&device, mode).map_err(verbs_error)?;
        let mut remote = [0; 20];
        let local = [&this.queue_pair.number().to_le_bytes()[..], &gid.raw].concat();
        socket.write_all(&local).map_err(socket_error("exchange"))?;
        socket.read_exact(&mut remote).map_err(socket_error("exchange"))?;
        let (number, remote_gid) =
            remote.split_first_chunk().ok_or_else(|| unexpected("truncated address"))?;
        let path = PathToPeer {
            local_port: port.number,
            local_gid_index: gid.index,
            local_pkey_index: 0,
            local_psn: 0,
            queue_pair: u32::from_le_bytes(*number),
            remote_psn: 0,
            gid: remote_gid.try_into().map_err(|_| unexpected("truncated address"))?,
            lid: port.lid,
            mtu: port.mtu,
            traffic_class: 0,
            service_level: 0,
            reads_max: MAX_READS,
        };
        this.queue_pair.connect(&path).map_err(verbs_error)?;
        // This second exchange is also a barrier: afterwards both queue pairs are ready.
        let page = this.message.remote();
        let local = [&page.address.to_le_bytes()[..], &page.key.to_le_bytes()].concat();
        let mut address = [0; 8];
        let mut key = [0; 4];
        socket.write_all(&local).map_err(socket_error("exchange"))?;
        socket.read_exact(&mut address).map_err(socket_error("exchange"))?;
        socket.read_exact(&mut key).map_err(socket_error("exchange"))?;
        this.page = Remote { address: u64::from_le_bytes(address), key: u32::from_le_bytes(key) };
        Ok(this)
    }

    fn read_page(&mut self) -> Result<(), FabricBenchError> {
        let sges = [self.message(PAGE_BYTES)?];
        let kind = WorkKind::Read { from: self.page };
        let work = WorkRequest { id: 0, signaled: true, kind, payload: Payload::Gather(&sges) };
        self.queue_pair.post(&work).map_err(verbs_error)?;
        self.wait_for_completion()
    }

    /// Waits for the only outstanding work request to complete.
    fn wait_for_completion(&mut self) -> Result<(), FabricBenchError> {
        match self.next()?.outcome {
            Outcome::Done(CompletionKind::Sent) => Ok(()),
            other => Err(FabricBenchError::Event(format!("{other:?}"))),
        }
    }

    fn new(device: &Arc<Device>, mode: Mode) -> Result<Self, VerbsError> {
        let domain = ProtectionDomain::new(device)?;
        let completions = CompletionQueue::new(&Channel::new(device)?, RECEIVE_DEPTH + SEND_DEPTH)?;
        let receives = ReceiveQueue::new(&domain, RECEIVE_DEPTH, MESSAGE_BYTES_MAX)?;
        let sizes =
            QueuePairSizes { send_queue_depth: SEND_DEPTH, max_sge: 1, inline_bytes: REQUEST_BYTES as u32 };
        let queue_pair = QueuePair::new(&domain, &completions, &receives, sizes)?;
        let message = Registration::allocate(&domain, "baseline", MESSAGE_BYTES_MAX, Access::RemoteRead)?;
        let page = Remote::default();
        let pending = std::collections::VecDeque::new();
        let posted = 0;
        let acknowledged = 0;
        Ok(Self { queue_pair, completions, receives, message, page, mode, posted, acknowledged, pending })
    }

    fn next(&mut self) -> Result<Completion, FabricBenchError> {
        loop {
            if let Some(first) = self.pending.pop_front() {
                return Ok(first);
            }
            if self.poll()? > 0 || self.mode == Mode::Spinning {
                continue;
            }
            self.completions.arm().map_err(verbs_error)?;
            if self.poll()? == 0 {
                let mut files = [PollFd::new(self.completions.channel(), PollFlags::IN)];
                rustix::event::poll(&mut files, None).map_err(|errno| socket_error("poll")(errno.into()))?;
                self.completions.drain_events();
            }
        }
    }

    fn poll(&mut self) -> Result<usize, FabricBenchError> {
        let pending = &mut self.pending;
        self.completions.poll(|completion| pending.push_back(completion)).map_err(verbs_error)
    }

    /// Receives a message and returns its first eight bytes and its length.
    fn receive(&mut self) -> Result<(u64, usize), FabricBenchError> {
        loop {
            let next = self.next()?;
            match next.outcome {
                Outcome::Done(CompletionKind::Received { bytes, .. }) => {
                    let buffer =
                        self.receives.take(next.id).ok_or_else(|| unexpected("unknown receive buffer"))?;
                    let header =
                        buffer.bytes(bytes).first_chunk().map_or(0, |header| u64::from_le_bytes(*header));
                    return Ok((header, bytes));
                }
                Outcome::Done(_) => self.acknowledged = next.id,
                other => return Err(FabricBenchError::Event(format!("{other:?}"))),
            }
        }
    }

    fn send(&mut self, payload: Payload<'_>) -> Result<(), FabricBenchError> {
        self.posted += 1;
        let signaled = self.posted.is_multiple_of(SIGNAL_EVERY);
        let work = WorkRequest { id: self.posted, signaled, kind: WorkKind::Send { imm: 0 }, payload };
        self.queue_pair.post(&work).map_err(verbs_error)
    }

    fn send_request(&mut self, what: u64) -> Result<(), FabricBenchError> {
        let mut request = [0; REQUEST_BYTES];
        if let Some(first) = request.first_chunk_mut() {
            *first = what.to_le_bytes();
        }
        self.send(Payload::Inline(&request))
    }

    fn message(&self, bytes: usize) -> Result<Sge, FabricBenchError> {
        let part = self.message.slice().part(0, bytes)?;
        self.message.sge(&part).ok_or_else(|| unexpected("unregistered memory"))
    }
}

fn find_port(device: &Device) -> Result<(Port, Gid), VerbsError> {
    let port = device.ports()?.into_iter().find(|port| port.active);
    port.and_then(|port| {
        let gid =
            device.gids(&port).into_iter().find(|gid| gid.kind == GidKind::RoceV2 && gid.ip().is_ipv4())?;
        Some((port, gid))
    })
    .ok_or_else(|| VerbsError::NoPort { what: device.name().into() })
}

pub(super) fn serve(mode: Mode, ready: impl FnOnce(&str)) -> Result<(), FabricBenchError> {
    let listener = TcpListener::bind("127.0.0.1:0").map_err(socket_error("bind"))?;
    let address = listener.local_addr().map_err(socket_error("bind"))?.to_string();
    std::thread::spawn(move || -> Result<(), FabricBenchError> {
        let (mut socket, _) = listener.accept().map_err(socket_error("accept"))?;
        let mut verbs = Verbs::connect(&mut socket, mode)?;
        loop {
            match verbs.receive()? {
                (STREAM_END, REQUEST_BYTES) => verbs.send_request(STREAM_END)?,
                (bytes, REQUEST_BYTES) if bytes > REQUEST_BYTES as u64 => {
                    let sges = [verbs.message(bytes as usize)?];
                    verbs.send(Payload::Gather(&sges))?;
                }
                (bytes, REQUEST_BYTES) => verbs.send_request(bytes)?,
                _ => {}
            }
        }
    });
    ready(&address);
    Ok(())
}

pub(super) fn run_client(
    address: &str,
    mode: Mode,
    workload: Workload,
    repeats: usize,
) -> Result<f64, FabricBenchError> {
    let mut socket = TcpStream::connect(address).map_err(socket_error("connect"))?;
    let mut verbs = Verbs::connect(&mut socket, mode)?;
    match workload {
        Workload::RoundTrip { reply_bytes } => median_latency(repeats, || {
            verbs.send_request(reply_bytes as u64)?;
            verbs.receive().map(drop)
        }),
        Workload::Stream { message_bytes } => {
            time_stream(&mut verbs, message_bytes, WARM_UP)?;
            time_stream(&mut verbs, message_bytes, repeats)
        }
    }
}

/// Returns the median latency, in nanoseconds, of a one-sided READ of one page.
pub(super) fn read_pages(address: &str, mode: Mode, repeats: usize) -> Result<f64, FabricBenchError> {
    let mut socket = TcpStream::connect(address).map_err(socket_error("connect"))?;
    let mut verbs = Verbs::connect(&mut socket, mode)?;
    median_latency(repeats, || verbs.read_page())
}

fn median_latency(
    repeats: usize,
    mut operation: impl FnMut() -> Result<(), FabricBenchError>,
) -> Result<f64, FabricBenchError> {
    let mut times = Vec::with_capacity(repeats);
    for round in 0..WARM_UP + repeats {
        let started = Instant::now();
        operation()?;
        if round >= WARM_UP {
            times.push(started.elapsed().as_nanos() as f64);
        }
    }
    Ok(median(&mut times))
}

fn time_stream(verbs: &mut Verbs, message_bytes: usize, repeats: usize) -> Result<f64, FabricBenchError> {
    let sges = [verbs.message(message_bytes)?];
    let started = Instant::now();
    for _ in 0..repeats {
        while verbs.posted - verbs.acknowledged >= WINDOW {
            let next = verbs.next()?;
            match next.outcome {
                Outcome::Done(_) => verbs.acknowledged = next.id,
                other => return Err(FabricBenchError::Event(format!("{other:?}"))),
            }
        }
        verbs.send(Payload::Gather(&sges))?;
    }
    verbs.send_request(STREAM_END)?;
    verbs.receive()?;
    Ok(started.elapsed().as_nanos() as f64 / (message_bytes * repeats) as f64)
}
