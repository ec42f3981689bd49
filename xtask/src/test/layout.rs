//! Checks that the dependencies between the crates follow the layout in `ARCHITECTURE.md`.

use std::path::Path;

use serde_json::Value;

use super::runner::Runner;
use crate::cargo::cargo;
use crate::error::{Error, output_of};

/// The top-level folders, from the top down. A crate may use those of its own layer and of later ones.
const LAYERS: [&[&str]; 8] = [
    &["tests", "bench", "xtask"],
    &["cli"],
    &["jvm-adapter", "spread"],
    &["bindings"],
    &["jobs"],
    &["heap", "scifs"],
    &["client", "control"],
    &["scios"],
];

/// The daemon takes the longest to compile, so no other crates should have to wait for it. They may
/// not depend on these users either, which would link it indirectly.
const DAEMON_USERS: [&str; 2] = ["cli", "tests"];

pub(super) fn check(runner: &Runner) -> Result<(), Error> {
    let problems: Vec<_> = dependencies()?.iter().filter_map(|dependency| dependency.check().err()).collect();
    if problems.is_empty() {
        runner.pass();
    } else {
        runner.fail(&problems.join("\n"));
    }
    Ok(())
}

/// The directories of two crates, relative to the root of the workspace.
pub(super) struct Dependency {
    pub(super) user: String,
    pub(super) used: String,
}

/// Lists the dependencies within the workspace, including those of tests and build scripts.
pub(super) fn dependencies() -> Result<Vec<Dependency>, Error> {
    let output = output_of(&mut cargo(&["metadata", "--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let all = parse(&metadata).filter(|all| !all.is_empty());
    all.ok_or_else(|| {
        Error::Usage("cargo metadata lists no dependencies; its format may have changed".into())
    })
}

fn parse(metadata: &Value) -> Option<Vec<Dependency>> {
    let root = metadata["workspace_root"].as_str()?;
    let mut all = Vec::new();
    for package in metadata["packages"].as_array()? {
        let manifest = Path::new(package["manifest_path"].as_str()?);
        let user = manifest.parent()?.strip_prefix(root).ok()?.to_str()?;
        for dependency in package["dependencies"].as_array()? {
            if let Some(path) = dependency["path"].as_str() {
                let used = Path::new(path).strip_prefix(root).ok()?.to_str()?;
                all.push(Dependency { user: user.into(), used: used.into() });
            }
        }
    }
    Some(all)
}

impl Dependency {
    fn check(&self) -> Result<(), String> {
        let user = self.user.as_str();
        let used = self.used.as_str();
        if depth(used)? < depth(user)? {
            return Err(format!("{user} depends on {used}, which is above it; move what they share down"));
        }
        let links_daemon = used == "scifs" || DAEMON_USERS.contains(&used);
        if links_daemon && !DAEMON_USERS.contains(&user) {
            let hint = "move what it needs into control/ or tests/harness, or a test into tests/tests/suite";
            return Err(format!("{user} links the daemon through its dependency on {used}; {hint}"));
        }
        Ok(())
    }
}

fn depth(dir: &str) -> Result<usize, String> {
    let folder = dir.split('/').next().unwrap_or(dir);
    let depth = LAYERS.iter().position(|layer| layer.contains(&folder));
    depth.ok_or_else(|| format!("{folder} is in no layer; add it to {} and ARCHITECTURE.md", file!()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upward_dependencies_unknown_folders_and_new_users_of_the_daemon_are_rejected() {
        let check = |user: &str, used: &str| Dependency { user: user.into(), used: used.into() }.check();
        assert_eq!(check("bindings/c", "heap"), Ok(()));
        assert!(check("client/abi", "heap").unwrap_err().contains("above it"));
        assert!(check("tools", "scios").unwrap_err().contains("in no layer"));
        assert!(check("cli/watch", "scifs").unwrap_err().contains("the daemon"));
        for used in ["scifs", "tests", "cli"] {
            assert!(check("tests/integration", used).unwrap_err().contains("the daemon"));
        }
    }
}
