//! Measures RPC round-trip times and bandwidth between members. Each reply sends the next ping directly from
//! the receive thread, so the results exclude the wake-up of the waiting thread.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use super::Incarnation;
use crate::cluster::Member;
use crate::limits::{PAGE_BYTES, PING_BYTES_MAX, PINGS_IN_FLIGHT_MAX};
use crate::memory::{MemoryError, Region};
use crate::rpc::{CallError, Listener, Request, Responder, Rpc};
use crate::verbs::DownReason;
use crate::{Nanos, NodeId};

/// Requests a reply with a body of `bytes` bytes, at most `PING_BYTES_MAX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Ping {
    bytes: u32,
}

impl Request for Ping {
    const KIND: u16 = 32;
    const IDEMPOTENT: bool = true;
    const BODY_BYTES_MAX: usize = PING_BYTES_MAX;
    type Reply = ();
}

/// Median round-trip times to one member, for an empty reply and for a page.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoundTrips {
    pub member: String,
    pub empty_us: f64,
    pub page_us: f64,
    pub error: Option<String>,
}

/// The rate at which one member can send to this node. The field names are the keys of `--json` output.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Bandwidth {
    pub member: String,
    /// The lanes that both nodes have. If there are none, the main connection carries the data.
    pub lanes: usize,
    pub bytes: u64,
    pub bytes_per_second: u64,
    pub error: Option<String>,
}

/// The ping server and client of one RPC endpoint.
pub struct Pinger {
    zeros: Arc<Region>,
    /// The pingers of the endpoint's lanes, in the same order.
    lanes: Vec<Arc<Pinger>>,
    up: Mutex<HashSet<NodeId>>,
    changed: Condvar,
}

const ROUNDS: usize = 200;
/// The timeout for connecting and for each ping.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How long a measurement of bandwidth keeps requesting data.
const STREAM_TIME: Duration = Duration::from_secs(1);
/// The timeout for each of its pings, which on a slow link wait behind all the others.
const STREAM_TIMEOUT: Duration = Duration::from_secs(15);
const STOPPING: &str = "this node is stopping";

impl Pinger {
    pub(super) fn serve(rpc: &Rpc) -> Result<Arc<Self>, MemoryError> {
        Ok(Self::serve_from(rpc, Region::new("ping", PING_BYTES_MAX as u64)?))
    }

    fn serve_from(rpc: &Rpc, zeros: Arc<Region>) -> Arc<Self> {
        let lanes = rpc.lanes().iter().map(|lane| Self::serve_from(lane, Arc::clone(&zeros))).collect();
        let pinger = Arc::new(Self { zeros, lanes, up: Mutex::default(), changed: Condvar::new() });
        rpc.serve(&pinger, |pinger, ping, responder| pinger.on_ping(ping, responder));
        rpc.listen(Arc::clone(&pinger) as Arc<dyn Listener>);
        pinger
    }

    fn on_ping(&self, ping: Ping, responder: Responder<Ping>) {
        match self.zeros.slice(0, ping.bytes as usize) {
            Ok(body) => responder.reply_with_body(&(), &[body]),
            Err(error) => responder.malformed(&error.to_string()),
        }
    }

    /// Pings every other member in turn. Blocks, so it must not run on a receive thread.
    pub fn ping_all(&self, incarnation: &Incarnation) -> Vec<RoundTrips> {
        let view = incarnation.cluster().view();
        view.members()
            .filter(|member| member.id != incarnation.id())
            .map(|member| self.ping(incarnation, member))
            .collect()
    }

    fn ping(&self, incarnation: &Incarnation, member: &Member) -> RoundTrips {
        let name = member.name.clone();
        let series = |bytes| {
            self.dial(incarnation.rpc(), member);
            self.wait_until_up(member, Instant::now() + TIMEOUT)?;
            median_us(incarnation.rpc(), member.id, bytes)
        };
        match (series(0), series(PAGE_BYTES as u32)) {
            (Ok(empty_us), Ok(page_us)) => RoundTrips { member: name, empty_us, page_us, error: None },
            (Err(error), _) | (_, Err(error)) => {
                RoundTrips { member: name, empty_us: 0.0, page_us: 0.0, error: Some(error) }
            }
        }
    }

    /// Measures how fast `member` can send to this node over the connections that carry pages. Blocks, so it
    /// must not run on a receive thread.
    pub(super) fn bandwidth(&self, rpc: &Arc<Rpc>, member: &Member) -> Bandwidth {
        let lanes = self.lanes.iter().map(Arc::as_ref).zip(rpc.lanes());
        let mut endpoints: Vec<_> = lanes.take(member.lanes.into()).collect();
        let mut result =
            Bandwidth { member: member.name.clone(), lanes: endpoints.len(), ..Bandwidth::default() };
        if endpoints.is_empty() {
            endpoints.push((self, rpc));
        }
        match Self::stream(&endpoints, member) {
            Ok((bytes, elapsed)) => {
                result.bytes = bytes;
                result.bytes_per_second = (bytes as f64 / elapsed.as_secs_f64()) as u64;
            }
            Err(error) => result.error = Some(error),
        }
        result
    }

    /// Requests data on all endpoints at once. Returns the bytes that arrived, and the time that they took.
    fn stream(endpoints: &[(&Self, &Arc<Rpc>)], member: &Member) -> Result<(u64, Duration), String> {
        for (pinger, rpc) in endpoints {
            pinger.dial(rpc, member);
        }
        let deadline = Instant::now() + TIMEOUT;
        for (pinger, _) in endpoints {
            pinger.wait_until_up(member, deadline)?;
        }
        // The channel has room for every result, because a receive thread must not block.
        let streams = endpoints.len() * PINGS_IN_FLIGHT_MAX;
        let (sender, receiver) = bounded(streams);
        let start = Instant::now();
        let end = start + STREAM_TIME;
        for (_, rpc) in endpoints.iter().cycle().take(streams) {
            let stream = Stream {
                rpc: Arc::clone(rpc),
                peer: member.id,
                end,
                received_bytes: 0,
                sender: sender.clone(),
            };
            stream.send_next();
        }
        drop(sender);
        let mut bytes = 0;
        for _ in 0..streams {
            bytes += receiver.recv().map_err(|_| STOPPING)?.map_err(|error| error.to_string())?;
        }
        Ok((bytes, start.elapsed()))
    }

    fn dial(&self, rpc: &Arc<Rpc>, member: &Member) {
        if !self.up.lock().contains(&member.id) {
            rpc.dial(&member.address, |error| tracing::debug!(%error, "cannot connect to a member"));
        }
    }

    fn wait_until_up(&self, member: &Member, deadline: Instant) -> Result<(), String> {
        let missing = |up: &mut HashSet<NodeId>| !up.contains(&member.id);
        if self.changed.wait_while_until(&mut self.up.lock(), missing, deadline).timed_out() {
            return Err(format!("cannot connect to {} within {} s", member.address, TIMEOUT.as_secs()));
        }
        Ok(())
    }
}

impl Listener for Pinger {
    fn up(&self, peer: NodeId, _address: &str) {
        self.up.lock().insert(peer);
        self.changed.notify_all();
    }

    fn down(&self, peer: NodeId, _reason: &DownReason) {
        self.up.lock().remove(&peer);
    }
}

impl std::fmt::Debug for Pinger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pinger").field("up", &*self.up.lock()).finish_non_exhaustive()
    }
}

fn median_us(rpc: &Arc<Rpc>, peer: NodeId, bytes: u32) -> Result<f64, String> {
    let (sender, receiver) = bounded(1);
    let series =
        Series { rpc: Arc::clone(rpc), peer, bytes, sent_at: Nanos::ZERO, samples: Vec::new(), sender };
    series.send_next();
    // Every ping has a timeout, so the series terminates. The sender is dropped early only on shutdown.
    let mut samples = receiver.recv().map_err(|_| STOPPING.to_owned())?.map_err(|e| e.to_string())?;
    samples.sort_unstable();
    let median = samples.get(samples.len() / 2).copied().unwrap_or_default();
    Ok(median as f64 / 1000.0)
}

/// A series of pings in progress, passed from each completion to the next.
struct Series {
    rpc: Arc<Rpc>,
    peer: NodeId,
    bytes: u32,
    sent_at: Nanos,
    samples: Vec<u64>,
    sender: Sender<Result<Vec<u64>, CallError>>,
}

impl Series {
    fn send_next(mut self) {
        if self.samples.len() == ROUNDS {
            // Sending fails only if the caller is gone.
            let _ = self.sender.send(Ok(self.samples));
            return;
        }
        let rpc = Arc::clone(&self.rpc);
        self.sent_at = Nanos::monotonic();
        rpc.call(self.peer, &Ping { bytes: self.bytes }, TIMEOUT, move |answer| match answer {
            Ok(()) => {
                self.samples.push(Nanos::monotonic().0.saturating_sub(self.sent_at.0));
                self.send_next();
            }
            Err(error) => {
                let _ = self.sender.send(Err(error));
            }
        });
    }
}

/// One of the concurrent chains of long pings that measure bandwidth.
struct Stream {
    rpc: Arc<Rpc>,
    peer: NodeId,
    end: Instant,
    received_bytes: u64,
    sender: Sender<Result<u64, CallError>>,
}

impl Stream {
    fn send_next(self) {
        let rpc = Arc::clone(&self.rpc);
        let ping = Ping { bytes: PING_BYTES_MAX as u32 };
        rpc.call_with_body(self.peer, &ping, &[], STREAM_TIMEOUT, move |answer| {
            self.on_reply(answer.map(|response| response.body.len()));
        });
    }

    fn on_reply(mut self, reply: Result<usize, CallError>) {
        if let Ok(bytes) = reply {
            self.received_bytes += bytes as u64;
            if Instant::now() < self.end {
                return self.send_next();
            }
        }
        // Sending fails only if the caller has already returned the error of another stream.
        let _ = self.sender.send(reply.map(|_| self.received_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ping_matches_its_golden_bytes() {
        assert_eq!(crate::rpc::codec::to_bytes(&Ping { bytes: 4096 }).unwrap(), [0x80, 0x20]);
    }
}
