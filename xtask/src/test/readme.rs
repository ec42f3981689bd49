//! Tests the examples of the README against a temporary installation, and its demo.
//!
//! A code block that follows a link to a file in `examples/` must equal that file. In a `console` block, the
//! commands after `$ ` must print the other lines.

use std::fs;
use std::path::Path;

use super::mounts::with_timeout;
use super::runner::Runner;
use crate::error::{Context, Error, output_of};
use crate::{install, java, paths};

pub(super) fn examples(runner: &Runner) -> Result<(), Error> {
    java::build_adapter()?;
    let text = read("README.md")?;
    let prefix = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    install::copy_files(&paths::debug(), prefix.path(), prefix.path())?;
    let mut sessions = 0;
    for [prose, block] in text.split("```").collect::<Vec<_>>().as_chunks().0 {
        let (language, code) = block.split_once('\n').unwrap_or_default();
        if language == "console" {
            let (commands, output): (Vec<_>, Vec<_>) = code.lines().partition(|line| line.starts_with("$ "));
            let script = commands.iter().map(|line| &line[2..]).collect::<Vec<_>>().join("\n");
            compare(runner, &script, &output.join("\n"), &run(runner, &script, prefix.path())?);
            sessions += 1;
        } else if let Some(path) = linked_example(prose) {
            compare(runner, path, code, &read(path)?);
        }
    }
    if sessions == 0 {
        runner.fail("README.md has no console block");
    }
    Ok(())
}

pub(super) fn demo(runner: &Runner) -> Result<(), Error> {
    runner.check(&crate::command(&["demo"]))
}

fn read(path: &str) -> Result<String, Error> {
    fs::read_to_string(paths::workspace().join(path)).context(|| format!("read {path}"))
}

/// Returns the target of a link to an example in the last paragraph.
fn linked_example(prose: &str) -> Option<&str> {
    let (_, link) = prose.trim_end().rsplit("\n\n").next()?.rsplit_once("](")?;
    Some(link.split_once(')')?.0).filter(|path| path.starts_with("examples/"))
}

fn compare(runner: &Runner, what: &str, shown: &str, actual: &str) {
    if shown.trim_end() == actual.trim_end() {
        runner.pass();
    } else {
        runner.fail(&format!("{what}\n--- README.md shows:\n{shown}\n--- instead of:\n{actual}"));
    }
}

/// Runs a script in a new directory that has only `examples`, and returns its output.
fn run(runner: &Runner, script: &str, prefix: &Path) -> Result<String, Error> {
    let dir = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    std::os::unix::fs::symlink(paths::workspace().join("examples"), dir.path().join("examples"))
        .context(|| "link the examples".into())?;
    let path = format!("{}/bin:{}", prefix.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = with_timeout(Path::new("sh"));
    // A script that fails may leave its cluster running. Otherwise there is none, which is an error.
    let script = format!("trap 'scifs dev down dsm >&2 || true' EXIT\ntrap 'exit 1' TERM\n{script}");
    shell.args(["-ec", &script]).current_dir(&dir).env("PATH", path);
    // `cargo run` puts the build directory on the loader's path, which users do not have.
    shell.env("PKG_CONFIG_PATH", prefix.join("lib/pkgconfig")).env_remove("LD_LIBRARY_PATH");
    let output = output_of(&mut runner.confine(&shell))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
