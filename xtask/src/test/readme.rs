//! Tests the examples of the README against a temporary installation.
//!
//! A code block that follows a link to a file in `examples/` must equal that file. In a `console` block, the
//! commands after `$ ` must print the other lines.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::Scale;
use super::mounts::{scifs_program, with_timeout};
use super::tally::Tally;
use crate::error::{Context, Error, output_of};
use crate::{install, java, paths};

pub(super) fn readme(_: Scale) -> Result<Tally, Error> {
    java::build_adapter()?;
    let text = read("README.md")?;
    let prefix = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    install::copy_files(&paths::debug(), prefix.path(), prefix.path())?;
    let mut tally = Tally::default();
    let mut sessions = 0;
    for [prose, block] in text.split("```").collect::<Vec<_>>().as_chunks().0 {
        let (language, code) = block.split_once('\n').unwrap_or_default();
        if language == "console" {
            let (commands, output): (Vec<_>, Vec<_>) = code.lines().partition(|line| line.starts_with("$ "));
            let script = commands.iter().map(|line| &line[2..]).collect::<Vec<_>>().join("\n");
            tally += compare(&script, &output.join("\n"), &run(&script, prefix.path())?);
            sessions += 1;
        } else if let Some(path) = linked_example(prose) {
            tally += compare(path, code, &read(path)?);
        }
    }
    if sessions == 0 {
        tally += Tally::failure("README.md has no console block".into());
    }
    Ok(tally)
}

fn read(path: &str) -> Result<String, Error> {
    fs::read_to_string(paths::workspace().join(path)).context(|| format!("read {path}"))
}

/// Returns the target of a link to an example in the last paragraph.
fn linked_example(prose: &str) -> Option<&str> {
    let (_, link) = prose.trim_end().rsplit("\n\n").next()?.rsplit_once("](")?;
    Some(link.split_once(')')?.0).filter(|path| path.starts_with("examples/"))
}

fn compare(what: &str, shown: &str, actual: &str) -> Tally {
    if shown.trim_end() == actual.trim_end() {
        return Tally::success();
    }
    Tally::failure(format!("{what}\n--- README.md shows:\n{shown}\n--- instead of:\n{actual}"))
}

/// Runs a script in a new directory that has only `examples`, and returns its output.
fn run(script: &str, prefix: &Path) -> Result<String, Error> {
    let dir = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    std::os::unix::fs::symlink(paths::workspace().join("examples"), dir.path().join("examples"))
        .context(|| "link the examples".into())?;
    let path = format!("{}/bin:{}", prefix.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = with_timeout(Path::new("sh"));
    shell.args(["-ec", script]).current_dir(&dir).env("PATH", path);
    // `cargo run` puts the build directory on the loader's path, which users do not have.
    shell.env("PKG_CONFIG_PATH", prefix.join("lib/pkgconfig")).env_remove("LD_LIBRARY_PATH");
    let output = output_of(&mut shell);
    // A script that failed may have left its cluster running. Otherwise there is none, which is an error.
    let _ = output_of(Command::new(scifs_program()).args(["dev", "down"]).arg(dir.path().join("dsm")));
    Ok(String::from_utf8_lossy(&output?.stdout).into_owned())
}
