//! `cargo xtask version`: checks or sets the version in every file that states it.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::cargo::cargo;
use crate::error::{Context, Error, output_of};
use crate::paths;

/// The version in the workspace's `Cargo.toml`, with which all other files must agree.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The version to set, such as 1.2.3 [default: only check]
    #[arg(value_parser = parse)]
    new: Option<String>,
}

/// Accepts three numbers only, because Cargo, dpkg and pip disagree about the meaning of suffixes.
fn parse(text: &str) -> Result<String, &'static str> {
    let is_number = |part: &str| part.parse::<u32>().is_ok_and(|number| number.to_string() == part);
    if text.split('.').count() == 3 && text.split('.').all(is_number) {
        Ok(text.into())
    } else {
        Err("expected three numbers, such as 1.2.3")
    }
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let Some(new) = &options.new else {
        check(&paths::workspace(), VERSION)?;
        println!("{VERSION}");
        return Ok(0);
    };
    set(&paths::workspace(), new)?;
    output_of(&mut cargo(&["update", "--workspace"]))?;
    println!("The version is now {new}. Describe it in CHANGELOG.md.");
    Ok(0)
}

/// Fails if a file below `root` states another version.
pub(crate) fn check(root: &Path, version: &str) -> Result<(), Error> {
    let edits = edits(root, version)?;
    if edits.is_empty() {
        return Ok(());
    }
    let files: Vec<_> = edits.iter().map(|edit| edit.path.to_string_lossy()).collect();
    Err(Error::Usage(format!(
        "these files state a version other than {version}; run `cargo xtask version {version}`:\n  {}",
        files.join("\n  ")
    )))
}

fn set(root: &Path, version: &str) -> Result<(), Error> {
    for Edit { path, text } in edits(root, version)? {
        fs::write(&path, text).context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

/// A file and its new contents.
struct Edit {
    path: PathBuf,
    text: String,
}

/// Returns the edits that make all files below `dir` state `version`.
fn edits(dir: &Path, version: &str) -> Result<Vec<Edit>, Error> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).context(|| format!("list {}", dir.display()))?.flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" || path == paths::target() || path.is_symlink() {
            continue;
        }
        if path.is_dir() {
            found.extend(edits(&path, version)?);
        } else if let Some(places) = Places::in_file(&name) {
            let old = fs::read_to_string(&path).context(|| format!("read {}", path.display()))?;
            let text = places.rewrite(&old, version);
            if text != old {
                found.push(Edit { path, text });
            }
        }
    }
    Ok(found)
}

/// Where a kind of file states the version.
struct Places {
    /// The texts that come directly before it.
    markers: &'static [&'static str],
    /// How many occurrences of each marker count.
    limit: usize,
}

impl Places {
    fn in_file(name: &str) -> Option<Self> {
        let first = |markers| Some(Self { markers, limit: 1 });
        match name {
            "Cargo.toml" => first(&["[workspace.package]\nversion = \""]),
            // A project's own version, or its parent's, comes before those of its dependencies.
            "pom.xml" => first(&["<version>"]),
            "Chart.yaml" => first(&["\nversion: ", "\nappVersion: "]),
            "CHANGELOG.md" => None,
            // Manifests and documents have it in the tag of the container image.
            _ if name.ends_with(".yaml") || name.ends_with(".md") => {
                Some(Self { markers: &["/scifs:"], limit: usize::MAX })
            }
            _ => None,
        }
    }

    fn rewrite(&self, text: &str, version: &str) -> String {
        let mut text = text.to_owned();
        for marker in self.markers {
            let starts = text.match_indices(marker).take(self.limit).map(|(at, _)| at + marker.len());
            let ranges: Vec<_> = starts.filter_map(|start| version_at(&text, start)).collect();
            // Going backwards keeps the other ranges valid if the length changes.
            for range in ranges.into_iter().rev() {
                text.replace_range(range, version);
            }
        }
        text
    }
}

fn version_at(text: &str, start: usize) -> Option<Range<usize>> {
    let digits_and_dots = text[start..].split(|c: char| !c.is_ascii_digit() && c != '.').next()?;
    let version = parse(digits_and_dots.trim_end_matches('.')).ok()?;
    Some(start..start + version.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_state_the_version_of_the_workspace() {
        check(&paths::workspace(), VERSION).unwrap();
    }

    #[test]
    fn every_kind_of_file_in_the_tree_is_checked() {
        let error = check(&paths::workspace(), "0.0.0").unwrap_err().to_string();
        for file in ["Cargo.toml", "agent/pom.xml", "Chart.yaml", "kubernetes/scifs.yaml"] {
            assert!(error.contains(file), "{error}");
        }
    }

    #[test]
    fn setting_the_version_leaves_other_versions_alone() {
        let dir = tempfile::tempdir().unwrap();
        for (name, template) in [
            ("pom.xml", "<version>@</version><dependency><version>1.9.0</version>"),
            ("Chart.yaml", "apiVersion: v2\nversion: @\nappVersion: @\n"),
            ("guide.md", "Since 1.9.0, push a/scifs:@ to b/scifs:TAG or c/scifs:@."),
        ] {
            let path = dir.path().join(name);
            fs::write(&path, template.replace('@', "1.9.0")).unwrap();
            set(dir.path(), "1.10.0").unwrap();
            assert_eq!(fs::read_to_string(path).unwrap(), template.replace('@', "1.10.0"));
        }
    }
}
