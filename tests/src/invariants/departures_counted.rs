//! `View::departures` counts exactly the removals and reported message losses, and `Member::joined` is its
//! value at admission. The upper layers rely on this counter to fence stale messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use scios::Epoch;
use scios::cluster::View;

use super::{Event, Invariant};
use crate::cluster::World;

#[derive(Debug, Default)]
pub(super) struct DeparturesCounted {
    /// By cluster ID and epoch: a forced recovery discards views that no survivor has seen.
    views: BTreeMap<(u64, Epoch), Arc<View>>,
}

impl Invariant for DeparturesCounted {
    fn name(&self) -> &'static str {
        "departures_counted"
    }

    fn check(&mut self, _world: &World, event: &Event<'_>) -> Result<(), String> {
        let Event::View { view, .. } = event else { return Ok(()) };
        if self.views.insert((view.cluster, view.epoch), Arc::clone(view)).is_some() {
            return Ok(());
        }
        let view_at = |epoch: u64| self.views.get(&(view.cluster, Epoch(epoch)));
        let before = view_at(view.epoch.0 - 1).map_or(Ok(()), |before| check_transition(before, view));
        before.and(view_at(view.epoch.0 + 1).map_or(Ok(()), |after| check_transition(view, after)))
    }
}

fn check_transition(before: &View, after: &View) -> Result<(), String> {
    let removed = before.members().filter(|m| !after.contains(m.id)).count() as u64;
    let mut added = after.members().filter(|m| !before.contains(m.id));
    let counted = after.departures - before.departures;
    let message_loss = counted == 1 && before.members().eq(after.members());
    if counted != removed && !message_loss {
        return Err(format!("{removed} removals were counted as {counted} between {before:?} and {after:?}"));
    }
    match added.find(|m| m.joined != before.departures) {
        Some(member) => Err(format!("{member:?} joined after {} departures", before.departures)),
        None => Ok(()),
    }
}
