//! Membership changes: this node's lifecycle, admission of other nodes, voter selection and connections.

mod census;
mod dialer;
mod join;
mod lifecycle;
mod reconcile;
mod recovery;

pub(super) use self::dialer::Dialer;
pub(super) use self::join::{Transition, has_missed_end, member_affiliation, on_join_request};
pub(super) use self::lifecycle::Lifecycle;
pub(super) use self::reconcile::{ReconcileHandler, ReconcileSchedule, voter_count};
pub(super) use self::recovery::Recovery;
