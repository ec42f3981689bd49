//! Keeps a leaving node from mistaking itself for the last one while members are expelled.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use scios::NodeId;
use scios::cluster::View;

use super::Blocker;
use crate::services::Services;

/// How long a probe waits for an expelled member's machine. Silence counts as a sign that it may still run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// When this node learned of each expulsion. The view has no times.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Expulsions {
    noticed: BTreeMap<NodeId, Instant>,
}

impl Expulsions {
    pub(in crate::daemon) fn on_view(&mut self, view: &View) {
        let earlier = std::mem::take(&mut self.noticed);
        for absent in view.awaited() {
            self.noticed.insert(absent.id, earlier.get(&absent.id).copied().unwrap_or_else(Instant::now));
        }
    }

    /// Returns the names of the members that were expelled since `start` and have not returned.
    pub(in crate::daemon) fn since(&self, start: Instant, view: &View) -> Vec<String> {
        // The view can be ahead of the hook that reports it.
        let is_recent = |id| self.noticed.get(&id).is_none_or(|noticed| *noticed >= start);
        view.awaited().filter(|absent| is_recent(absent.id)).map(|absent| absent.name.clone()).collect()
    }
}

/// Fails if a cluster in which no member has `state=` once had one, which was expected to save the files.
pub(super) fn check_no_state_is_missing(services: &Services, view: &View) -> Result<(), Blocker> {
    if let Some(expelled) = view.awaited().find(|absent| absent.is_persistent) {
        return Err(Blocker::Unsaved { member: expelled.name.clone() });
    }
    if services.namespace.read(|namespace| namespace.checkpoints().are_expected()) {
        return Err(Blocker::StateLeft);
    }
    Ok(())
}

/// Returns the name of an expelled member that may only be paused or cut off. Blocks.
pub(super) fn expelled_and_possibly_running(view: &View) -> Option<String> {
    view.awaited().find(|absent| !refuses_connections(&absent.address)).map(|absent| absent.name.clone())
}

/// Returns whether the machine at `address` answers that no node listens there. Every fabric accepts its
/// connections over TCP.
fn refuses_connections(address: &str) -> bool {
    let Ok(mut addresses) = address.to_socket_addrs() else { return false };
    addresses.all(|address| {
        let connection = TcpStream::connect_timeout(&address, PROBE_TIMEOUT);
        connection.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    })
}
