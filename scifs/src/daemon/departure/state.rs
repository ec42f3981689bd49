//! The life cycle of a departure, without threads or I/O.

use std::collections::BTreeSet;

use scifs_control::reports::departure::LeaveProgress;
use scifs_control::reports::shutdown::StopRequest;
use scios::{Nanos, NodeId};

/// How far a departure has come. It only moves forward.
#[derive(Debug, Default)]
enum Stage {
    /// The node is an ordinary member, although it may already be unmounting.
    #[default]
    Member,
    /// The node keeps its pages until they are safe elsewhere.
    Leaving(LeaveProgress),
    /// The final checkpoints are complete, and other members may have discarded their pages.
    Ending(LeaveProgress),
}

/// What the operator has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The node was unmounted or signalled. The cluster ends if that happens on every member.
    #[default]
    Leave,
    /// `scifs drain`, which never ends the cluster.
    Drain,
    Shutdown(Shutdown),
}

/// A request of `scifs shutdown`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Shutdown {
    pub(super) request: StopRequest,
    pub(super) began: Nanos,
    /// The members on which the command is running. They outlast the others, to report their end.
    pub(super) coordinators: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    stage: Stage,
    purpose: Purpose,
    /// The operator accepts the loss of the pages that cannot be handed over. Possible in every stage.
    is_forced: bool,
}

impl State {
    /// Returns whether the node has to be stopped for the drain. A node that is already stopping keeps its
    /// purpose.
    pub(super) fn on_drain(&mut self) -> bool {
        if !matches!(self.stage, Stage::Member) || self.purpose != Purpose::Leave {
            return false;
        }
        self.purpose = Purpose::Drain;
        true
    }

    /// Returns whether the node has to be stopped for the shutdown. A shutdown replaces any other purpose.
    pub(super) fn on_shutdown(&mut self, request: StopRequest, coordinator: NodeId, now: Nanos) -> bool {
        let mut coordinators = BTreeSet::from([coordinator]);
        if let Purpose::Shutdown(earlier) = &mut self.purpose {
            coordinators.append(&mut earlier.coordinators);
        }
        self.purpose = Purpose::Shutdown(Shutdown { request, began: now, coordinators });
        let Some(progress) = self.progress_mut() else { return true };
        // The command would otherwise fail at once, with a blocker that the shutdown may remove.
        progress.blocker = None;
        false
    }

    pub(super) fn on_unmounted(&mut self) {
        if let Stage::Member = self.stage {
            self.stage = Stage::Leaving(LeaveProgress::default());
        }
    }

    pub(super) fn on_cluster_ended(&mut self) {
        self.stage = Stage::Ending(self.progress().cloned().unwrap_or_default());
    }

    pub(super) fn on_force(&mut self) {
        self.is_forced = true;
    }

    pub(super) fn purpose(&self) -> &Purpose {
        &self.purpose
    }

    pub(super) fn shutdown(&self) -> Option<&Shutdown> {
        match &self.purpose {
            Purpose::Shutdown(shutdown) => Some(shutdown),
            Purpose::Leave | Purpose::Drain => None,
        }
    }

    pub(super) fn is_forced(&self) -> bool {
        self.is_forced
    }

    pub(super) fn is_ending(&self) -> bool {
        matches!(self.stage, Stage::Ending(_))
    }

    pub(super) fn progress(&self) -> Option<&LeaveProgress> {
        match &self.stage {
            Stage::Member => None,
            Stage::Leaving(progress) | Stage::Ending(progress) => Some(progress),
        }
    }

    pub(super) fn progress_mut(&mut self) -> Option<&mut LeaveProgress> {
        match &mut self.stage {
            Stage::Member => None,
            Stage::Leaving(progress) | Stage::Ending(progress) => Some(progress),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scifs_control::reports::departure::Blocker;

    const STOP: StopRequest = StopRequest { newest: 3, must_save: false };

    fn node() -> NodeId {
        NodeId::random().unwrap()
    }

    #[test]
    fn a_drain_applies_only_to_a_node_that_is_not_yet_stopping() {
        let mut drained = State::default();
        assert!(drained.on_drain());
        assert!(!drained.on_drain());

        let mut unmounted = State::default();
        unmounted.on_unmounted();
        assert!(!unmounted.on_drain());
        assert_eq!(unmounted.purpose(), &Purpose::Leave);

        let mut shutting_down = State::default();
        assert!(shutting_down.on_shutdown(STOP, node(), Nanos::ZERO));
        assert!(!shutting_down.on_drain());
        assert!(shutting_down.shutdown().is_some());
    }

    #[test]
    fn a_shutdown_takes_over_a_blocked_drain_and_keeps_all_coordinators() {
        let mut state = State::default();
        state.on_drain();
        state.on_unmounted();
        state.progress_mut().unwrap().blocker = Some(Blocker::LastNode);
        let coordinators = BTreeSet::from([node(), node()]);
        for &coordinator in &coordinators {
            assert!(!state.on_shutdown(STOP, coordinator, Nanos::ZERO));
        }
        assert_eq!(state.progress().unwrap().blocker, None);
        assert_eq!(state.shutdown().unwrap().coordinators, coordinators);
    }

    #[test]
    fn the_end_of_the_cluster_is_final() {
        let mut state = State::default();
        state.on_cluster_ended();
        state.on_unmounted();
        state.on_shutdown(STOP, node(), Nanos::ZERO);
        assert!(state.is_ending());
    }
}
