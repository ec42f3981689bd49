//! Translates between the user and group IDs of this machine and those in the namespace, for `map_user=`.
//!
//! The IDs of the daemon's own user trade places with those that this user has in the cluster, so the same
//! function translates in both directions. Like the user, the setting belongs to the whole process.

use std::sync::OnceLock;

use scifs_control::options::UserIds;

struct UserMap {
    local: UserIds,
    in_cluster: UserIds,
}

static MAP: OnceLock<UserMap> = OnceLock::new();

/// Sets the IDs that this process's user has in the cluster. Call it before the node starts.
pub fn install(in_cluster: UserIds) {
    let map = MAP.get_or_init(|| UserMap { local: UserIds::of_this_process(), in_cluster });
    debug_assert_eq!(map.in_cluster, in_cluster);
}

pub(crate) fn uid(id: u32) -> u32 {
    MAP.get().map_or(id, |map| swap(id, map.local.uid, map.in_cluster.uid))
}

pub(crate) fn gid(id: u32) -> u32 {
    MAP.get().map_or(id, |map| swap(id, map.local.gid, map.in_cluster.gid))
}

fn swap(id: u32, local: u32, in_cluster: u32) -> u32 {
    if id == local {
        in_cluster
    } else if id == in_cluster {
        local
    } else {
        id
    }
}
