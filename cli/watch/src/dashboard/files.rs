//! The part of the page that lists a directory and maps the pages of one file.

use maud::{Markup, html};
use scios::limits::PAGE_BYTES;

use super::page::card;
use scifs_command::text;
use scifs_command::text::{count, file_name, printable};
use scifs_control::files::{Inode, ROOT, pages};
use scifs_control::reports::browse::{Bucket, Files, ListedEntry, Listing, PageMap};

/// Keeps a single page in a large bucket visible.
const OPACITY_MIN: f64 = 0.25;

pub(super) fn render(Files { listing, map }: &Files) -> Markup {
    let path = listing.as_ref().map(|listing| printable(&format!("/{}", listing.path)));
    let entries = html! {
        @if let Some(listing) = listing {
            (entries(listing, map.as_ref().map(|map| map.inode)))
        } @else {
            p { "This directory is gone or not readable." }
            a href=(directory_link(ROOT)) { "Go to the root" }
        }
    };
    html! {
        (card("listing", "Files", &path.unwrap_or_default(), entries))
        @if let Some(map) = map {
            (card("map", "Page map", &describe(map), page_map(map)))
        } @else {
            (card("map", "Page map", "select a file", html! {}))
        }
    }
}

fn directory_link(inode: Inode) -> String {
    format!("?directory={inode}&after=0")
}

fn entries(listing: &Listing, selected: Option<Inode>) -> Markup {
    html! {
        table {
            @if let Some(parent) = listing.parent {
                tr { td { a href=(directory_link(parent)) { "../" } } td {} }
            }
            @for ListedEntry { inode, name, size } in &listing.entries {
                tr .selected[selected == Some(*inode)] {
                    @if let Some(size) = size {
                        td { a href={ "?file=" (inode) } { (printable(name)) } }
                        td .number { (text::bytes(*size)) }
                    } @else {
                        td { a href=(directory_link(*inode)) { (printable(name)) "/" } }
                        td {}
                    }
                }
            }
            @if let Some(next) = listing.next {
                tr { td { a href={ "?after=" (next) } { "more…" } } td {} }
            }
        }
    }
}

fn describe(map: &PageMap) -> String {
    let name = file_name(map.path.as_deref(), map.inode);
    let size = text::bytes(map.size);
    let replicas = if map.replicas > 1 { format!(", {} replicas", map.replicas) } else { String::new() };
    let cell = text::bytes(u64::from(map.bucket_pages) * PAGE_BYTES as u64);
    format!("{name} ({size}, {}{replicas}), {cell} per cell", map.consistency.name())
}

fn page_map(map: &PageMap) -> Markup {
    let width = u64::from(map.bucket_pages);
    let mut moves = vec![0; pages(map.size).div_ceil(width) as usize];
    for buckets in map.members.iter().filter_map(|(_, buckets)| buckets.as_ref()) {
        for (moves, bucket) in moves.iter_mut().zip(buckets) {
            *moves += bucket.moves;
        }
    }
    let resident = |buckets: &[Bucket]| buckets.iter().map(|bucket| bucket.pages).collect::<Vec<_>>();
    html! {
        table data-file=(map.inode) {
            @for (name, buckets) in &map.members {
                tr .resident {
                    th { (printable(name)) }
                    @if let Some(counts) = buckets.as_deref().map(resident) {
                        td { (strip(&counts, width, width, "page")) }
                        td .number { (text::bytes(counts.iter().sum::<u64>() * PAGE_BYTES as u64)) }
                    } @else {
                        td colspan="2" { "no answer" }
                    }
                }
            }
            tr .contended {
                th { "contended" }
                td { (strip(&moves, moves.iter().copied().max().unwrap_or(0), width, "move")) }
                td .number { (count(moves.iter().sum(), "move")) }
            }
            tr .axis { th {} td { span { "0" } span { (text::bytes(map.size)) } } td {} }
        }
    }
}

/// Draws one cell for each bucket, which is opaque if its count reaches `full`.
fn strip(counts: &[u64], full: u64, bucket_pages: u64, noun: &str) -> Markup {
    let opacity = |count: u64| OPACITY_MIN + (1.0 - OPACITY_MIN) * (count as f64 / full as f64).min(1.0);
    html! {
        svg viewBox={ "0 0 " (counts.len().max(1)) " 1" } preserveAspectRatio="none" {
            @for (at, number) in (0u64..).zip(counts).filter(|(_, number)| **number > 0) {
                rect x=(at) width="0.88" height="1" fill-opacity=(format!("{:.2}", opacity(*number))) {
                    title { (count(*number, noun)) " from byte " (at * bucket_pages * PAGE_BYTES as u64) }
                }
            }
        }
    }
}
