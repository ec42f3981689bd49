//! Groups the subcommands by task in the help, which clap would print as one list.

use clap::Command;

struct Group {
    heading: &'static str,
    names: &'static [&'static str],
}

const GROUPS: [Group; 4] = [
    Group { heading: "Run jobs", names: &["spread", "java", "run", "with-cluster", "exec"] },
    Group {
        heading: "Work with files",
        names: &["create", "stat", "watch", "check", "checkpoint", "restore", "heap", "nbd"],
    },
    Group {
        heading: "Manage a cluster",
        names: &["dev", "node", "resize", "umount", "leave", "drain", "shutdown", "recover"],
    },
    Group {
        heading: "Inspect and get help",
        names: &["doctor", "status", "top", "dashboard", "hot", "ping", "manual", "completions"],
    },
];

/// Makes the help of `root` list its subcommands in groups.
pub(crate) fn apply(root: Command) -> Command {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for Group { heading, names } in GROUPS {
        template += &format!("{header}{heading}:{header:#}\n");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about).unwrap_or_default();
            template += &format!("  {literal}{name:<12}{literal:#}  {about}\n");
        }
        template.push('\n');
    }
    template += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// Returns the visible subcommands of `root` in the order of the help.
pub(crate) fn in_order(root: &Command) -> impl Iterator<Item = &Command> {
    GROUPS.iter().flat_map(|group| group.names).filter_map(|name| root.find_subcommand(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = crate::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped = GROUPS.map(|group| group.names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn the_short_help_fits_50_lines_of_80_columns() {
        let help = crate::command().term_width(80).render_help().to_string();
        assert!(help.lines().count() <= 50, "{help}");
        for line in help.lines() {
            assert!(line.len() <= 80, "{line}");
        }
    }
}
