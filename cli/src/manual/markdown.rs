//! Generates the reference pages in `docs/reference` from the texts that `--help` prints.

use clap::{Arg, Command};

use crate::{groups, help};
use scifs_control::exit::Exit;

const NOTICE: &str =
    "<!-- `cargo xtask manual` generates this page from the help texts. Do not edit it. -->\n";
const COLUMNS: usize = 110;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum Page {
    Commands,
    Options,
}

pub(super) fn render(page: Page) -> String {
    let blocks = match page {
        Page::Commands => commands_page(),
        Page::Options => options_page(),
    };
    blocks.join("\n")
}

fn commands_page() -> Vec<String> {
    let mut root = crate::command().after_long_help(help::EXAMPLES);
    root.build();
    let mut commands = vec![&root];
    commands.extend(groups::in_order(&root).flat_map(leaves));
    let index: String = commands.iter().copied().map(index_row).collect();
    let mut blocks = vec![
        "# Commands\n".into(),
        NOTICE.into(),
        "`scifs COMMAND --help` prints the same descriptions. The values of `-o` are in \
         [Options](options.md).\n"
            .into(),
        format!("| Command | Purpose |\n|---|---|\n{index}"),
    ];
    blocks.extend(commands.into_iter().flat_map(command_section));
    blocks.push("## Exit codes\n".into());
    blocks.push(Exit::TABLE.iter().map(|(exit, meaning)| item(&exit.code().to_string(), meaning)).collect());
    blocks
}

/// Returns the visible commands at or below `command` that have no subcommands themselves.
fn leaves(command: &Command) -> Vec<&Command> {
    if !command.has_subcommands() {
        return vec![command];
    }
    command.get_subcommands().filter(|command| !command.is_hide_set()).flat_map(leaves).collect()
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

fn index_row(command: &Command) -> String {
    let name = full_name(command);
    let about = command.get_about().unwrap_or_default().to_string();
    format!("| [`{name}`](#{}) | {} |\n", name.replace(' ', "-"), escape(&about))
}

fn command_section(command: &Command) -> Vec<String> {
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let mut blocks = vec![format!("## {}\n", full_name(command)), preformatted(&usage.join("\n"))];
    let about = command.get_long_about().or(command.get_about()).unwrap_or_default().to_string();
    for paragraph in about.split("\n\n") {
        blocks.push(wrap(&escape(paragraph), ""));
    }
    let arguments: String = command.get_arguments().filter(|arg| is_listed(arg)).map(argument_item).collect();
    if !arguments.is_empty() {
        blocks.push(arguments);
    }
    match command.get_after_long_help().or(command.get_after_help()).map(ToString::to_string).as_deref() {
        Some(help::NODE_OPTIONS) => blocks.push("See the [node options](options.md#node-options).\n".into()),
        Some(examples) => blocks.push(preformatted(examples)),
        None => {}
    }
    blocks
}

fn is_listed(argument: &Arg) -> bool {
    !argument.is_hide_set() && argument.get_id() != "help"
}

fn argument_item(argument: &Arg) -> String {
    let term = match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(_)) => format!("-{short}, {argument}"),
        _ => argument.to_string(),
    };
    let help = argument.get_long_help().or(argument.get_help()).unwrap_or_default().to_string();
    let mut sentences: Vec<_> =
        help.split("\n\n").map(|text| text.trim_end_matches('.').to_owned()).collect();
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let names: Vec<_> = values.iter().map(|value| value.get_name()).collect();
        if !names.is_empty() {
            sentences.push(format!("Values: `{}`", names.join("`, `")));
        }
        if let [default] = argument.get_default_values() {
            sentences.push(format!("Default: `{}`", default.display()));
        }
    }
    item(&term, &format!("{}.", sentences.join(". ")))
}

fn options_page() -> Vec<String> {
    let mount_only = help::MOUNT_OPTIONS.trim_start_matches(help::NODE_OPTIONS).trim_start();
    vec![
        "# Options\n".into(),
        NOTICE.into(),
        "Options follow `-o` and are separated by commas, as in `scifs /dsm -o memory=8G,allow_other`.\n"
            .into(),
        "## Node options\n".into(),
        "These apply to a mount and to [`scifs node`](commands.md#scifs-node).\n".into(),
        definitions(super::strip_heading(help::NODE_OPTIONS)),
        "## Mount options\n".into(),
        definitions(super::strip_heading(mount_only)),
        "## Extended attributes\n".into(),
        "Read them with `getfattr -n NAME PATH`, and set them with `setfattr -n NAME -v VALUE PATH`.\n"
            .into(),
        definitions(help::ATTRIBUTES),
        "## Environment variables\n".into(),
        definitions(help::ENVIRONMENT),
        "## Files\n".into(),
        definitions(help::FILES),
    ]
}

/// Converts a two-column table of [`help`] into a list. A line that is indented deeply continues a row.
fn definitions(table: &str) -> String {
    let rows = table.replace("\n    ", " ");
    rows.lines().map(str::trim).map(definition).collect()
}

/// Converts a row whose first column is one word, or several that are separated by commas.
fn definition(row: &str) -> String {
    let mut spaces = row.match_indices(' ').map(|(offset, _)| offset);
    let end = spaces.find(|&offset| !row[..offset].ends_with(',')).unwrap_or(row.len());
    item(&row[..end], &row[end..])
}

fn item(term: &str, description: &str) -> String {
    wrap(&format!("- **`{term}`**: {}", escape(description)), "  ")
}

fn preformatted(text: &str) -> String {
    format!("```text\n{text}\n```\n")
}

/// Escapes the characters that Markdown would interpret, except between backticks.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut in_code = false;
    for character in text.chars() {
        if character == '`' {
            in_code = !in_code;
        } else if !in_code && "\\<>*|~".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

fn wrap(text: &str, indent: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        // At the start of a line, a word such as "-" or "1." would begin a list.
        let may_start_line = word.contains(char::is_alphabetic);
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < COLUMNS || !may_start_line => line.extend([" ", word]),
            Some(_) => lines.push(format!("{indent}{word}")),
            None => lines.push(word.into()),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_may_have_several_terms_and_lines() {
        let table = "  a=x|y  one <N>\n         or `<M>`\n  b, c\n         two\n";
        assert_eq!(definitions(table), "- **`a=x|y`**: one \\<N\\> or `<M>`\n- **`b, c`**: two\n");
    }

    #[test]
    fn every_listed_argument_has_a_description() {
        for command in leaves(&crate::command()) {
            for argument in command.get_arguments().filter(|argument| is_listed(argument)) {
                assert!(argument.get_help().is_some(), "{} of {}", argument.get_id(), command.get_name());
            }
        }
    }
}
