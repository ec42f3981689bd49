//! Leases and failure detection. `LEASES.md` states the rules and proves them safe.
//!
//! All times are local: a timestamp from one node is never compared with another node's clock.

mod announcements;
mod failure_detector;
mod grant;
mod leader;
mod member;
mod partitions;
mod read;

pub(super) use self::announcements::Announcements;
pub(super) use self::failure_detector::FailureDetector;
pub(super) use self::grant::GrantHandler;
pub(super) use self::leader::{LeaderLease, VotePromise};
pub(super) use self::member::MemberLease;
pub(super) use self::read::{ReadLease, ReadLeaseTable};
