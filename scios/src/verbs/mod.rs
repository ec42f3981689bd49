//! The fabric: the transport layer, providing ordered messages.
//!
//! Three backends implement the [`Fabric`] trait, and all run the same conformance suite
//! (`tests/src/conformance`):
//!
//! - `tcp`: the default, which needs no setup;
//! - `rdma`: reliable-connection queue pairs through libibverbs, which is loaded at run time;
//! - `sim`: a deterministic in-process simulator with virtual time.
//!
//! # Guarantees
//!
//! - **Peers.** A peer is identified by its [`NodeId`] and is *up* from [`Event::Up`] to [`Event::Down`]. No
//!   events are delivered for it outside that interval. There is at most one connection per peer, even after
//!   a simultaneous connect.
//! - **Ordering.** A peer's messages are delivered once, intact and in order, by one thread at a time. `Up`
//!   is the first event. `Down` is the last.
//! - **Run to completion.** The receive thread calls the handler directly. It holds no lock that `send`
//!   needs, so the handler can reply inline. The handler must not block, as that would stall other peers.
//! - **Backpressure.** Send queues are bounded per peer. A full queue returns [`SendError::Full`], and
//!   [`Event::Writable`] follows once it is half empty. A slow peer cannot cause unbounded buffering.
//! - **Liveness.** A peer goes down after `liveness_timeout_ms` without incoming traffic, regardless of the
//!   state of the underlying connection.
//! - **Malformed input.** At worst, invalid input closes the sender's connection. The reason is logged.
//!
//! # Lanes
//!
//! A fabric may have [lanes](Fabric::lanes), which let one peer's traffic use several cores and keep it out
//! of the way of the *main* connection. Each lane is a fabric with the same ID, address and guarantees. Its
//! connections open and break independently, and messages on different lanes are not ordered.

mod backoff;
mod guests;
pub mod liveness;
mod one_sided;
mod poll_hook;
pub mod rdma;
pub mod sim;
pub mod tcp;

use std::fmt;
use std::sync::{Arc, Weak};

use thiserror::Error;

use crate::memory::RegionSlice;
use crate::{Nanos, NodeId};

pub use backoff::SpinBackoff;
pub use guests::{GuestOpening, Guests};
pub use one_sided::{OneSided, Remote, WriteAccess};
pub use poll_hook::PollHook;
use poll_hook::PollHookSlot;

/// Wire protocol version. The handshake rejects a peer with a different version and reports both versions.
/// Increment this with every change to a `WIRE.md`.
pub const PROTOCOL_VERSION: u16 = 31;

/// A node's transport endpoint.
pub trait Fabric: Send + Sync + 'static {
    fn id(&self) -> NodeId;

    /// Returns the listen address as `HOST:PORT`, with the port that was actually bound.
    fn address(&self) -> String;

    /// Reads the clock used for this node's ticks, leases and deadlines.
    fn now(&self) -> Nanos;

    /// Returns the lanes. Lane *n* connects to lane *n* of the peer, which must have that many.
    ///
    /// Lanes must be started before this fabric. Its `flush_piggybacked`, `set_poll_hook` and `stop` apply to
    /// them too. Their ticks may be `LANE_TICK_MS` apart.
    fn lanes(&self) -> Vec<Arc<dyn Fabric>> {
        Vec::new()
    }

    /// Starts accepting connections and delivering events. May be called only once.
    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError>;

    /// Connects to `address` asynchronously; `Up` or `ConnectFailed` reports the result. Fails immediately if
    /// the address is malformed or does not resolve. If the peer is already up, this is a no-op and produces
    /// no event. A call may also share the result of an earlier one that is still in progress.
    fn connect(&self, address: &str) -> Result<(), FabricError>;

    /// Returns true if `connect` may block on name resolution for this address.
    fn needs_name_lookup(&self, address: &str) -> bool {
        address.parse::<std::net::SocketAddr>().is_err()
    }

    /// Returns the addresses of the peers that cannot connect because their link drops large packets.
    fn stalled_peers(&self) -> Vec<String> {
        Vec::new()
    }

    /// Closes the connection to a peer. `Down` follows with `DownReason::Closed`.
    fn disconnect(&self, peer: NodeId);

    /// Sends `head` followed by `body` as one message of at most `MESSAGE_BYTES_MAX`, using a single
    /// transport operation. The buffers may be reused as soon as this returns.
    fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError>;

    /// Sends a non-urgent message, which may be deferred and piggybacked on the next message to the same
    /// peer.
    ///
    /// This saves a system call and a wakeup at the peer. A deferred message is flushed by the next tick at
    /// the latest. Only `send_urgent` can overtake it.
    fn send_piggybacked(&self, peer: NodeId, head: &[u8]) -> Result<(), SendError> {
        self.send(peer, head, &[])
    }

    /// Sends a message ahead of those deferred by `send_piggybacked`. A small backlog stays deferred; a large
    /// one is appended to this message.
    fn send_urgent(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        self.send(peer, head, body)
    }

    /// Sends all messages deferred by `send_piggybacked` immediately.
    fn flush_piggybacked(&self) {}

    /// Returns the one-sided operations of the current connection to a peer, if both of its ends support
    /// them.
    fn one_sided(&self, _peer: NodeId) -> Option<Box<dyn OneSided>> {
        None
    }

    /// Installs a hook for the receive threads to poll. Only the first call has an effect, and a backend may
    /// ignore the hook.
    fn set_poll_hook(&self, _hook: Weak<dyn PollHook>) {}

    /// Closes all connections and stops the threads. No events are delivered after this returns.
    fn stop(&self);
}

/// Event callback, invoked directly on the receive threads.
pub trait Handler: Send + Sync + 'static {
    fn on_event(&self, event: Event<'_>);
}

#[derive(Debug)]
pub enum Event<'a> {
    /// A peer has connected and, if a secret is configured, authenticated.
    Up { peer: NodeId, address: &'a str },
    /// A peer has disconnected. Unacknowledged messages may or may not have reached it.
    Down { peer: NodeId, reason: DownReason },
    /// A connection attempt failed.
    ConnectFailed { address: &'a str, reason: ConnectError },
    /// A message has arrived. `bytes` is the head followed by the body.
    Message { peer: NodeId, bytes: &'a [u8] },
    /// The send queue has space again after `SendError::Full`.
    Writable { peer: NodeId },
    /// Periodic timer, delivered about every `TICK_MS`. An idle fabric may slow down to `IDLE_TICK_MS`.
    Tick { now: Nanos },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DownReason {
    /// Either side called `disconnect` or `stop`.
    Closed,
    /// Nothing was received within the liveness timeout.
    TimedOut { timeout_ms: u64 },
    /// The underlying transport failed.
    Lost(String),
    /// The peer violated the protocol.
    Protocol(String),
}

impl fmt::Display for DownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("closed"),
            Self::TimedOut { timeout_ms } => write!(f, "nothing received for {timeout_ms} ms"),
            Self::Lost(what) => write!(f, "connection lost: {what}"),
            Self::Protocol(what) => write!(f, "protocol violation: {what}"),
        }
    }
}

/// The reason a connection attempt failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ConnectError {
    #[error("cannot connect to {address}: {what}; is a node listening there?")]
    Unreachable { address: String, what: String },
    /// The machine has answered that nothing listens on the port.
    #[error("cannot connect to {address}: Connection refused; is a node listening there?")]
    Refused { address: String },
    #[error(
        "{address} closed the connection during the handshake ({what}); is a SciFS node listening there?"
    )]
    HungUp { address: String, what: String },
    #[error("{address} is not a SciFS node ({what}); check the address and port")]
    NotSciFs { address: String, what: String },
    #[error(
        "{address} speaks protocol version {theirs}, this node speaks {ours}; \
         run the same version of scifs on both"
    )]
    Version { address: String, ours: u16, theirs: u16 },
    #[error(
        "{address} was started with another secret; run `scifs status` there to find its secret file, copy \
         that file here with mode 600, and pass secret=FILE"
    )]
    WrongSecret { address: String },
    #[error("{address} requires a secret; give this node the cluster's secret=FILE")]
    SecretRequired { address: String },
    #[error("{address} has no secret, but this node has one; give every node the same secret=FILE")]
    SecretUnexpected { address: String },
    #[error(
        "{address} has encrypt={theirs}, but this node has encrypt={ours}; all nodes must make the same choice, \
         so start this one with encrypt={theirs}"
    )]
    Encryption { address: String, ours: &'static str, theirs: &'static str },
    #[error(
        "{address} did not finish the handshake within {timeout_ms} ms; if it is running, check the firewall \
         and the MTU"
    )]
    Timeout { address: String, timeout_ms: u64 },
    #[error("{address} is this node itself; specify another member in join=")]
    Itself { address: String },
    #[error("{address} cannot be reached over {fabric}: {what}")]
    Fabric { address: String, fabric: &'static str, what: String },
}

#[derive(Debug, Error)]
pub enum FabricError {
    #[error("cannot listen on {address}: {source}; choose another listen=HOST:PORT or free the port")]
    Listen { address: String, source: std::io::Error },
    #[error("{address:?} is not an address: expected HOST:PORT or [IPV6]:PORT")]
    Address { address: String },
    #[error("cannot resolve {address}: {source}; check the host name or use an IP address")]
    Resolve { address: String, source: std::io::Error },
    #[error(
        "refusing to listen on non-loopback address {address} without a secret; \
         set secret=FILE on every node, or listen on 127.0.0.1"
    )]
    SecretNeeded { address: String },
    #[error("fabric=verbs is not available: {what}")]
    Verbs { what: String },
    #[error(
        "listen={address} is a wildcard address, which peers cannot connect to; \
         specify a reachable address, such as listen=10.0.0.1:7000"
    )]
    WildcardAddress { address: String },
    #[error("{operation} failed: {source}")]
    System { operation: &'static str, source: std::io::Error },
    #[error("the fabric has been stopped")]
    Stopped,
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum SendError {
    #[error("peer {0} is not connected")]
    NotConnected(NodeId),
    #[error("send queue is full; retry when the peer is writable")]
    Full,
    #[error("{bytes} bytes exceed the limit of {max} per message")]
    TooLong { bytes: usize, max: usize },
    #[error("the message consists of too many slices")]
    TooManySlices,
}

/// Configuration common to all backends.
#[derive(Clone, Debug)]
pub struct FabricConfig {
    pub id: NodeId,
    /// `HOST:PORT`; port 0 lets the kernel choose.
    pub listen: String,
    pub secret: Option<crate::auth::Secret>,
    /// How long the receive thread busy-polls after an event before it blocks. 0 disables busy polling.
    pub spin_us: u64,
    pub liveness_timeout_ms: u64,
    /// The number of lanes, at most `LANES_MAX`. The RDMA backend has fewer if it cannot lock their memory.
    pub lanes: u8,
    /// Whether TCP lanes are encrypted after their handshake. Peers that disagree refuse each other.
    pub encrypts_lanes: bool,
    /// Allows the RDMA backend to offer [`Fabric::one_sided`].
    pub one_sided: bool,
    pub rdma: rdma::RdmaOptions,
    /// Takes the TCP connections to `listen` that use another protocol.
    pub guests: Option<Arc<dyn Guests>>,
    /// Always `PROTOCOL_VERSION`, except in version mismatch tests.
    pub version: u16,
}

impl FabricConfig {
    /// Returns the defaults: an ephemeral loopback port, no secret and no lanes.
    pub fn new(id: NodeId) -> Self {
        Self {
            id,
            listen: "127.0.0.1:0".into(),
            secret: None,
            spin_us: 50,
            liveness_timeout_ms: 2_000,
            lanes: 0,
            encrypts_lanes: true,
            one_sided: true,
            rdma: rdma::RdmaOptions::default(),
            guests: None,
            version: PROTOCOL_VERSION,
        }
    }
}
