//! Remembers expelled members, so that a leaving node does not mistake itself for the last one.

use std::sync::Arc;
use std::time::Instant;

use scios::cluster::{Member, View};
use scios::limits::MEMBERS_MAX;

#[derive(Debug, Default)]
pub(super) struct Expulsions {
    view: Option<Arc<View>>,
    /// The members that have not rejoined, newest first.
    absent: Vec<(Member, Instant)>,
}

impl Expulsions {
    pub(super) fn on_view(&mut self, view: &Arc<View>) {
        let Some(previous) = self.view.replace(Arc::clone(view)) else { return };
        for member in previous.members().filter(|member| !view.contains(member.id)) {
            if !member.leaving {
                self.absent.insert(0, (member.clone(), Instant::now()));
            } else if member.handed_over_at.is_none() {
                // The operator is ending the cluster without the absent members.
                self.absent.clear();
            }
        }
        self.absent.retain(|(member, _)| view.member_by_name(&member.name).is_none());
        self.absent.truncate(MEMBERS_MAX);
    }

    pub(super) fn since(&self, start: Instant) -> Vec<String> {
        self.absent.iter().filter(|(_, at)| *at >= start).map(|(member, _)| member.name.clone()).collect()
    }

    /// Returns the name of an expelled member that had `state=`.
    pub(super) fn persistent(&self) -> Option<String> {
        self.absent.iter().find(|(member, _)| member.is_persistent).map(|(member, _)| member.name.clone())
    }
}
