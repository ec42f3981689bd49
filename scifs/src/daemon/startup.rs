//! Tells the operator why a node is taking long to start.

use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use scifs_control::notify;

/// The progress of a starting node, for the log, systemd, the control socket and the terminal.
pub struct Startup {
    address: OnceLock<String>,
    message: Mutex<Option<String>>,
    /// Shows a message where the log is not visible.
    show: fn(&str),
}

impl Startup {
    pub fn new(show: fn(&str)) -> Arc<Self> {
        Arc::new(Self { address: OnceLock::new(), message: Mutex::default(), show })
    }

    /// Returns the node's listen address, once other nodes can join through it.
    pub fn address(&self) -> Option<&str> {
        self.address.get().map(String::as_str)
    }

    pub(super) fn on_joined(&self, address: String) {
        self.address.get_or_init(|| address);
        *self.message.lock() = None;
    }

    /// Returns the latest message.
    pub fn message(&self) -> Option<String> {
        self.message.lock().clone()
    }

    /// Publishes a message, unless it repeats the previous one.
    pub(super) fn report(&self, message: &str) {
        let previous = self.message.lock().replace(message.into());
        if previous.as_deref() != Some(message) {
            tracing::warn!("{message}");
            notify::status(message);
            (self.show)(message);
        }
    }
}

impl fmt::Debug for Startup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Startup").field("message", &self.message).finish_non_exhaustive()
    }
}
