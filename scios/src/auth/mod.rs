//! Peer authentication with the cluster's shared secret.
//!
//! Nodes prove knowledge of the secret in a handshake before any other traffic is parsed. `verbs/tcp/WIRE.md`
//! specifies the wire format.

mod envelope;
mod handshake;
mod identity;
mod noise;
mod secret;

pub use handshake::{Established, Handshake, HandshakeError, Progress};
pub use identity::{Local, Peer};
#[cfg(test)]
pub(crate) use noise::record_layer;
pub use noise::{Opener, RECORD_BYTES_MAX, RecordError, Sealer};
pub use secret::{Secret, SecretError};
