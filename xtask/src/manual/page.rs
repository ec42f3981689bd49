//! Finds the repository's Markdown files, and extracts their headings, links and code blocks.

use std::fs;
use std::path::{Component, Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, LinkType, Options, Parser, Tag, TagEnd};

use crate::error::{Context, Error};

#[derive(Default)]
pub(crate) struct Page {
    /// The path from the root of the repository.
    pub(crate) path: PathBuf,
    pub(super) text: String,
    pub(super) headings: Vec<String>,
    /// The links and images that refer to local files.
    pub(super) links: Vec<Link>,
    pub(crate) blocks: Vec<CodeBlock>,
}

pub(crate) struct CodeBlock {
    pub(crate) line: usize,
    pub(crate) language: String,
    pub(crate) code: String,
    /// The target of the last link in the paragraph directly before the block.
    pub(crate) introduced_by: Option<PathBuf>,
}

pub(super) struct Link {
    /// The address as it is written.
    pub(super) url: String,
    /// The path from the root. It starts with `..` or `/` if the link leaves the tree.
    pub(super) target: PathBuf,
    pub(super) anchor: Option<String>,
}

impl Link {
    /// Resolves an address that appears in the file `origin`. Returns `None` if it has a scheme.
    pub(super) fn resolve(origin: &Path, url: &str) -> Option<Self> {
        let mut parts = url.splitn(2, '#');
        let path = parts.next()?;
        if path.contains(':') {
            return None;
        }
        let mut target = if path.is_empty() { origin } else { origin.parent()? }.to_path_buf();
        for component in Path::new(path).components() {
            if component == Component::ParentDir && target.file_name().is_some() {
                target.pop();
            } else if component != Component::CurDir {
                target.push(component);
            }
        }
        Some(Self { url: url.into(), target, anchor: parts.next().map(String::from) })
    }
}

impl Page {
    pub(crate) fn read(root: &Path, path: &Path) -> Result<Self, Error> {
        Ok(Self::parse(path, &read_text(&root.join(path))?))
    }

    pub(crate) fn parse(path: &Path, text: &str) -> Self {
        let mut page = Self { path: path.into(), text: text.into(), ..Self::default() };
        let mut content = String::new();
        let mut last_link = None;
        let options = Options::ENABLE_TABLES | Options::ENABLE_FOOTNOTES;
        for (event, range) in Parser::new_ext(text, options).into_offset_iter() {
            match event {
                Event::Start(Tag::Heading { .. } | Tag::Paragraph | Tag::Item)
                | Event::End(TagEnd::Table | TagEnd::List(_)) => {
                    content.clear();
                    last_link = None;
                }
                Event::Start(Tag::Link { link_type: LinkType::Email, .. }) => {}
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    let link = Link::resolve(path, &dest_url);
                    last_link = link.as_ref().map(|link| link.target.clone());
                    page.links.extend(link);
                }
                Event::Start(Tag::CodeBlock(kind)) => {
                    content.clear();
                    page.start_block(kind, range.start, last_link.take());
                }
                Event::Text(part) | Event::Code(part) => content.push_str(&part),
                Event::End(TagEnd::Heading(_)) => page.headings.push(content.clone()),
                Event::End(TagEnd::CodeBlock) => {
                    page.blocks.last_mut().expect("the block has started").code = content.clone();
                }
                _ => {}
            }
        }
        page
    }

    fn start_block(&mut self, kind: CodeBlockKind<'_>, offset: usize, introduced_by: Option<PathBuf>) {
        let language = match kind {
            CodeBlockKind::Fenced(language) => language.into_string(),
            CodeBlockKind::Indented => String::new(),
        };
        let line = self.text[..offset].matches('\n').count() + 1;
        self.blocks.push(CodeBlock { line, language, code: String::new(), introduced_by });
    }

    pub(crate) fn is_in_docs(&self) -> bool {
        self.path.starts_with("docs")
    }
}

pub(crate) fn read_all(root: &Path) -> Result<Vec<Page>, Error> {
    let files = files_below(root)?;
    files.iter().filter(|path| extension(path) == "md").map(|path| Page::read(root, path)).collect()
}

pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    fs::read_to_string(path).context(|| format!("read {}", path.display()))
}

pub(super) fn extension(path: &Path) -> &str {
    path.extension().and_then(|extension| extension.to_str()).unwrap_or_default()
}

/// Returns the sorted relative paths of the files below `dir`, without hidden files and build directories.
pub(super) fn files_below(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let context = || format!("list {}", dir.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).context(context)? {
        let entry = entry.context(context)?;
        let name = entry.file_name();
        if name.to_string_lossy().starts_with('.')
            || name == "target"
            || entry.path() == crate::paths::target()
        {
            continue;
        }
        if entry.file_type().context(context)?.is_dir() {
            files.extend(files_below(&entry.path())?.iter().map(|file| Path::new(&name).join(file)));
        } else {
            files.push(name.into());
        }
    }
    files.sort();
    Ok(files)
}
