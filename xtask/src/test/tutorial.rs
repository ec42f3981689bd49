//! Runs the `console` blocks of a page in one shell, and compares their output with what the page shows.
//!
//! CONTRIBUTING.md describes the notation.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::python;
use super::repeat::Attempt;
use super::runner::Runner;
use crate::error::{Context, Error};
use crate::manual::page::{CodeBlock, Page, read_text};
use crate::paths;

const TIMEOUT: Duration = Duration::from_secs(300);
const WILDCARD: &str = "...";

pub(super) struct Tutorial<'a> {
    path: &'a Path,
    steps: Vec<Step<'a>>,
}

/// One `console` block.
struct Step<'a> {
    block: &'a CodeBlock,
    commands: Vec<&'a str>,
    expected: Vec<&'a str>,
}

impl<'a> Tutorial<'a> {
    pub(super) fn of(page: &'a Page) -> Option<Self> {
        let blocks = page.blocks.iter().filter(|block| block.language == "console");
        let steps: Vec<_> = blocks.map(Step::parse).collect();
        if steps.is_empty() { None } else { Some(Self { path: &page.path, steps }) }
    }

    /// Runs the commands with the installation in `prefix`, as one test.
    pub(super) fn run(&self, runner: &Runner, prefix: &Path) -> Result<(), Error> {
        let page = self.path.display().to_string();
        let start = Instant::now();
        match self.attempt(runner, prefix, TIMEOUT)? {
            Attempt::Passed => {
                runner.print(&format!("{page}: ok, {} s", start.elapsed().as_secs()));
                runner.pass();
            }
            Attempt::Failed(report) => {
                runner.fail(&report);
                runner.repeat_failed(&page, start.elapsed(), |limit| self.attempt(runner, prefix, limit));
            }
        }
        Ok(())
    }

    fn attempt(&self, runner: &Runner, prefix: &Path, limit: Duration) -> Result<Attempt, Error> {
        let scratch = tempfile::tempdir().context(|| "create a temporary directory".into())?;
        let mut shell = runner.confine(&self.shell(prefix, scratch.path(), limit)?);
        // The output goes to files, because a process in the background would keep a pipe open.
        let log = scratch.path().join("stderr");
        let stderr = fs::File::create(&log).context(|| format!("create {}", log.display()))?;
        let status = shell.stdin(Stdio::null()).stderr(stderr).status().context(|| "start bash".into())?;
        let page = self.path.display();
        let differences = self.differences(scratch.path());
        if status.success() && differences.is_empty() {
            return Ok(Attempt::Passed);
        }
        Ok(Attempt::Failed(format!(
            "{page} ({status})\n{differences}--- standard error:\n{}",
            read_text(&log)?
        )))
    }

    /// Prepares a shell that writes the output of each block to a file in `scratch`, named after its line.
    fn shell(&self, prefix: &Path, scratch: &Path, limit: Duration) -> Result<Command, Error> {
        let dir = scratch.join("work");
        fs::create_dir(&dir).context(|| format!("create {}", dir.display()))?;
        for sources in ["bench", "examples"] {
            std::os::unix::fs::symlink(paths::workspace().join(sources), dir.join(sources))
                .context(|| format!("link {sources}"))?;
        }
        let mut script = include_str!("tutorial.bash").to_owned();
        for Step { block, commands, .. } in &self.steps {
            script.push_str(&format!("exec >\"$tutorial_dir/../{}\"\n{}\n", block.line, commands.join("\n")));
        }
        let mut path = std::env::var("PATH").unwrap_or_default();
        // Other pages need not wait for the Python environment.
        if script.contains("python") {
            path = format!("{}:{path}", python::installed()?.bin().display());
        }
        fs::write(scratch.join("script"), script).context(|| "write the script of a tutorial".into())?;
        let mut shell = Command::new("timeout");
        shell
            .args(["--kill-after=60", &(limit.as_secs() + 1).to_string(), "bash", "../script"])
            .current_dir(dir);
        shell.env("PATH", format!("{}/bin:{path}", prefix.display())).env("PYTHONDONTWRITEBYTECODE", "1");
        // Commands that look for local nodes must not find those of other suites.
        shell.env("SCIFS_RUNTIME_DIR", scratch.join("run"));
        // `cargo run` puts the build directory on the loader's path, which users do not have.
        shell.env("PKG_CONFIG_PATH", prefix.join("lib/pkgconfig")).env_remove("LD_LIBRARY_PATH");
        Ok(shell)
    }

    fn differences(&self, scratch: &Path) -> String {
        let mut report = String::new();
        for Step { block, expected, .. } in &self.steps {
            let CodeBlock { line, code, .. } = block;
            let Ok(output) = fs::read(scratch.join(line.to_string())) else {
                report.push_str(&format!("--- the shell exited before line {line}\n"));
                break;
            };
            let output = String::from_utf8_lossy(&output);
            if !output_matches(&expected.join("\n"), &output) {
                report.push_str(&format!("--- line {line} shows:\n{code}--- but the output is:\n{output}\n"));
            }
        }
        report
    }
}

impl<'a> Step<'a> {
    fn parse(block: &'a CodeBlock) -> Self {
        let mut step = Self { block, commands: Vec::new(), expected: Vec::new() };
        for line in block.code.lines() {
            if step.commands.last().is_some_and(|command| command.ends_with('\\')) {
                step.commands.push(line);
            } else if let Some(command) = line.strip_prefix("$ ") {
                step.commands.push(command);
            } else {
                step.expected.push(line);
            }
        }
        step
    }
}

/// Compares output with a pattern. Trailing white space is ignored, because a page cannot show it.
fn output_matches(pattern: &str, output: &str) -> bool {
    let patterns: Vec<_> = pattern.trim_end().lines().map(str::trim_end).collect();
    let lines: Vec<_> = output.trim_end().lines().map(str::trim_end).collect();
    lines_match(&patterns, &lines)
}

fn lines_match(patterns: &[&str], lines: &[&str]) -> bool {
    match patterns {
        [] => lines.is_empty(),
        [WILDCARD, rest @ ..] => (0..=lines.len()).any(|skipped| lines_match(rest, &lines[skipped..])),
        [first, rest @ ..] => {
            !lines.is_empty() && line_matches(first, lines[0]) && lines_match(rest, &lines[1..])
        }
    }
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((start, rest)) = pattern.split_once(WILDCARD) else { return pattern == line };
    let Some(line) = line.strip_prefix(start) else { return false };
    (0..=line.len()).filter_map(|skipped| line.get(skipped..)).any(|tail| line_matches(rest, tail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::scale::Scale;
    use crate::test::suites::Load;

    fn failures(markdown: &str) -> String {
        let page = Page::parse(Path::new("page.md"), markdown);
        let runner =
            Runner::new("xtask/tutorial", Scale::Small, Load::Light, indicatif::ProgressBar::hidden());
        let outcome = runner.execute(|runner| Tutorial::of(&page).unwrap().run(runner, Path::new("/usr")));
        outcome.tally.failures.concat()
    }

    #[test]
    fn wildcards_match_within_a_line_or_whole_lines() {
        assert!(output_matches("took ... µs\n...\nend\n...", "took 5 µs \na\nb\nend\n"));
        assert!(!output_matches("a...b", "a\nb"));
        assert!(!output_matches("a...b", "abc"));
        assert!(!output_matches("...\na", "a\nb"));
        assert!(!output_matches("", "a"));
    }

    #[test]
    fn the_blocks_of_a_page_share_one_shell() {
        let page = "```console\n$ a=1\n```\n```sh\n$ false\n```\n```console\n$ echo $a \\\n  *\n1 bench examples\n```";
        assert_eq!(failures(page), "");
    }

    #[test]
    fn wrong_output_a_failed_command_and_an_early_exit_are_reported() {
        assert!(failures("```console\n$ echo a\nb\n```").contains("the output is:\na"));
        assert!(failures("```console\n$ false\n$ true\n```").contains("exit status 1 from: false"));
        assert!(failures("```console\n$ exit\n```\n```console\n$ true\n```").contains("before line 4"));
    }
}
