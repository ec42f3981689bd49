//! Checks that local links lead to existing files and anchors. Links to other sites are not followed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::SUMMARY;
use super::page::{Link, Page, extension, files_below, read_text};
use crate::error::Error;

/// A tree of files, with the anchors of those that are documents.
struct Site<'a> {
    root: &'a Path,
    anchors: BTreeMap<PathBuf, BTreeSet<String>>,
}

impl Site<'_> {
    fn problem(&self, origin: &Path, link: &Link) -> Option<String> {
        let has_anchor = |anchor| self.anchors.get(&link.target).is_some_and(|all| all.contains(anchor));
        let reason = if link.target.is_absolute() || link.target.starts_with("..") {
            "it leaves the repository"
        } else if !self.root.join(&link.target).exists() {
            "no such file"
        } else if !link.anchor.as_ref().is_none_or(has_anchor) {
            "no such heading"
        } else {
            return None;
        };
        Some(format!("{}: {}: {reason}", origin.display(), link.url))
    }
}

/// Describes each broken link, and each page of `docs` that the table of contents omits.
pub(super) fn check_markdown(root: &Path, pages: &[Page]) -> Vec<String> {
    let site = Site { root, anchors: pages.iter().map(|page| (page.path.clone(), anchors(page))).collect() };
    let chapters = pages.iter().filter(|page| page.path == Path::new(SUMMARY)).flat_map(|page| &page.links);
    let chapters: BTreeSet<_> = chapters.map(|link| &link.target).collect();
    let mut problems = Vec::new();
    for page in pages {
        problems.extend(page.links.iter().filter_map(|link| site.problem(&page.path, link)));
        if page.is_in_docs() && page.path != Path::new(SUMMARY) && !chapters.contains(&page.path) {
            problems.push(format!("{SUMMARY}: a link to {} is missing", page.path.display()));
        }
    }
    problems
}

/// Returns the anchors that GitHub and mdBook give to the headings of a page.
fn anchors(page: &Page) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in &page.headings {
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|character| character.is_alphanumeric() || "-_".contains(character));
        let mut anchor = name.clone();
        let mut repetitions = 0;
        while !anchors.insert(anchor) {
            repetitions += 1;
            anchor = format!("{name}-{repetitions}");
        }
    }
    anchors
}

/// Describes each broken link of the built book.
pub(super) fn check_html(root: &Path) -> Result<Vec<String>, Error> {
    let mut site = Site { root, anchors: BTreeMap::new() };
    let mut links = Vec::new();
    for path in files_below(root)?.into_iter().filter(|path| extension(path) == "html") {
        let html = read_text(&root.join(&path))?;
        for url in attributes(&html, "href").chain(attributes(&html, "src")) {
            links.extend(Link::resolve(&path, url).map(|link| (path.clone(), link)));
        }
        site.anchors.insert(path, attributes(&html, "id").map(String::from).collect());
    }
    Ok(links.iter().filter_map(|(origin, link)| site.problem(origin, link)).collect())
}

/// Returns the values of an attribute. It relies on mdBook, which uses double quotes and escapes `<` in text.
fn attributes<'a>(html: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let start = format!(" {name}=\"");
    let tags = html.split('<').filter_map(|rest| rest.split('>').next());
    tags.filter_map(move |tag| tag.split_once(&start)?.1.split('"').next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::write_atomically;
    use crate::manual::page::read_all;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            write_atomically(&root.path().join(path), text.as_bytes(), 0o644).unwrap();
        }
        root
    }

    #[test]
    fn only_broken_links_and_unlisted_pages_are_reported() {
        let root = tree(&[
            (SUMMARY, "[a](a.md)"),
            ("docs/a.md", "# `C++` too\n# C too\n[a](#c-too-1) [b](../docs/) `[c](code)` [d](https://x/y)"),
            ("docs/b.md", "[a](a.md#c-too) [b](a.md#c) ![c](c.png) [d](../..)"),
        ]);
        let expected = [
            "docs/b.md: a.md#c: no such heading",
            "docs/b.md: c.png: no such file",
            "docs/b.md: ../..: it leaves the repository",
            "docs/SUMMARY.md: a link to docs/b.md is missing",
        ];
        assert_eq!(check_markdown(root.path(), &read_all(root.path()).unwrap()), expected);
    }

    #[test]
    fn broken_links_in_html_are_reported() {
        let root = tree(&[("a.html", r##"<a id="x" href="#x"> href="text" <a href="#y"><img src="z">"##)]);
        let expected = ["a.html: #y: no such heading", "a.html: z: no such file"];
        assert_eq!(check_html(root.path()).unwrap(), expected);
    }
}
