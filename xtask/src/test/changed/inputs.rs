//! Decides whether a changed file can affect a suite.
//!
//! Nearly every suite runs the daemon, so by default every file affects every suite. The exceptions are the
//! documents, and the *parts* of the tree that only some suites use. What is missing from the tables here
//! thus makes more suites run: a file outside all parts affects every suite, and a suite that is not listed
//! uses every part.

use std::collections::BTreeSet;
use std::path::Path;

use super::ChangedFile;
use crate::manual::REFERENCES;
use crate::test::layout::Dependency;
use crate::test::suites::Suite;

/// Directories and files, relative to the root of the workspace.
type Part = &'static [&'static str];

const JAVA: Part = &["jvm-adapter"];
const SPREAD: Part = &["spread"];
/// `scifs exec` runs Go, static and musl programs in it.
const EXEC_RUNTIME: Part = &["spread/rank"];
/// These crates are linked into `scifs`, and so have a say in its help and in `scifs doctor`.
const SUBCOMMANDS: Part = &["jvm-adapter/launcher", "spread/launcher", "cli/watch"];
const PYTHON: Part = &["bindings/python"];
const NBD: Part = &["bindings/nbd"];
const EXAMPLES: Part = &["examples"];
const BENCH: Part = &["bench"];
const PACKAGING: Part = &["packaging"];
/// The crate `scifs-tests`, with its simulators and test programs.
const TEST_CRATE: Part = &["tests/src", "tests/tests"];
const INTEGRATION: Part = &["tests/integration"];
/// The programs of the integration tests that other suites run too.
const JOB: Part = &["tests/integration/cli/Job.java"];
const HUGE_FOLIOS: Part = &["tests/integration/cli/huge_folios.c"];
const GUEST: Part = &["tests/guest"];
const HOSTS: Part = &["tests/hosts"];
const WHEEL: Part = &["tests/wheel"];
const CONTAINERS: Part = &["tests/containers"];
const INSTALLATION_TESTS: Part =
    &["tests/package.sh", "tests/package-hosts.sh", "tests/primes.mk", "tests/tarball.sh"];

/// The parts that suites use. As on the command line, `vm` stands for every `vm/...`.
const USES: &[(&[&str], &[Part])] = &[
    (&["licences", "fuzz", "host/pager", "verbs/units", "guest", "rxe"], &[]),
    (&["host/models", "host/simulations", "host/heap", "hostile", "chaos"], &[TEST_CRATE]),
    (&["litmus", "vm", "posix", "verbs/conformance", "verbs/lossy"], &[TEST_CRATE]),
    (&["posix/clients", "exec"], &[TEST_CRATE, INTEGRATION]),
    (&["exec", "host/1", "host/2", "host/3", "host/4"], &[EXEC_RUNTIME]),
    (
        &["host/1", "host/2", "host/3", "host/4"],
        &[TEST_CRATE, INTEGRATION, SUBCOMMANDS, NBD, EXAMPLES, PACKAGING],
    ),
    (&["verbs/mounts", "verbs/data", "old-kernel"], &[GUEST, TEST_CRATE, HUGE_FOLIOS]),
    (&["verbs/apps"], &[GUEST, BENCH, JAVA, JOB]),
    (&["verbs/hosts"], &[GUEST, HOSTS, SPREAD]),
    (&["verbs/paging", "processors"], &[GUEST, SPREAD]),
    (&["nbd"], &[GUEST, NBD]),
    (&["spread"], &[SPREAD, INTEGRATION, HOSTS, BENCH, EXAMPLES]),
    (&["jvm"], &[JAVA, INTEGRATION, EXAMPLES]),
    (&["junit"], &[JAVA, HOSTS, EXAMPLES]),
    // This suite also lints the Python sources of other suites.
    (&["python/package"], &[PYTHON, EXAMPLES, BENCH, HOSTS, WHEEL, CONTAINERS]),
    (&["python/benchmarks"], &[PYTHON, BENCH]),
    (&["whiteboard"], &[PYTHON, EXAMPLES]),
    (&["wheel"], &[WHEEL, PYTHON, JAVA, SPREAD, EXAMPLES]),
    (&["benchmarks"], &[BENCH, NBD, EXAMPLES, SPREAD, HOSTS]),
    (&["speed-up"], &[BENCH, SPREAD, HOSTS]),
    (&["papers"], &[BENCH, JAVA, SPREAD, HOSTS]),
    (&["soak"], &[&["tests/soak"], TEST_CRATE, HOSTS, JAVA, SPREAD, EXAMPLES]),
    (&["ssh"], &[HOSTS, JAVA, SPREAD, PYTHON, EXAMPLES, JOB]),
    (&["ssh/watch"], &[HOSTS, SPREAD, SUBCOMMANDS]),
    (&["slurm"], &[&["tests/slurm.sh"], JAVA, SPREAD, EXAMPLES, JOB]),
    (&["manual/reference"], &[SUBCOMMANDS]),
    (
        &["readme", "manual/tutorials", "demo"],
        &[JAVA, SPREAD, SUBCOMMANDS, PYTHON, NBD, EXAMPLES, BENCH, PACKAGING],
    ),
    (&["containers"], &[CONTAINERS, PACKAGING, JAVA, SPREAD, NBD, EXAMPLES]),
    (&["chart"], &[CONTAINERS, PACKAGING]),
    (
        &["package"],
        &[INSTALLATION_TESTS, PACKAGING, HOSTS, JAVA, SPREAD, SUBCOMMANDS, PYTHON, NBD, EXAMPLES, JOB],
    ),
];

/// This crate links [`SUBCOMMANDS`] into the command. A change in them does not affect the other subcommands.
const DISPATCHER: &str = "cli/subcommands";

pub(super) fn always_runs(suite: &Suite) -> bool {
    // A link may lead to any file.
    ["format", "layout", "lint", "manual/links"].contains(&suite.name)
}

/// Returns how the file affects the suite, if it can.
pub(super) fn effect(file: &ChangedFile, suite: &Suite, dependencies: &[Dependency]) -> Option<String> {
    let path = &file.path;
    if path.ends_with(".md") || is_in(path, &["docs"]) {
        return reads_document(suite, file).then(|| path.clone());
    }
    // A manifest can change the features of a dependency for all crates.
    if path.ends_with("Cargo.toml") || !is_in_a_part(path) {
        return Some(format!("{path} can affect every suite"));
    }
    if uses(suite, path) {
        return Some(path.clone());
    }
    let is_used = |dir: &&str| {
        let sources = format!("{dir}/src");
        !is_in_a_part(&sources) || uses(suite, &sources)
    };
    dependents(path, dependencies).into_iter().find(is_used).map(|dir| format!("{path}, through {dir}"))
}

fn reads_document(suite: &Suite, ChangedFile { path, old, new }: &ChangedFile) -> bool {
    match suite.name {
        "readme" => path == "README.md",
        "manual/reference" => REFERENCES.iter().any(|reference| reference.path().ends_with(path)),
        // It runs console blocks, and compares the code after a link to an example with that file.
        "manual/tutorials" => {
            is_in(path, &["docs"]) && (new.contains("```console") || new.contains("examples/"))
        }
        // A unit test of xtask checks the version in the tags of the container image.
        "host/units" => old.lines().filter(has_image_tag).ne(new.lines().filter(has_image_tag)),
        _ => false,
    }
}

fn has_image_tag(line: &&str) -> bool {
    line.contains("/scifs:")
}

fn is_in(path: &str, part: &[&str]) -> bool {
    part.iter().any(|prefix| Path::new(path).starts_with(prefix))
}

fn is_in_a_part(path: &str) -> bool {
    USES.iter().flat_map(|(_, parts)| *parts).any(|part| is_in(path, part))
}

fn uses(suite: &Suite, path: &str) -> bool {
    let rows = USES.iter().filter(|(names, _)| names.iter().any(|name| suite.is_called(name)));
    rows.clone().next().is_none() || rows.flat_map(|(_, parts)| *parts).any(|part| is_in(path, part))
}

/// Returns the directories of the crates that depend on the one with this file, directly or not.
fn dependents<'a>(path: &str, dependencies: &'a [Dependency]) -> BTreeSet<&'a str> {
    let crates = dependencies.iter().flat_map(|dependency| [&dependency.user, &dependency.used]);
    let owner = crates.filter(|dir| is_in(path, &[dir.as_str()])).max_by_key(|dir| dir.len());
    let mut pending = Vec::from_iter(owner);
    let mut found = BTreeSet::new();
    while let Some(dir) = pending.pop() {
        for Dependency { user, .. } in dependencies.iter().filter(|dependency| dependency.used == *dir) {
            let only_dispatches = user == DISPATCHER && is_in(dir, SUBCOMMANDS);
            if !only_dispatches && found.insert(user.as_str()) {
                pending.push(user);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paths;
    use crate::test::suites::SUITES;

    fn affected_by(path: &str, new: &str) -> Vec<&'static str> {
        let dependencies = [
            ("spread/launcher", "spread/abi"),
            (DISPATCHER, "spread/launcher"),
            ("spread/rank", "spread/policy"),
            ("jobs", "bindings/nbd"),
        ]
        .map(|(user, used)| Dependency { user: user.into(), used: used.into() });
        let file = ChangedFile { path: path.into(), old: String::new(), new: new.into() };
        let suites = SUITES.iter().filter(|suite| effect(&file, suite, &dependencies).is_some());
        suites.map(|suite| suite.name).collect()
    }

    #[test]
    fn the_tables_name_only_suites_and_paths_that_exist() {
        for (names, parts) in USES {
            for name in *names {
                assert!(SUITES.iter().any(|suite| suite.is_called(name)), "{name}");
            }
            for path in parts.concat() {
                assert!(paths::workspace().join(path).exists(), "{path}");
            }
        }
    }

    #[test]
    fn the_daemon_manifests_and_unknown_paths_affect_every_suite() {
        for path in ["scifs/src/pager/mod.rs", "spread/rank/Cargo.toml", "new/file", "spreadsheet/a.rs"] {
            assert_eq!(affected_by(path, "").len(), SUITES.len(), "{path}");
        }
    }

    #[test]
    fn a_document_affects_only_the_suites_that_read_it() {
        assert_eq!(affected_by("scifs/src/pager/DESIGN.md", "```console"), [""; 0]);
        assert_eq!(affected_by("docs/guides/c.md", "```console"), ["manual/tutorials"]);
        assert_eq!(affected_by("docs/reference/options.md", ""), ["manual/reference"]);
        assert_eq!(affected_by("README.md", "a/scifs:1.0.0"), ["host/units", "readme"]);
    }

    #[test]
    fn a_change_in_spread_does_not_run_the_suites_of_java() {
        for path in ["spread/policy/src/lib.rs", "spread/abi/src/lib.rs", "spread/launcher/src/lib.rs"] {
            let suites = affected_by(path, "");
            assert!(suites.contains(&"spread") && suites.contains(&"host/units"), "{path}");
            assert!(
                !suites.iter().any(|name| name.starts_with("jvm") || name.starts_with("junit")),
                "{path}"
            );
        }
    }

    #[test]
    fn a_change_reaches_the_suites_of_the_crates_that_depend_on_it() {
        assert!(affected_by("spread/abi/src/lib.rs", "").contains(&"manual/reference"));
        assert!(!affected_by("spread/policy/src/lib.rs", "").contains(&"manual/reference"));
        assert_eq!(affected_by("bindings/nbd/src/lib.rs", "").len(), SUITES.len());
    }
}
