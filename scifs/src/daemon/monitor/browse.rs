//! Lists one directory and maps the pages of one file, for `scifs dashboard`.

use std::collections::BTreeSet;

use scifs_control::reports::browse::{Files, ListedEntry, Listing, PageMap, Selection};

use super::limits::{LISTING_ENTRIES_MAX, MAP_BUCKETS_MAX};
use super::member::MapQuery;
use super::paths::{Paths, Viewer, is_child};
use super::{Monitor, name_order, query_all};
use crate::namespace::{Inode, Kind, Query, QueryResult, ROOT, pages};
use crate::services::Services;

pub(super) fn collect(
    monitor: &Monitor,
    services: &Services,
    viewer: &Viewer<'_>,
    paths: &mut Paths,
    at: Selection,
) -> Files {
    let listing = list(viewer, paths, at.directory.unwrap_or(ROOT), at.after);
    let first = || Some(listing.as_ref()?.entries.iter().find(|entry| entry.size.is_some())?.inode);
    let map = at.file.or_else(first).and_then(|inode| map(monitor, services, viewer, paths, inode));
    Files { listing, map }
}

fn list(viewer: &Viewer<'_>, paths: &mut Paths, directory: Inode, after: u64) -> Option<Listing> {
    let path = paths.find(viewer, BTreeSet::from([directory])).remove(&directory)?;
    let parent = viewer.entries(directory, 0, 2).get(1)?.inode;
    let all = viewer.entries(directory, after, LISTING_ENTRIES_MAX);
    let next = all.get(LISTING_ENTRIES_MAX as usize - 1).map(|entry| entry.cookie);
    let entries = all.into_iter().filter(is_child).filter_map(|entry| {
        let attr =
            viewer.readable(entry.inode).filter(|attr| matches!(attr.kind, Kind::File | Kind::Directory))?;
        paths.insert(directory, &entry);
        let name = String::from_utf8_lossy(&entry.name).into();
        let size = attr.size;
        Some(ListedEntry { inode: entry.inode, name, size: (attr.kind == Kind::File).then_some(size) })
    });
    Some(Listing { path, parent: (directory != ROOT).then_some(parent), entries: entries.collect(), next })
}

fn map(
    monitor: &Monitor,
    services: &Services,
    viewer: &Viewer<'_>,
    paths: &mut Paths,
    inode: Inode,
) -> Option<PageMap> {
    let Ok(QueryResult::File(info)) = services.namespace.query_local(&Query::File { inode }) else {
        return None;
    };
    let path = paths.find(viewer, BTreeSet::from([inode])).remove(&inode);
    if path.is_none() && viewer.user.is_some() {
        return None;
    }
    let size = info.attr.size;
    let bucket_pages = u32::try_from(pages(size).div_ceil(MAP_BUCKETS_MAX as u64).max(1)).ok()?;
    let buckets = pages(size).div_ceil(bucket_pages.into()) as u16;
    let query = MapQuery { inode, bucket_pages: bucket_pages.try_into().ok()?, buckets };
    let members = query_all(monitor, services, &query).into_iter();
    let mut members: Vec<_> = members.map(|(member, map)| (member.name, map.map(|map| map.0))).collect();
    members.sort_by_cached_key(|(name, _)| name_order(name));
    let consistency = info.consistency;
    let replicas = info.replicas;
    Some(PageMap { inode, path, size, consistency, replicas, bucket_pages, members })
}
