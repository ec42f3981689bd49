//! `cargo xtask test --changed`: finds what has changed since a commit, and which suites that can affect.

mod functions;
mod inputs;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::layout;
use super::suites::{SUITES, Suite};
use crate::error::{Error, text_of};
use crate::paths;

/// A file that was changed, added or removed. A text is empty if the file did not or does not exist.
struct ChangedFile {
    path: String,
    old: String,
    new: String,
}

pub(super) struct Changes {
    /// The commit with which the working tree is compared.
    pub(super) base: String,
    files: Vec<ChangedFile>,
}

impl Changes {
    /// Compares the working tree, including untracked files, with the commit at which it has left `base`.
    pub(super) fn since(base: Option<&str>) -> Result<Self, Error> {
        Self::in_repository(&Repository(paths::workspace()), base)
    }

    fn in_repository(repository: &Repository, base: Option<&str>) -> Result<Self, Error> {
        let base = match base {
            Some(base) => repository.merge_base(base)?,
            None => repository
                .merge_base("origin/main")
                .or_else(|_| repository.merge_base("@{upstream}"))
                .or_else(|_| repository.merge_base("HEAD"))?,
        };
        // A renamed file must count under both names.
        let tracked = repository.git(&["diff", "--name-only", "--no-renames", "-z", &base, "--"])?;
        let untracked = repository.git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
        let paths: BTreeSet<_> =
            tracked.split_terminator('\0').chain(untracked.split_terminator('\0')).collect();
        let read = |path: &str| ChangedFile {
            path: path.into(),
            old: repository.git(&["show", &format!("{base}:{path}")]).unwrap_or_default(),
            new: fs::read_to_string(repository.0.join(path)).unwrap_or_default(),
        };
        let files = paths.into_iter().map(read).collect();
        Ok(Self { base, files })
    }

    pub(super) fn file_count(&self) -> usize {
        self.files.len()
    }

    /// Returns the name of each suite that must run, with the reason.
    pub(super) fn affected_suites(&self) -> Result<BTreeMap<&'static str, String>, Error> {
        let dependencies = layout::dependencies()?;
        let reason = |suite: &Suite| {
            if inputs::always_runs(suite) {
                return Some("it always runs".into());
            }
            let mut reasons = self.files.iter().filter_map(|file| inputs::effect(file, suite, &dependencies));
            let first = reasons.next()?;
            Some(match reasons.count() {
                0 => first,
                more => format!("{first}, and {more} more"),
            })
        };
        Ok(SUITES.iter().filter_map(|suite| Some((suite.name, reason(suite)?))).collect())
    }

    /// Returns the names of the test functions that are new or have changed. Moving one does not change it.
    pub(super) fn tests(&self) -> BTreeSet<String> {
        let old: BTreeSet<_> =
            self.files.iter().flat_map(|file| functions::find(Path::new(&file.path), &file.old)).collect();
        let new = self.files.iter().flat_map(|file| functions::find(Path::new(&file.path), &file.new));
        new.filter(|test| !old.contains(test)).map(|test| test.name).collect()
    }
}

struct Repository(PathBuf);

impl Repository {
    fn git(&self, arguments: &[&str]) -> Result<String, Error> {
        text_of(Command::new("git").current_dir(&self.0).args(arguments))
    }

    fn merge_base(&self, commit: &str) -> Result<String, Error> {
        Ok(self.git(&["merge-base", "HEAD", commit])?.trim_end().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_uncommitted_untracked_and_renamed_files_have_changed() {
        let dir = tempfile::tempdir().unwrap();
        let script = r"
            commit() { git add --all; git -c user.name=a -c user.email=a@b -c commit.gpgsign=false commit -m a; }
            git init; touch committed edited kept; echo ignored >.gitignore
            printf '#[test]\nfn moved() {\n}\n' >old.rs; commit; git update-ref refs/remotes/origin/main HEAD
            echo a >committed; mv old.rs new.rs; commit
            echo a >edited; touch ignored; printf '#[test]\nfn added() {\n}\n' >untracked.rs";
        text_of(Command::new("sh").args(["-ec", script]).current_dir(dir.path())).unwrap();
        let since = |base| Changes::in_repository(&Repository(dir.path().into()), base);
        let paths = |changes: Changes| changes.files.into_iter().map(|file| file.path).collect::<Vec<_>>();
        assert_eq!(paths(since(None).unwrap()), ["committed", "edited", "new.rs", "old.rs", "untracked.rs"]);
        assert_eq!(paths(since(Some("HEAD")).unwrap()), ["edited", "untracked.rs"]);
        assert_eq!(since(None).unwrap().tests(), BTreeSet::from(["added".into()]));
        assert!(since(Some("no-such-commit")).is_err());
    }
}
