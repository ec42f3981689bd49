//! Stops the other threads of a process, on all ranks.

use crate::peers::Peers;
use crate::runners;
use crate::space::Space;
use crate::wire::Order;

/// Keeps the other threads out of the program for as long as it exists.
#[must_use]
pub(super) struct Pause {
    /// The other ranks, while they are paused.
    peers: Option<&'static Peers>,
}

impl Pause {
    /// The space must stay locked, so that no thread leaves rank 0 or begins a second pause.
    pub(super) fn begin(peers: Option<&'static Peers>, _locked: &Space) -> Self {
        let peers = peers.filter(|peers| peers.has_threads());
        runners::pause();
        if let Some(peers) = peers {
            peers.ask_all(&Order::Pause);
        }
        Self { peers }
    }

    pub(super) fn resume_other_ranks(&mut self) {
        for peer in self.peers.take().iter().flat_map(|peers| peers.iter()) {
            peer.tell(Order::Resume);
        }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.resume_other_ranks();
        runners::resume();
    }
}
