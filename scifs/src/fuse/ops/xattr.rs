//! Extended attributes. The `user.scifs.` attributes expose a file's address, consistency, placement and
//! contention.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fuser::{ReplyEmpty, XattrFlags};
use rustix::io::Errno;
use serde_json::{Value, json};

use super::lazy::ModelChange;
use crate::fuse::reply::Reply;
use crate::fuse::state::{MountState, Pool};
use crate::namespace::{
    Command, Consistency, Inode, Query, QueryResult, Time, XATTR_INOTIFY, XATTR_REPLICAS, XATTR_ROLLBACK,
    XATTR_TORN, XattrMode, address_text,
};
use crate::pager::FileStat;
use crate::services::Services;
use crate::services::errno::{namespace_errno, unexpected_response};
use crate::services::hot;

const RESERVED_PREFIX: &[u8] = b"user.scifs.";
const ADDRESS: &[u8] = b"user.scifs.address";
/// The address of a file that has one. Unlike `ADDRESS`, reading it assigns none.
const ASSIGNED_ADDRESS: &[u8] = b"user.scifs.assigned_address";
const CONSISTENCY: &[u8] = b"user.scifs.consistency";
const CONTRIBUTORS: &[u8] = b"user.scifs.contributors";
const HOME: &[u8] = b"user.scifs.home";
const HOT: &[u8] = b"user.scifs.hot";
const NODE: &[u8] = b"user.scifs.node";
const STATS: &[u8] = b"user.scifs.stats";

/// Returns whether `name` has a prefix that SciFS does not store. The kernel asks for such attributes during
/// many operations, so they are rejected without a namespace query.
pub(crate) fn is_unsupported(name: &[u8]) -> bool {
    !(name.starts_with(b"user.") || name.starts_with(b"trusted."))
}

pub(crate) fn get(services: &Services, inode: Inode, name: Vec<u8>) -> Result<Vec<u8>, Errno> {
    match name.as_slice() {
        ADDRESS => Ok(address_text(services.namespace.address(inode).map_err(namespace_errno)?).into_bytes()),
        ASSIGNED_ADDRESS => stored(services, inode, ADDRESS.into()),
        CONTRIBUTORS => Ok(services.cluster.view().contributors().count().to_string().into()),
        HOME | STATS => stats(services, inode, &name),
        HOT => Ok(json!(hot::file_contention(services, inode)).to_string().into()),
        NODE => Ok(json!(services.pager.counts()).to_string().into()),
        reserved
            if reserved.starts_with(RESERVED_PREFIX)
                && !matches!(
                    reserved,
                    CONSISTENCY | XATTR_INOTIFY | XATTR_REPLICAS | XATTR_ROLLBACK | XATTR_TORN
                ) =>
        {
            Err(Errno::INVAL)
        }
        _ => stored(services, inode, name),
    }
}

fn stored(services: &Services, inode: Inode, name: Vec<u8>) -> Result<Vec<u8>, Errno> {
    match services.metadata.query(&Query::GetXattr { inode, name })? {
        QueryResult::Value(value) => Ok(value),
        _ => Err(unexpected_response("getxattr")),
    }
}

/// Limits per-node lists to keep the value well below XATTR_SIZE_MAX. Totals still cover all nodes.
const NODES_SHOWN_MAX: usize = 128;

/// How long to wait for a member's unavailable pages.
const DAMAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects residency statistics from all members.
fn stats(services: &Services, inode: Inode, name: &[u8]) -> Result<Vec<u8>, Errno> {
    // This also checks that the inode is a regular file.
    let (file, info) = services.metadata.refresh(inode)?;
    let view = services.cluster.view();
    let name_of = |node| view.member(node).map_or_else(|| "?".into(), |member| member.name.clone());
    let by_node = services.pager.queries().stat(&file).into_iter().map(|(node, stat)| (name_of(node), stat));
    let mut by_node: BTreeMap<String, Option<FileStat>> = by_node.collect();
    if name == HOME {
        return Ok(homes(&by_node).to_string().into());
    }
    let damage = services.pager.queries().damage(Some(inode), DAMAGE_TIMEOUT, |_| Some(info.clone()));
    by_node.extend(damage.silent.iter().map(|node| (name_of(*node), None)));
    let mut value = pages(&by_node);
    value["unavailable_pages"] = damage.pages().into();
    Ok(value.to_string().into())
}

/// Lists the nodes that are home to some page. Unresponsive members appear only in the stats, as `silent`.
fn homes(by_node: &BTreeMap<String, Option<FileStat>>) -> Value {
    let is_home = |stat: &Option<FileStat>| stat.is_some_and(|stat| stat.pages_home > 0);
    let names = by_node.iter().filter(|(_, stat)| is_home(stat)).map(|(name, _)| name.as_str());
    names.take(NODES_SHOWN_MAX).collect()
}

fn pages(by_node: &BTreeMap<String, Option<FileStat>>) -> Value {
    let responses = || by_node.iter().filter_map(|(name, stat)| Some((name, (*stat)?)));
    let sum = |field: fn(&FileStat) -> u64| responses().map(|(_, stat)| field(&stat)).sum::<u64>();
    let to_json = |stat: FileStat| {
        json!({
            "exclusive": stat.pages_exclusive,
            "shared": stat.pages_shared,
            "moving": stat.pages_moving,
            "home": stat.pages_home,
        })
    };
    let nodes = responses().filter(|(_, stat)| !stat.is_empty()).take(NODES_SHOWN_MAX);
    let silent: Vec<_> = by_node.iter().filter(|(_, stat)| stat.is_none()).map(|(name, _)| name).collect();
    json!({
        "pages_exclusive": sum(|stat| stat.pages_exclusive),
        "pages_shared": sum(|stat| stat.pages_shared),
        "pages_moving": sum(|stat| stat.pages_moving),
        "pages_home": sum(|stat| stat.pages_home),
        "nodes": nodes.map(|(name, stat)| (name.clone(), to_json(stat))).collect::<serde_json::Map<_, _>>(),
        "silent": silent.into_iter().take(NODES_SHOWN_MAX).collect::<Vec<_>>(),
    })
}

pub(crate) fn set(
    state: &Arc<MountState>,
    inode: Inode,
    name: Vec<u8>,
    value: Vec<u8>,
    flags: XattrFlags,
    reply: Reply<ReplyEmpty>,
) {
    let consistency = if name == CONSISTENCY { Consistency::from_name(&value) } else { None };
    if name.starts_with(RESERVED_PREFIX)
        && !matches!(&name[..], ADDRESS | XATTR_INOTIFY | XATTR_REPLICAS | XATTR_ROLLBACK | XATTR_TORN)
        && consistency.is_none()
    {
        return reply.error(Errno::INVAL);
    }
    let mode = match flags {
        _ if flags.is_empty() => XattrMode::Either,
        XattrFlags::XATTR_CREATE => XattrMode::Create,
        XattrFlags::XATTR_REPLACE => XattrMode::Replace,
        _ => return reply.error(Errno::INVAL),
    };
    let affects_replication = matches!(&name[..], XATTR_REPLICAS | XATTR_ROLLBACK);
    let command = Command::SetXattr { inode, name, value, mode, now: Time::now() };
    match consistency {
        Some(consistency) => {
            ModelChange { inode, consistency, command, started: Instant::now() }.submit(state, reply)
        }
        // After the call, a sync on any node must know that the file is replicated.
        None if affects_replication => state.reply_from(Pool::Replicate, reply, move |state, services| {
            let index = services.metadata.commit(&command)?;
            if state.files.get(inode).is_some() {
                services.metadata.refresh_local(inode)?;
            }
            services.namespace.barrier_for_file(index, inode).map_err(namespace_errno)?;
            take_first_cut(services, inode);
            Ok(())
        }),
        None => state.reply_from(Pool::Namespace, reply, move |_, services| {
            services.metadata.commit(&command).map(drop)
        }),
    }
}

/// Gives a file that has begun to roll back consistently a cut to return to.
fn take_first_cut(services: &Services, inode: Inode) {
    let lacks_cut = services
        .namespace
        .read(|namespace| namespace.replicas().cuts(inode).is_some_and(|cuts| cuts.saved.is_none()));
    if !lacks_cut {
        return;
    }
    // The attribute is set in any case. The cut is repeated in the background, and a sync reports its error.
    if let Err(error) = services.replicator.save(inode) {
        tracing::warn!(inode, "failed to take the first cut of a file: {error}");
    }
}

/// Returns the NUL-terminated names. As on other file systems, only root sees `trusted.` attributes.
/// Those of SciFS itself are not listed, so that no program copies them.
pub(crate) fn list(services: &Services, inode: Inode, is_root: bool) -> Result<Vec<u8>, Errno> {
    match services.metadata.query(&Query::ListXattr { inode })? {
        QueryResult::XattrNames(names) => {
            let hidden: &[u8] = if is_root { b"trusted.scifs." } else { b"trusted." };
            let visible = names.iter().filter(|name| !name.starts_with(hidden));
            Ok(visible.flat_map(|name| name.iter().copied().chain([0])).collect())
        }
        _ => Err(unexpected_response("listxattr")),
    }
}

pub(crate) fn remove(services: &Services, inode: Inode, name: Vec<u8>) -> Result<(), Errno> {
    let command = Command::RemoveXattr { inode, name, now: Time::now() };
    services.metadata.commit(&command).map(drop)
}
