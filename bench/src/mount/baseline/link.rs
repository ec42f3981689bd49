//! The link between the two baseline nodes: a direct call or a TCP connection.

use std::io;
use std::ops::Range;
use std::sync::Weak;

use parking_lot::Mutex;

use super::node::Node;
use crate::wire::{self, RequestHandler, RequestKind, Socket};

pub(super) enum Link {
    InProcess(Weak<Node>),
    Tcp(Mutex<Socket>),
}

impl Link {
    /// Sends a request and waits for the reply. `into` must have the size of the expected page data.
    pub(super) fn request(&self, kind: RequestKind, run: &Range<usize>, into: &mut [u8]) -> io::Result<()> {
        match self {
            Self::InProcess(node) => {
                let node = node.upgrade().ok_or(io::ErrorKind::NotConnected)?;
                node.handle(kind, run.clone(), |bytes| {
                    if let Some(into) = into.get_mut(..bytes.len()) {
                        into.copy_from_slice(bytes);
                    }
                    Ok(())
                })
            }
            Self::Tcp(socket) => wire::request(&socket.lock(), kind, run, into),
        }
    }
}
