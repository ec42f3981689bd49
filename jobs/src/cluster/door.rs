//! Accepts the connections of those who have a key.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};
use parking_lot::Mutex;
use rustix::io::Errno;
use serde::de::DeserializeOwned;

use super::Network;
use super::channel::Channel;
use super::error::ClusterError;
use super::handshakes::Handshakes;
use super::messages::Key;

/// A connection with its first message, or the error after which no more are accepted.
pub(super) type Visit<T> = io::Result<(Channel, T)>;

/// Stops accepting connections when it is dropped.
pub(crate) struct Door(Arc<TcpListener>);

impl Door {
    pub(super) fn open<T: DeserializeOwned>(
        listener: TcpListener,
        key: Key,
        deliver: impl Fn(Visit<T>) + Clone + Send + 'static,
    ) -> Self {
        let listener = Arc::new(listener);
        let door = Self(Arc::clone(&listener));
        thread::spawn(move || accept(&listener, key, deliver));
        door
    }

    /// Opens a door that only answers [`probe`].
    pub(crate) fn for_probes(network: &Network, key: Key) -> Result<Self, ClusterError> {
        Ok(Self::open(network.listen(None)?, key, drop::<Visit<()>>))
    }

    /// Opens a door whose visitors send `()` first.
    pub(crate) fn for_channels(
        network: &Network,
        key: Key,
    ) -> Result<(Self, Receiver<Channel>), ClusterError> {
        let (sender, channels) = unbounded();
        let deliver = move |visit: Visit<()>| {
            if let Ok((channel, ())) = visit {
                // Sending fails only after the door has been closed.
                let _ = sender.send(channel);
            }
        };
        Ok((Self::open(network.listen(None)?, key, deliver), channels))
    }

    pub(crate) fn port(&self) -> u16 {
        self.0.local_addr().map_or(0, |address| address.port())
    }
}

impl Drop for Door {
    fn drop(&mut self) {
        // This cannot fail for a listening socket, and makes accept(2) fail with EINVAL.
        let _ = rustix::net::shutdown(&self.0, rustix::net::Shutdown::Both);
    }
}

fn accept<T: DeserializeOwned>(
    listener: &TcpListener,
    key: Key,
    deliver: impl Fn(Visit<T>) + Clone + Send + 'static,
) {
    let handshakes = Arc::new(Mutex::new(Handshakes::default()));
    for (id, stream) in listener.incoming().enumerate() {
        let stream = match stream {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => return,
            Err(error) => return deliver(Err(error)),
        };
        if !handshakes.lock().begin(id, &stream, Instant::now()) {
            continue;
        }
        let handshakes = Arc::clone(&handshakes);
        let deliver = deliver.clone();
        thread::spawn(move || {
            let accepted = Channel::accept(stream, &key);
            handshakes.lock().end(id);
            if accepted.is_ok() {
                deliver(accepted);
            }
        });
    }
}

/// Checks that an address leads to the door with this key.
pub(crate) fn probe(address: SocketAddr, key: &Key, timeout: Duration) -> Result<(), String> {
    match Channel::connect_within(address, key, timeout) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err("another host has answered".into()),
        Err(error) => Err(error.to_string()),
    }
}
