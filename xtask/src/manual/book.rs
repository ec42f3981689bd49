//! Runs mdBook on a temporary tree that has the repository's layout, so that links may leave `docs`.
//!
//! Every Markdown file of the repository becomes a chapter. A linked source file or directory becomes a simple
//! HTML page, because a browser would download the file instead of showing it.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::SUMMARY;
use super::page::{Page, extension, files_below, read_text};
use crate::error::{Context, Error, output_of};
use crate::install::{read, write_atomically};
use crate::paths;
use crate::tools::{MDBOOK, MERMAID};

const HEAD: &str = r#"<!DOCTYPE html><meta charset="utf-8"><meta name="color-scheme" content="light dark">"#;
const REDIRECT: &str = r#"<meta http-equiv="refresh" content="0; url=docs/README.html">"#;

pub(super) fn build(pages: &[Page], html: &Path) -> Result<(), Error> {
    let dir = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let stage = Stage(dir.path());
    for page in pages {
        stage.add_page(page)?;
    }
    stage.write("SUMMARY.md", summary(pages)?)?;
    for name in ["book.toml", "book.css"] {
        stage.write(name, read(&paths::workspace().join("docs").join(name))?)?;
    }
    // This adds the scripts that draw diagrams to the tree, and the preprocessor to its `book.toml`.
    let mermaid = MERMAID.ensure()?;
    output_of(Command::new(&mermaid).arg("install").arg(dir.path()))?;
    let mut mdbook = Command::new(MDBOOK.ensure()?);
    mdbook.arg("build").arg(dir.path()).arg("--dest-dir").arg(html);
    let output = output_of(mdbook.env("PATH", mermaid.with_file_name("")).env("MDBOOK_LOG", "warn"))?;
    for warning in String::from_utf8_lossy(&output.stderr).lines() {
        // The preprocessor complains about any other patch release of mdBook than its own.
        if !warning.contains("was built against version") {
            eprintln!("{warning}");
        }
    }
    // mdBook puts a copy of the first chapter here, whose relative links would start in the wrong directory.
    write_atomically(&html.join("index.html"), format!("{HEAD}{REDIRECT}").as_bytes(), 0o644)
}

/// Returns the table of contents, with the pages outside `docs` appended to its last part.
fn summary(pages: &[Page]) -> Result<String, Error> {
    let mut designs = String::new();
    let mut formats = String::new();
    let mut project = String::new();
    for page in pages.iter().filter(|page| !page.is_in_docs() && page.path != Path::new("ARCHITECTURE.md")) {
        let path = page.path.display().to_string();
        let entry = format!("- [{}]({path})\n", page.headings.first().unwrap_or(&path));
        if !path.contains('/') || page.path.ends_with("README.md") {
            project.push_str(&entry);
        } else if page.path.ends_with("WIRE.md") {
            formats.extend(["  ", &entry]);
        } else {
            designs.extend(["  ", &entry]);
        }
    }
    let docs = read_text(&paths::workspace().join(SUMMARY))?.replace("](", "](docs/");
    let internals = format!("- [Architecture](ARCHITECTURE.md)\n{designs}- [Wire formats]()\n{formats}");
    Ok(format!("{docs}{internals}\n# The project\n\n{project}- [Contents]({SUMMARY})\n"))
}

/// The tree that mdBook reads. All paths are relative to it and to the repository alike.
struct Stage<'a>(&'a Path);

impl Stage<'_> {
    fn write(&self, path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> Result<(), Error> {
        write_atomically(&self.0.join(path), content.as_ref(), 0o644)
    }

    fn add_page(&self, page: &Page) -> Result<(), Error> {
        let mut text = page.text.clone();
        for link in page.links.iter().filter(|link| extension(&link.target) != "md") {
            let url = relative_url(&page.path, &self.add_target(&link.target)?);
            text = text.replace(&format!("]({})", link.url), &format!("]({url})"));
        }
        self.write(&page.path, text)
    }

    /// Adds a linked file or directory, and returns the path at which the book shows it.
    fn add_target(&self, path: &Path) -> Result<PathBuf, Error> {
        let source = paths::workspace().join(path);
        let body = match extension(path) {
            "md" => return Ok(path.with_extension("html")),
            "gif" | "jpg" | "png" | "svg" => {
                self.write(path, read(&source)?)?;
                return Ok(path.into());
            }
            _ if source.is_dir() => self.add_directory(path)?,
            _ => String::from_utf8_lossy(&read(&source)?).replace('&', "&amp;").replace('<', "&lt;"),
        };
        let title = path.display();
        let view = PathBuf::from(format!("{title}.html"));
        self.write(&view, format!("{HEAD}<title>{title}</title><h3>{title}</h3><pre>{body}</pre>"))?;
        Ok(view)
    }

    /// Adds the files below a directory, and returns links to them in HTML.
    fn add_directory(&self, dir: &Path) -> Result<String, Error> {
        let mut listing = String::new();
        for file in files_below(&paths::workspace().join(dir))? {
            let url = relative_url(dir, &self.add_target(&dir.join(&file))?);
            listing.push_str(&format!("<a href=\"{url}\">{}</a>\n", file.display()));
        }
        Ok(listing)
    }
}

fn relative_url(origin: &Path, target: &Path) -> String {
    format!("{}{}", "../".repeat(origin.components().skip(1).count()), target.display())
}
