//! Read-only queries that combine the state of all members.

mod residency;
mod seek;

pub use residency::FileStat;
pub(super) use residency::{ResidencyQuery, residency};
pub(super) use seek::{DataQuery, Seeker};
