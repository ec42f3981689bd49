//! `cargo xtask manual`: regenerates the reference pages, builds the manual as HTML and checks its links.

mod book;
mod links;
pub(crate) mod page;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, output_of};
use crate::install::write_atomically;
use crate::{cargo, paths};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Open the manual in a browser
    #[arg(long)]
    open: bool,
    /// Generate the reference pages with this scifs command, instead of compiling it
    #[arg(long, value_name = "PATH")]
    scifs: Option<PathBuf>,
}

const SUMMARY: &str = "docs/SUMMARY.md";

/// A page in `docs/reference` that `scifs manual --markdown` prints.
pub(crate) struct Reference(&'static str);

pub(crate) const REFERENCES: [Reference; 2] = [Reference("commands"), Reference("options")];

impl Reference {
    pub(crate) fn path(&self) -> PathBuf {
        paths::workspace().join(format!("docs/reference/{}.md", self.0))
    }

    pub(crate) fn generate(&self, scifs: &Path) -> Result<Vec<u8>, Error> {
        Ok(output_of(Command::new(scifs).args(["manual", "--markdown", self.0]))?.stdout)
    }
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let scifs = match &options.scifs {
        Some(path) => path.clone(),
        None => {
            // This profile compiles fastest, and whoever has run the demo has built it already.
            cargo::build_products(&["--profile=demo"])?;
            paths::demo().join("scifs")
        }
    };
    for reference in REFERENCES {
        write_atomically(&reference.path(), &reference.generate(&scifs)?, 0o644)?;
    }
    let index = build()?;
    println!("The manual is at file://{}", index.display());
    if options.open {
        let opened = Command::new("xdg-open").arg(index).status();
        if !opened.is_ok_and(|status| status.success()) {
            return Err(Error::Usage("xdg-open is missing or failed; open that address in a browser".into()));
        }
    }
    Ok(0)
}

/// Builds the book, and returns the path of its first page. Fails if a link is broken.
pub(crate) fn build() -> Result<PathBuf, Error> {
    let root = paths::workspace();
    let pages = page::read_all(&root)?;
    reject(&links::check_markdown(&root, &pages))?;
    let _lock = paths::lock("manual")?;
    let html = paths::target().join("manual");
    book::build(&pages, &html)?;
    reject(&links::check_html(&html)?)?;
    Ok(html.join("index.html"))
}

fn reject(problems: &[String]) -> Result<(), Error> {
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error::Usage(format!("correct these links:\n  {}", problems.join("\n  "))))
}
