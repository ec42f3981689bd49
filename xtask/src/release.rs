//! `cargo xtask release`: builds the files of a release from one commit. It neither tags nor publishes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Context, Error, text_of};
use crate::install::read;
use crate::version::{self, VERSION};
use crate::{package, paths};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The Cargo profile; the others build faster than dist, for a rehearsal
    #[arg(long, default_value = "dist", value_parser = ["dist", "release", "dev"])]
    profile: String,
    /// Only check the tree, the versions and the changelog
    #[arg(long)]
    check: bool,
}

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let tree = paths::workspace();
    // This covers Cargo.lock too. If it was out of date, Cargo has changed it in order to build xtask.
    let commit = clean_commit(&tree)?;
    version::check(&tree, VERSION)?;
    check_changelog(&String::from_utf8_lossy(&read(&tree.join("CHANGELOG.md"))?), VERSION)?;
    println!("Commit {commit} is version {VERSION}.");
    if !options.check {
        package::print_checksums(&build(&tree, &commit, &options.profile)?)?;
    }
    Ok(0)
}

/// Builds all files, and returns their directory. It gets its final name only when it is complete.
fn build(tree: &Path, commit: &str, profile: &str) -> Result<PathBuf, Error> {
    let _lock = paths::lock("release")?;
    let partial = paths::target().join("releases/partial");
    paths::remove_dir(&partial)?;
    fs::create_dir_all(&partial).context(|| format!("create {}", partial.display()))?;

    let mut files = package::build(profile, &partial)?;
    files.push(archive_sources(tree, &partial)?);
    package::write_checksums(&partial, &files)?;
    if clean_commit(tree)? != commit {
        return Err(Error::Usage("HEAD has moved during the build; run the command again".into()));
    }

    // A rehearsal must not replace the real release, or be mistaken for it.
    let name = if profile == "dist" { VERSION.into() } else { format!("{VERSION}-{profile}-rehearsal") };
    let out = partial.with_file_name(name);
    paths::remove_dir(&out)?;
    fs::rename(&partial, &out).context(|| format!("create {}", out.display()))?;
    Ok(out)
}

fn git(tree: &Path, arguments: &[&str]) -> Result<String, Error> {
    Ok(text_of(Command::new("git").current_dir(tree).args(arguments))?.trim_end().into())
}

/// Returns the hash of `HEAD`, or fails if the tree differs from it.
fn clean_commit(tree: &Path) -> Result<String, Error> {
    let changes = git(tree, &["status", "--porcelain", "--untracked-files=normal"])?;
    if !changes.is_empty() {
        return Err(Error::Usage(format!("a release needs a clean tree; commit or remove:\n{changes}")));
    }
    git(tree, &["rev-parse", "HEAD"])
}

/// Checks that the first section is that of `version`, and has a date.
fn check_changelog(changelog: &str, version: &str) -> Result<(), Error> {
    let heading = changelog.lines().find(|line| line.starts_with("## ")).unwrap_or_default();
    let date = heading.strip_prefix(&format!("## {version} - ")).unwrap_or_default();
    if date.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00" {
        return Ok(());
    }
    Err(Error::Usage(format!(
        "the first section of CHANGELOG.md is `{heading}`; a release needs `## {version} - YYYY-MM-DD`"
    )))
}

fn archive_sources(tree: &Path, out: &Path) -> Result<PathBuf, Error> {
    let archive = out.join(format!("scifs-{VERSION}.tar.gz"));
    let prefix = format!("--prefix=scifs-{VERSION}/");
    git(tree, &["archive", &prefix, "--output", &archive.to_string_lossy(), "HEAD"])?;
    Ok(archive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_changelog_must_start_with_the_version_and_its_date() {
        check_changelog("# Changelog\n## 1.2.3 - 2027-01-31\n## 1.2.2\n", "1.2.3").unwrap();
        for wrong in ["", "## 1.2.3 - soon", "## 1.2.30 - 2027-01-31", "## Unreleased\n## 1.2.3 - 2027-01-31"]
        {
            assert!(check_changelog(wrong, "1.2.3").is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_committed_files_are_released() {
        let dir = tempfile::tempdir().unwrap();
        let tree = dir.path();
        git(tree, &["init"]).unwrap();
        fs::write(tree.join("file"), "committed").unwrap();
        assert!(clean_commit(tree).unwrap_err().to_string().contains("?? file"));

        git(tree, &["add", "file"]).unwrap();
        git(tree, &["-c", "user.name=a", "-c", "user.email=a@b", "commit", "--no-gpg-sign", "-mAdd"])
            .unwrap();
        clean_commit(tree).unwrap();
        fs::write(tree.join("file"), "changed").unwrap();
        assert!(clean_commit(tree).unwrap_err().to_string().contains("M file"));

        let mut tar = Command::new("tar");
        tar.arg("-xzOf").arg(archive_sources(tree, tree).unwrap()).arg(format!("scifs-{VERSION}/file"));
        assert_eq!(text_of(&mut tar).unwrap(), "committed");
    }
}
