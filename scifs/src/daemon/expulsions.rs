//! Remembers expelled members, so that a leaving node does not mistake itself for the last one.

use std::sync::Arc;
use std::time::Instant;

use scios::cluster::View;
use scios::limits::MEMBERS_MAX;

#[derive(Debug, Default)]
pub(super) struct Expulsions {
    view: Option<Arc<View>>,
    /// The members that have not rejoined, newest first.
    absent: Vec<(String, Instant)>,
}

impl Expulsions {
    pub(super) fn on_view(&mut self, view: &Arc<View>) {
        let Some(previous) = self.view.replace(Arc::clone(view)) else { return };
        for member in previous.members().filter(|member| !view.contains(member.id)) {
            if !member.leaving {
                self.absent.insert(0, (member.name.clone(), Instant::now()));
            } else if member.handed_over_at.is_none() {
                // The operator is ending the cluster without the absent members.
                self.absent.clear();
            }
        }
        self.absent.retain(|(name, _)| view.member_by_name(name).is_none());
        self.absent.truncate(MEMBERS_MAX);
    }

    pub(super) fn since(&self, start: Instant) -> Vec<String> {
        self.absent.iter().filter(|(_, at)| *at >= start).map(|(name, _)| name.clone()).collect()
    }
}
