//! This node's progress through one membership. Phases only move forward:
//!
//! ```text
//! Joining ──admitted──▶ Member ──leave──▶ Leaving ──removed, timeout──▶ Ended
//!    │                    └──expelled, abandoned──────────────────────────▲
//!    └──rejected, timeout─────────────────────────────────────────────────┘
//! ```

use super::join::{self, Joiner, Transition};
use crate::Nanos;
use crate::cluster::api::{Config, Effect, Standing, Termination};
use crate::cluster::context::Context;
use crate::cluster::lease::MemberLease;
use crate::cluster::replication::{Origin, Proposals};
use crate::cluster::state::{Command, View};

#[derive(Debug)]
enum Phase {
    Joining(Box<Joiner>),
    Member,
    /// `may_exit` is false while the cluster has not recorded a valid handover that this node needs.
    Leaving {
        deadline: Nanos,
        may_exit: bool,
    },
    Ended(Standing),
}

#[derive(Debug)]
pub(crate) struct Lifecycle {
    phase: Phase,
    /// Joining fails unless the node has been admitted and granted a lease by this time.
    join_deadline: Nanos,
    /// When the lease that was released for leaving would have expired. No expulsion can happen earlier.
    released_lease_end: Nanos,
    reported: Option<Standing>,
}

impl Lifecycle {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            phase: Phase::Joining(Box::new(Joiner::new(config))),
            join_deadline: Nanos::MAX,
            released_lease_end: Nanos::ZERO,
            reported: None,
        }
    }

    /// Returns the join protocol's state if the node has not been admitted yet.
    pub(crate) fn joiner(&mut self) -> Option<&mut Joiner> {
        if let Phase::Joining(joiner) = &mut self.phase { Some(joiner) } else { None }
    }

    /// Says what the node is waiting for, if it has not been admitted yet.
    pub(crate) fn waiting_for(&self, cx: &Context) -> Option<String> {
        if let Phase::Joining(joiner) = &self.phase { joiner.waiting_for(cx) } else { None }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended(_))
    }

    pub(crate) fn standing(&self, now: Nanos, lease: &MemberLease) -> Standing {
        match self.phase {
            Phase::Member if lease.is_valid(now) => Standing::Serving,
            Phase::Member if lease.was_granted() => Standing::Isolated,
            Phase::Member | Phase::Joining(_) => Standing::Joining,
            Phase::Leaving { .. } => Standing::Leaving,
            Phase::Ended(standing) => standing,
        }
    }

    /// Emits the node's standing if it has changed.
    pub(crate) fn report_standing(&mut self, cx: &mut Context, lease: &MemberLease) {
        let standing = self.standing(cx.now(), lease);
        if self.reported.replace(standing) != Some(standing) {
            cx.emit(Effect::Standing(standing));
        }
    }

    /// Starts the join timers. The node may already be admitted, because the endpoint delivers messages
    /// before `Input::Start`.
    pub(crate) fn start_joining(&mut self, cx: &Context, new_cluster: u64) -> Option<Transition> {
        self.join_deadline = cx.now() + cx.config().join_timeout;
        self.joiner()?.start(cx, new_cluster)
    }

    /// Restarts the join timeout, so that a slow snapshot transfer can take as long as it makes progress.
    pub(crate) fn on_snapshot_progress(&mut self, cx: &Context) {
        self.join_deadline = self.join_deadline.max(cx.now() + cx.config().join_timeout);
    }

    pub(crate) fn on_admitted(&mut self) {
        self.phase = Phase::Member;
    }

    pub(crate) fn tick(&mut self, cx: &mut Context, lease: &MemberLease) -> Option<Transition> {
        match &mut self.phase {
            Phase::Joining(joiner) => joiner.tick(cx, &mut self.join_deadline),
            Phase::Member if !lease.was_granted() && cx.now() >= self.join_deadline => Some(join::timed_out(
                cx.config().join_timeout,
                "this node was admitted, but the leader stopped responding".into(),
            )),
            Phase::Leaving { deadline, may_exit: true } if cx.now() >= *deadline => {
                Some(Transition::End(Termination::Left { orderly: false }))
            }
            _ => None,
        }
    }

    pub(crate) fn on_view(&mut self, cx: &Context, view: &View) {
        if let Phase::Leaving { may_exit, .. } = &mut self.phase
            && view.member(cx.id()).is_some_and(|member| member.leaving)
        {
            *may_exit = view.may_leave(cx.id());
        }
    }

    /// Starts or repeats a graceful leave. It completes immediately if there is no other member to notify.
    pub(crate) fn leave(
        &mut self,
        cx: &mut Context,
        view: &View,
        lease: &mut MemberLease,
        proposals: &mut Proposals,
        handed_over_at: Option<u64>,
    ) -> Option<Transition> {
        match self.phase {
            Phase::Member | Phase::Leaving { .. } if view.len() > 1 => {
                let timeout = cx.config().leave_timeout;
                self.released_lease_end = self.released_lease_end.max(lease.until());
                lease.release(cx);
                proposals.submit(cx, Origin::Leave, Command::Leave { handed_over_at }, timeout);
                let may_exit = handed_over_at.is_none() || view.may_leave(cx.id());
                self.phase = Phase::Leaving { deadline: cx.now() + timeout, may_exit };
                None
            }
            Phase::Ended(_) => None,
            _ => Some(Transition::End(Termination::Left { orderly: true })),
        }
    }

    /// Ends the membership without notifying peers, which see a crash. A node that may exit just leaves.
    pub(crate) fn abandon(&self, reason: &str) -> Option<Transition> {
        let why = format!("this node abandoned its membership: {reason}");
        matches!(self.phase, Phase::Member | Phase::Joining(_) | Phase::Leaving { may_exit: false, .. })
            .then_some(Transition::End(Termination::Expelled { why }))
    }

    /// Returns how the membership ends, given that the cluster has removed this node.
    pub(crate) fn removal_outcome(&self, now: Nanos) -> Termination {
        match self.phase {
            Phase::Leaving { may_exit: true, .. } => Termination::Left { orderly: true },
            // The notice of the removal can overtake the log entry that recorded the handover.
            Phase::Leaving { .. } if now < self.released_lease_end => Termination::Left { orderly: true },
            _ => Self::expulsion("it did not respond within the failure timeout"),
        }
    }

    pub(crate) fn expulsion(reason: &str) -> Termination {
        let why = format!("this node was removed from the cluster: {reason}");
        Termination::Expelled { why }
    }

    pub(crate) fn end(&mut self, cx: &mut Context, end: Termination) {
        let left = matches!(end, Termination::Left { .. });
        self.phase = Phase::Ended(if left { Standing::Left } else { Standing::Expelled });
        cx.emit(Effect::Ended(end));
    }
}
