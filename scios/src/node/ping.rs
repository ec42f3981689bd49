//! Measures RPC round-trip times between members. Each reply sends the next ping directly from the receive
//! thread, so the samples exclude the wake-up of the waiting thread.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use super::Incarnation;
use crate::cluster::Member;
use crate::limits::PAGE_BYTES;
use crate::memory::{MemoryError, Region};
use crate::rpc::{CallError, Listener, Request, Responder, Rpc};
use crate::verbs::DownReason;
use crate::{Nanos, NodeId};

/// Requests a reply with a body of `bytes` bytes, at most one page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Ping {
    bytes: u32,
}

impl Request for Ping {
    const KIND: u16 = 32;
    const IDEMPOTENT: bool = true;
    const BODY_BYTES_MAX: usize = PAGE_BYTES;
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

/// The ping server and client.
pub struct Pinger {
    page: Arc<Region>,
    up: Mutex<HashSet<NodeId>>,
    changed: Condvar,
}

const ROUNDS: usize = 200;
/// The timeout for connecting and for each ping.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Pinger {
    pub(super) fn serve(rpc: &Rpc) -> Result<Arc<Self>, MemoryError> {
        let page = Region::new("ping", PAGE_BYTES as u64)?;
        let pinger = Arc::new(Self { page, up: Mutex::default(), changed: Condvar::new() });
        rpc.serve(&pinger, |pinger, ping, responder| pinger.on_ping(ping, responder));
        rpc.listen(Arc::clone(&pinger) as Arc<dyn Listener>);
        Ok(pinger)
    }

    fn on_ping(&self, ping: Ping, responder: Responder<Ping>) {
        match self.page.slice(0, ping.bytes as usize) {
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
            self.connect(incarnation, member).and_then(|()| median_us(incarnation.rpc(), member.id, bytes))
        };
        match (series(0), series(PAGE_BYTES as u32)) {
            (Ok(empty_us), Ok(page_us)) => RoundTrips { member: name, empty_us, page_us, error: None },
            (Err(error), _) | (_, Err(error)) => {
                RoundTrips { member: name, empty_us: 0.0, page_us: 0.0, error: Some(error) }
            }
        }
    }

    /// Waits for a connection to `member`, dialing it if necessary.
    fn connect(&self, incarnation: &Incarnation, member: &Member) -> Result<(), String> {
        let mut up = self.up.lock();
        if !up.contains(&member.id) {
            incarnation
                .rpc()
                .dial(&member.address, |error| tracing::debug!(%error, "cannot connect to a member"));
        }
        let missing = |up: &mut HashSet<NodeId>| !up.contains(&member.id);
        if self.changed.wait_while_for(&mut up, missing, TIMEOUT).timed_out() {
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
    let mut samples =
        receiver.recv().map_err(|_| "this node is stopping".to_owned())?.map_err(|e| e.to_string())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ping_matches_its_golden_bytes() {
        assert_eq!(crate::rpc::codec::to_bytes(&Ping { bytes: 4096 }).unwrap(), [0x80, 0x20]);
    }
}
