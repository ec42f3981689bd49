//! The gateway, through which a process on any machine reads and writes one file in this node's memory.
//!
//! The process asks its own daemon for a ticket, which that obtains from this node. It then connects to this
//! node's port. The accesses go through the pager like local ones, but without the kernel or the daemon of the
//! process's machine. `WIRE.md` describes the protocol and its guarantees.
//!
//! Each module depends only on those listed after it:
//!
//! - `stores`: the members that have a gateway, and their addresses.
//! - `connection`: the thread that serves one connection.
//! - `tickets`: the unused tickets, and the bounds on connections.
//! - `socket`, `wire`, `metrics`, `limits`.

mod connection;
mod limits;
mod metrics;
mod socket;
mod stores;
mod tickets;
mod wire;

use std::fmt;
use std::net::TcpStream;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_abi::gateway::Ticket;
use scifs_gateway::{MAGIC, Opening};
use scios::metrics::Registry;
use scios::node::AnyCluster;
use scios::rpc::{CallError, RetryPolicy, Rpc};
use scios::verbs::{GuestOpening, Guests};
use scios::{Nanos, NodeId, WorkerPool};

use self::connection::{Connection, End, Grant};
use self::limits::{TICKET_REQUESTS_MAX, TICKET_THREADS_MAX, TICKET_TIMEOUT};
use self::metrics::Metrics;
use self::socket::Socket;
pub(crate) use self::stores::stores;
use self::stores::{address_of, is_store};
use self::tickets::{Tickets, User};
use self::wire::{Credentials, Refusal, TicketRequest};
use crate::namespace::{Consistency, FileInfo, Inode};
use crate::services::{Incarnations, NodeState, Services};

/// The gateway of a node. It outlives incarnations, but its tickets and connections do not.
pub struct Gateway {
    /// How long a connection polls for another read.
    spin: Duration,
    incarnations: OnceLock<Weak<Incarnations>>,
    tickets: Arc<Tickets<Grant>>,
    /// Issuing a ticket queries the leader, which a receive thread must not do.
    pool: WorkerPool,
    metrics: Arc<Metrics>,
}

impl Gateway {
    pub(crate) fn new(spin: Duration) -> Arc<Self> {
        Arc::new(Self {
            spin,
            incarnations: OnceLock::new(),
            tickets: Arc::new(Tickets::new()),
            pool: WorkerPool::new("gateway-tickets", TICKET_THREADS_MAX, TICKET_REQUESTS_MAX),
            metrics: Arc::default(),
        })
    }

    /// Connects the gateway to its node, which opens its port before it has any state.
    pub(crate) fn attach(&self, node: &NodeState, registry: &Registry) {
        self.incarnations.get_or_init(|| Arc::downgrade(&node.incarnations));
        self.metrics.register(registry);
        let tickets = Arc::clone(&self.tickets);
        let help = "Connections to the gateway, including those for which it has only issued a ticket.";
        registry.observed_gauge("scifs_gateway_connections_count", help, &[], move || {
            tickets.seats_taken(Nanos::monotonic()) as i64
        });
    }

    /// Issues tickets to the other members of an incarnation.
    pub(crate) fn serve(self: &Arc<Self>, rpc: &Rpc) {
        rpc.serve(self, |gateway, TicketRequest { inode, uid }, responder| {
            let user = User { node: responder.peer(), uid };
            let this = Arc::clone(gateway);
            responder.reply_from(&gateway.pool, move || this.issue(inode, user));
        });
    }

    /// Obtains the ticket of a member, which may be this node, for a user who may read and write a file.
    /// Blocks.
    pub(crate) fn obtain_ticket(
        &self,
        services: &Services,
        member: u32,
        inode: Inode,
        uid: u32,
    ) -> Result<Ticket, Errno> {
        let _aside = WorkerPool::step_aside();
        let view = services.cluster.view();
        let member = view.member_by_number(member).ok_or(Errno::HOSTUNREACH)?;
        let address = address_of(member).ok_or(Errno::HOSTUNREACH)?;
        let rpc = services.namespace.rpc();
        let reply = if member.id == rpc.fabric().id() {
            self.issue(inode, User { node: member.id, uid })
        } else {
            let request = TicketRequest { inode, uid };
            let mut replies =
                rpc.call_all([member.id], &request, TICKET_TIMEOUT, &WhileMember(&services.cluster));
            replies.remove(&member.id).flatten().ok_or(Errno::HOSTUNREACH)?
        };
        let Credentials { id, key } = reply.map_err(Refusal::errno)?;
        Ok(Ticket { address, id, key })
    }

    /// Issues a ticket for this node's gateway. Blocks.
    fn issue(&self, inode: Inode, user: User) -> Result<Credentials, Refusal> {
        let incarnations = self.incarnations.get().and_then(Weak::upgrade).ok_or(Refusal::Unavailable)?;
        let services = incarnations.current().map_err(|_| Refusal::Unavailable)?;
        if !services.cluster.view().member(services.namespace.rpc().fabric().id()).is_some_and(is_store) {
            return Err(Refusal::Unavailable);
        }
        // The grant keeps the file in the pager, so this node applies each later hole punch before the
        // system call returns.
        let (file, info) = services.metadata.refresh(inode).map_err(|_| Refusal::Unavailable)?;
        if !is_suitable(&info) {
            return Err(Refusal::UnsuitableFile);
        }
        // The process has chosen this node. Reclaim might choose the process's own, whose memory it needs.
        file.prefer_spilling();
        let credentials = Credentials { id: u64::from_ne_bytes(random()?), key: random()? };
        let grant = Grant {
            file,
            key: credentials.key,
            incarnations: Arc::downgrade(&incarnations),
            services: Arc::downgrade(&services),
        };
        if self.tickets.insert(credentials.id, user, grant, Nanos::monotonic()) {
            Ok(credentials)
        } else {
            Err(Refusal::NoSeat)
        }
    }
}

impl Guests for Gateway {
    fn magic(&self) -> &'static [u8] {
        &MAGIC
    }

    /// Starts a thread only for the holder of a ticket, so a stranger costs no more than one lookup.
    fn admit(&self, stream: TcpStream, opening: GuestOpening) {
        let opening: Opening = zerocopy::transmute!(opening);
        let Some((grant, seat)) = self.tickets.redeem(opening.ticket.get(), Nanos::monotonic()) else {
            return self.metrics.rejected.increment();
        };
        let spin = self.spin;
        let metrics = Arc::clone(&self.metrics);
        let serve = move || {
            let _seat = seat;
            let end = match Socket::new(stream, spin) {
                Ok(socket) => Connection::new(socket, grant, metrics).run(),
                Err(error) => End::Socket(error),
            };
            tracing::debug!(reason = %end, "a connection to the gateway has ended");
        };
        if let Err(error) = std::thread::Builder::new().name("gateway".into()).spawn(serve) {
            tracing::warn!(%error, "cannot start a thread for a connection to the gateway; raise ulimit -u");
        }
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("spin", &self.spin).finish_non_exhaustive()
    }
}

/// Returns whether a file can do without what a mount adds to a write. The gateway updates no times, clears no
/// set-user-ID bit, releases no lazy stores, and cannot report a rollback.
fn is_suitable(info: &FileInfo) -> bool {
    info.attr.links == 0 && info.consistency == Consistency::Strict && info.replicas == 1
}

fn random<const BYTES: usize>() -> Result<[u8; BYTES], Refusal> {
    let mut bytes = [0; BYTES];
    // The kernel never shortens a request of up to 256 bytes.
    getrandom(&mut bytes, GetRandomFlags::empty()).map_err(|_| Refusal::Unavailable)?;
    Ok(bytes)
}

/// Repeats a call for as long as its recipient is a member. Members connect to each other only on demand.
struct WhileMember<'a>(&'a AnyCluster);

impl RetryPolicy for WhileMember<'_> {
    const DELAY: Duration = Duration::from_millis(10);

    fn should_retry(&self, peer: NodeId, _: &CallError) -> bool {
        self.0.keep_connected(peer);
        true
    }

    fn is_awaited(&self, peer: NodeId) -> bool {
        self.0.view().contains(peer)
    }
}
