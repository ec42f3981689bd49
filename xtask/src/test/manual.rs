//! Tests the README and the manual: their links, generated pages, examples and commands.

use std::path::Path;

use super::mounts::scifs_program;
use super::runner::Runner;
use super::tutorial::Tutorial;
use crate::error::{Context, Error};
use crate::manual::page::{self, Page};
use crate::{install, java, manual, paths};

pub(super) fn links(runner: &Runner) -> Result<(), Error> {
    manual::build()?;
    runner.pass();
    Ok(())
}

pub(super) fn reference(runner: &Runner) -> Result<(), Error> {
    for reference in manual::REFERENCES {
        let path = reference.path();
        if install::read(&path)? == reference.generate(&scifs_program())? {
            runner.pass();
        } else {
            runner.fail(&format!("{} is stale; run `cargo xtask manual` and commit it", path.display()));
        }
    }
    Ok(())
}

pub(super) fn readme(runner: &Runner) -> Result<(), Error> {
    follow(runner, &[Page::read(&paths::workspace(), Path::new("README.md"))?])
}

pub(super) fn tutorials(runner: &Runner) -> Result<(), Error> {
    let mut pages = page::read_all(&paths::workspace())?;
    pages.retain(Page::is_in_docs);
    if let Ok(wanted) = std::env::var("SCIFS_PAGE") {
        pages.retain(|page| page.path.starts_with(&wanted));
    }
    follow(runner, &pages)
}

pub(super) fn demo(runner: &Runner) -> Result<(), Error> {
    runner.check(&crate::command(&["demo"]))
}

/// Compares the examples of the pages with their files, and runs the commands on a temporary installation.
fn follow(runner: &Runner, pages: &[Page]) -> Result<(), Error> {
    for page in pages {
        compare_examples(runner, page)?;
    }
    let tutorials: Vec<_> = pages.iter().filter_map(Tutorial::of).collect();
    if tutorials.is_empty() {
        return Err(Error::Usage("none of the chosen pages has a console block".into()));
    }
    java::build_adapter()?;
    let prefix = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    install::copy_files(&paths::debug(), prefix.path(), prefix.path())?;
    for tutorial in tutorials {
        tutorial.run(runner, prefix.path())?;
    }
    Ok(())
}

fn compare_examples(runner: &Runner, page: &Page) -> Result<(), Error> {
    for block in &page.blocks {
        let Some(example) = &block.introduced_by else { continue };
        let file = paths::workspace().join(example);
        let is_source_code = !matches!(block.language.as_str(), "console" | "sh" | "text");
        if !(is_source_code && example.starts_with("examples") && file.is_file()) {
            continue;
        }
        if block.code.trim_end() == page::read_text(&file)?.trim_end() {
            runner.pass();
        } else {
            let place = format!("{}:{}", page.path.display(), block.line);
            runner.fail(&format!("{place}: the code differs from {}; copy that file", example.display()));
        }
    }
    Ok(())
}
