//! A hook that lets another protocol share the port of a fabric, because a firewall may admit only that port.

use std::fmt;
use std::net::TcpStream;

/// The first bytes of a guest's connection.
pub type GuestOpening = [u8; 16];

/// Serves *guests*: TCP connections that do not come from a node.
///
/// Until its opening is complete, a guest has the limits of any unauthenticated connection.
pub trait Guests: fmt::Debug + Send + Sync + 'static {
    /// Returns the bytes with which every opening begins, and no handshake does.
    fn magic(&self) -> &'static [u8];

    /// Takes over a non-blocking socket from which exactly the opening has been read. This runs on the receive
    /// thread, so it must not block.
    fn admit(&self, socket: TcpStream, opening: GuestOpening);
}
