//! The attributes on which the kernel acts, and what is certain about them.

use super::request::Request;
use crate::namespace::{Attr, Kind, Permissions};

/// The attributes that the kernel takes from its own inode even right after a reply that it has ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Values {
    /// Zero unless the inode is a regular file.
    pub size: u64,
    pub permissions: Permissions,
    pub links: u32,
}

impl Values {
    pub fn of(attr: &Attr) -> Self {
        let size = if attr.kind == Kind::File { attr.size } else { 0 };
        Self { size, permissions: attr.permissions(), links: attr.links }
    }

    /// Returns `attr` with these values.
    pub fn within(self, attr: Attr) -> Attr {
        let Permissions { mode, uid, gid } = self.permissions;
        let size = if attr.kind == Kind::File { self.size } else { attr.size };
        Attr { size, mode, uid, gid, links: self.links, ..attr }
    }
}

/// Shows which reply the kernel's inode has its attributes from. It takes the place of the nanoseconds of
/// `atime`, in replies that stat(2) does not report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark(pub u32);

impl Mark {
    pub fn of(request: Request) -> Self {
        Self((request.id % 999_999_999) as u32)
    }
}

/// Holds for the kernel's inode whichever of the replies and notifications under way it has applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) size_min: u64,
    pub(super) size_max: u64,
    /// `None` if there is more than one possibility.
    pub(super) permissions: Option<Permissions>,
    pub(super) links_min: u32,
}

impl Bounds {
    pub(super) fn exactly(values: Values) -> Self {
        let Values { size, permissions, links } = values;
        Self { size_min: size, size_max: size, permissions: Some(permissions), links_min: links }
    }

    pub(super) fn exact_size(&self) -> Option<u64> {
        (self.size_min == self.size_max).then_some(self.size_min)
    }

    /// Includes the possibilities of `other`.
    pub(super) fn widen(&mut self, other: Self) {
        self.size_min = self.size_min.min(other.size_min);
        self.size_max = self.size_max.max(other.size_max);
        self.links_min = self.links_min.min(other.links_min);
        if self.permissions != other.permissions {
            self.permissions = None;
        }
    }
}
