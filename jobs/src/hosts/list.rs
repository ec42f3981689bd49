//! The names of a job's hosts.

use std::fs;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use super::error::HostsError;

// A doc comment would replace the description of the commands.
#[derive(Clone, Debug, clap::Args)]
pub struct HostList {
    /// Use this machine and these others, which need only sshd and FUSE; separate them with commas
    #[arg(long, value_name = "[USER@]HOST", value_delimiter = ',', value_hint = clap::ValueHint::Hostname)]
    hosts: Vec<String>,
    /// Like --hosts, with one on each line. Comments after # and settings such as slots=4 are ignored
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    hostfile: Option<PathBuf>,
}

impl HostList {
    pub fn is_given(&self) -> bool {
        !self.hosts.is_empty() || self.hostfile.is_some()
    }

    /// Returns each name once. The files of batch systems repeat a host for each of its cores.
    pub(super) fn names(&self) -> Result<Vec<String>, HostsError> {
        let mut listed = self.hosts.clone();
        if let Some(path) = &self.hostfile {
            let text =
                fs::read_to_string(path).map_err(|source| HostsError::File { path: path.clone(), source })?;
            let in_file = parse_file(&text);
            if in_file.is_empty() {
                return Err(HostsError::EmptyFile(path.clone()));
            }
            listed.extend(in_file);
        }
        let mut names = Vec::new();
        for name in listed {
            if !is_destination(&name) {
                return Err(HostsError::Name(name));
            }
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Ok(names)
    }
}

fn parse_file(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(first) = words.next() else { continue };
        // Any other word stays a part of the name, which is then refused.
        let rest = words.filter(|word| word.starts_with('-') || !word.contains('='));
        names.push([first].into_iter().chain(rest).collect::<Vec<_>>().join(" "));
    }
    names
}

/// Admits only characters that mean nothing to a shell, because ssh puts the name into a `ProxyCommand`.
fn is_destination(name: &str) -> bool {
    let is_word = |word: &str| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | '+');
        !word.is_empty() && !word.starts_with('-') && word.chars().all(is_plain)
    };
    let mut parts = name.rsplit('@');
    let host = parts.next().unwrap_or_default();
    (is_word(host) || host.parse::<Ipv6Addr>().is_ok()) && parts.all(is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_carry_an_option_or_a_command() {
        for name in ["bob", "alice@carol.example.org", "10.0.0.2", "alice@fd00::2", "alice@realm@node_1"] {
            assert!(is_destination(name), "{name}");
        }
        for name in
            ["", "-F", "-l@bob", "a@-J", "a;id", "$(id)", "`id`@bob", "a b", "a\nb", "@bob", "bob:22", "%d"]
        {
            assert!(!is_destination(name), "{name}");
        }
    }

    #[test]
    fn reads_the_files_of_mpirun() {
        let text = "# The lab\nbob slots=4 max_slots=8\n\n  alice@carol # slow\r\ndave -oUser=root\n";
        assert_eq!(parse_file(text), ["bob", "alice@carol", "dave -oUser=root"]);
    }
}
