//! The connection table. Tokens combine a slot index with a generation, so a stale epoll event cannot be
//! attributed to a newer connection in the same slot.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::vec::IntoIter;

use super::reader::Reader;
use crate::Nanos;
use crate::auth::Handshake;
use crate::verbs::DownReason;
use crate::verbs::liveness::Liveness;
use crate::verbs::tcp::link::Link;
use crate::verbs::tcp::shared::Target;
use crate::verbs::tcp::stream::Stream;

/// ```text
///   connect ──► Connecting ──► Handshaking ──► Up ──► Lingering ──► removed
///   accept  ──────────────────────▲      any phase ──────────────────▲
/// ```
#[derive(Debug)]
pub(super) enum Phase {
    /// A non-blocking `connect` is in progress. `fallbacks` are the fallback addresses.
    Connecting {
        target: Target,
        fallbacks: IntoIter<std::net::SocketAddr>,
    },
    Handshaking {
        handshake: Box<Handshake>,
        outgoing: Option<Target>,
        answered: Option<Nanos>,
    },
    Up(Up),
    /// Closed locally. Input is discarded until EOF, which shows that the peer has read the `Bye` frame.
    Lingering {
        link: Arc<Link>,
    },
    /// Temporary placeholder during a phase transition.
    Transitioning,
}

#[derive(Debug)]
pub(super) struct Up {
    pub(super) link: Arc<Link>,
    /// The peer's advertised listen address.
    pub(super) address: String,
    pub(super) liveness: Liveness,
    pub(super) read_mode: ReadMode,
    /// The reason for a local close whose `Down` is deferred until the reader thread exits.
    pub(super) closing: Option<DownReason>,
}

/// The thread that reads from a connection.
#[derive(Debug)]
pub(super) enum ReadMode {
    Inline(Box<Stream>),
    Thread(Reader),
    /// The reader thread has exited.
    Stopped,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) socket: Arc<OwnedFd>,
    /// The remote socket address.
    pub(super) remote: Option<std::net::SocketAddr>,
    /// Deadline for connecting, handshaking or closing. Unused while the connection is up.
    pub(super) deadline: Nanos,
    /// When the connection was established.
    pub(super) since: Nanos,
    pub(super) phase: Phase,
    /// What an accepted connection has sent, for as long as that may be the opening of a guest.
    pub(super) opening: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(super) struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    connection: Option<Connection>,
}

impl Connections {
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) fn insert(&mut self, connection: Connection) -> u64 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, connection: None });
            // CONNECTIONS_MAX is far below 2^32.
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        slot.connection = Some(connection);
        token(index, slot.generation)
    }

    pub(super) fn get_mut(&mut self, token: u64) -> Option<&mut Connection> {
        let (index, generation) = parts(token);
        let slot = self.slots.get_mut(index)?;
        if slot.generation != generation {
            return None;
        }
        slot.connection.as_mut()
    }

    pub(super) fn remove(&mut self, token: u64) -> Option<Connection> {
        let (index, generation) = parts(token);
        let slot = self.slots.get_mut(index)?;
        if slot.generation != generation {
            return None;
        }
        let connection = slot.connection.take()?;
        // Keep the top bit clear to avoid the reserved tokens in `poll`.
        slot.generation = (generation + 1) & (u32::MAX >> 1);
        self.free.push(index as u32);
        Some(connection)
    }

    /// Takes the handshake out of a connection. The caller must set the next phase.
    pub(super) fn take_handshake(&mut self, token: u64) -> Option<Box<Handshake>> {
        let connection = self.get_mut(token)?;
        match std::mem::replace(&mut connection.phase, Phase::Transitioning) {
            Phase::Handshaking { handshake, .. } => Some(handshake),
            other => {
                connection.phase = other;
                None
            }
        }
    }

    /// Iterates over all connections with their tokens.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut Connection)> {
        self.slots.iter_mut().enumerate().filter_map(|(index, slot)| {
            let token = token(index as u32, slot.generation);
            slot.connection.as_mut().map(|connection| (token, connection))
        })
    }
}

fn token(index: u32, generation: u32) -> u64 {
    u64::from(generation) << 32 | u64::from(index)
}

fn parts(token: u64) -> (usize, u32) {
    (token as u32 as usize, (token >> 32) as u32)
}
