//! Read-only queries that combine the state of all members.

mod capacity;
mod damage;
mod directory;
mod hot;
mod residency;
mod seek;

pub use capacity::{Capacity, Usage};
pub(super) use capacity::{CapacityQuery, CapacityReporter, PageScan, usage};
pub use damage::Damage;
pub(super) use damage::damage;
pub(super) use directory::{DirectoryQuery, DirectoryScan};
pub use hot::{HotPage, HotPages};
pub(super) use hot::{HotQuery, hot_pages, local_hot_pages};
pub use residency::FileStat;
pub(super) use residency::{ResidencyQuery, page_map, residency};
pub(super) use seek::Seeker;
