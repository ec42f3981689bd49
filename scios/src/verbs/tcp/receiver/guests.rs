//! Tells [guests](crate::verbs::Guests) from nodes by the first bytes of a connection.

use std::sync::Arc;

use super::Receiver;
use crate::verbs::GuestOpening;

impl Receiver {
    /// Continues with an accepted connection that has so far sent `bytes`, which do not exceed an opening.
    pub(super) fn advance_opening(&mut self, token: u64, bytes: Vec<u8>) {
        let Some(guests) = self.shared.guests.clone() else { return };
        if std::iter::zip(&bytes, guests.magic()).any(|(received, expected)| received != expected) {
            return self.advance_handshake(token, &bytes);
        }
        if let Ok(opening) = GuestOpening::try_from(bytes.as_slice()) {
            // Only an established connection shares its socket.
            if let Some(connection) = self.drop_connection(token)
                && let Some(socket) = Arc::into_inner(connection.socket)
            {
                guests.admit(socket.into(), opening);
            }
        } else if let Some(connection) = self.connections.get_mut(token) {
            connection.opening = Some(bytes);
        }
    }
}
