//! Keeps a leaving node from mistaking itself for the last one while members are expelled.

use std::collections::BTreeMap;

use scifs_control::reports::departure::Blocker;
use scios::cluster::View;
use scios::{Nanos, NodeId};

use super::host::{Host, MemberServices};
use crate::procedure::mutant;

/// When this node learned of each expulsion. The view has no times.
#[derive(Debug, Default)]
pub struct Expulsions {
    noticed: BTreeMap<NodeId, Nanos>,
}

impl Expulsions {
    pub fn on_view(&mut self, now: Nanos, view: &View) {
        let earlier = std::mem::take(&mut self.noticed);
        for absent in view.awaited() {
            self.noticed.insert(absent.id, earlier.get(&absent.id).copied().unwrap_or(now));
        }
    }

    /// Returns the names of the members that were expelled since `start` and have not returned.
    pub fn since(&self, start: Nanos, view: &View) -> Vec<String> {
        // The view can be ahead of the hook that reports it.
        let is_recent = |id| self.noticed.get(&id).is_none_or(|noticed| *noticed >= start);
        view.awaited().filter(|absent| is_recent(absent.id)).map(|absent| absent.name.clone()).collect()
    }
}

/// Fails if a cluster in which no member has `state=` once had one, which was expected to save the files.
pub(super) fn check_no_state_is_missing<H: Host>(
    host: &H,
    services: &H::Services,
    view: &View,
) -> Result<(), Blocker> {
    if let Some(expelled) = view.awaited().find(|absent| absent.is_persistent) {
        return Err(Blocker::Unsaved { member: expelled.name.clone() });
    }
    if services.are_checkpoints_expected() && !mutant!(host, EndAfterStateLeft) {
        return Err(Blocker::StateLeft);
    }
    Ok(())
}

/// Returns the name of an expelled member that may only be paused or cut off.
pub(super) async fn expelled_and_possibly_running(host: &impl Host, view: &View) -> Option<String> {
    for absent in view.awaited() {
        if !host.refuses_connections(&absent.address).await {
            return Some(absent.name.clone());
        }
    }
    None
}
