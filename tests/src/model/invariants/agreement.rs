//! In a quiescent cluster, the directory matches the actual holders, all nodes agree on each page's home, and
//! exactly the holders have a frame.

use scifs::coherence::{CopySet, Holders, PageId, PageState};

use super::ClusterState;
use crate::model::violation::Violation;

pub(super) fn check(cluster: &ClusterState<'_>) -> Result<(), Violation> {
    for page in cluster.pages() {
        let held = holders(cluster, page);
        let mut homes =
            cluster.hosts().filter_map(|(no, s)| Some((no, s.engine.homes().find(|h| h.page == page)?)));
        let disagree =
            |home: String| Violation::DirectoryMismatch { page, home, holders: format!("{held:?}") };
        let entry = homes.next();
        if homes.next().is_some() {
            return Err(disagree("entries on two nodes".into()));
        }
        match entry {
            Some((_, home)) if *home.holders == held => {}
            Some((_, home)) if *home.holders == Holders::Lost && held == Holders::Untouched => {}
            None if held == Holders::Untouched => {}
            other => return Err(disagree(format!("{other:?}"))),
        }
        for (_, host) in cluster.hosts() {
            let state = host.engine.page(page).map_or(PageState::Invalid, |p| p.state);
            let home = host.engine.home(page);
            let is_retained = host.engine.page(page).is_some_and(|p| p.is_retained);
            if (state.has_frame() || is_retained) != host.has_frame(page) {
                return Err(disagree(format!("a frame inconsistent with state {state:?}")));
            }
            if home.is_some() && entry.is_some_and(|(no, _)| home != Some(no)) {
                return Err(disagree(format!("a node that expects the home at {home:?}")));
            }
        }
    }
    Ok(())
}

fn holders(cluster: &ClusterState<'_>, page: PageId) -> Holders {
    let with = |wanted: PageState| -> CopySet {
        let all = cluster.hosts();
        all.filter(|(_, s)| s.engine.page(page).is_some_and(|p| p.state == wanted))
            .map(|(no, _)| no)
            .collect()
    };
    let shared = with(PageState::Shared);
    let exclusive = with(PageState::Exclusive);
    match (exclusive.first(), shared.is_empty()) {
        (None, true) => Holders::Untouched,
        (Some(owner), true) if exclusive.len() == 1 => Holders::Exclusive(owner),
        (None, false) => Holders::Shared(shared),
        // An owner alongside other holders, which no directory entry should match.
        _ => Holders::Shared(exclusive.iter().chain(shared.iter()).collect()),
    }
}
