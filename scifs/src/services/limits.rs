//! Limits of a node's services.

/// The inputs that wait for the event thread. Further events are replaced by one resynchronization, except
/// those for which a request waits.
pub(super) const EVENTS_QUEUED_MAX: usize = 1 << 18;
