//! The names and settings of a job's hosts.

use std::fs;
use std::net::Ipv6Addr;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use scifs_control::options::Size;

use super::error::HostsError;

// A doc comment would replace the description of the commands.
#[derive(Clone, Debug, clap::Args)]
pub struct HostList {
    /// Use this machine and these others, which need only sshd and FUSE; separate them with commas.
    /// HOST:memory=SIZE overrides -o memory= on one host, and HOST:slots=N confines the job to N of its CPUs. Use
    /// the name localhost for this machine
    #[arg(long, value_name = "[USER@]HOST", value_delimiter = ',', value_hint = clap::ValueHint::Hostname)]
    hosts: Vec<String>,
    /// Like --hosts, with one on each line, which memory=SIZE and slots=N may follow. Comments after # and other
    /// settings are ignored
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    hostfile: Option<PathBuf>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ListedHost {
    pub(super) name: String,
    pub(super) settings: HostSettings,
}

/// What the user has chosen for one host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HostSettings {
    /// A valid size, which only the host itself can compare with its memory.
    memory: Option<String>,
    /// The most CPUs that the job may use.
    slots: Option<NonZeroUsize>,
}

impl HostSettings {
    /// Applies a word of the form `NAME=value`. Returns whether the name is known.
    fn apply(&mut self, host: &str, setting: &str) -> Result<bool, HostsError> {
        match setting.split_once('=') {
            Some(("memory", size)) => {
                Size::parse(size).map_err(|source| HostsError::Memory { host: host.into(), source })?;
                self.memory = Some(size.into());
            }
            Some(("slots", count)) => {
                let invalid = |_| HostsError::Slots { host: host.into(), count: count.into() };
                self.slots = Some(count.parse().map_err(invalid)?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Adds the settings of a later mention of the same machine. Those of the earlier one prevail.
    pub(super) fn complete(&mut self, later: &Self) {
        self.memory = self.memory.take().or_else(|| later.memory.clone());
        self.slots = self.slots.or(later.slots);
    }

    pub(super) fn slots(&self) -> Option<NonZeroUsize> {
        self.slots
    }

    /// Returns the mount options that follow those of the job.
    pub(super) fn options(&self) -> Vec<String> {
        self.memory.iter().map(|size| format!("memory={size}")).collect()
    }
}

impl HostList {
    pub fn is_given(&self) -> bool {
        !self.hosts.is_empty() || self.hostfile.is_some()
    }

    /// Returns each name once. The files of batch systems repeat a host for each of its cores.
    pub(super) fn read(&self) -> Result<Vec<ListedHost>, HostsError> {
        let mut listed = self.hosts.iter().map(|text| parse_argument(text)).collect::<Result<Vec<_>, _>>()?;
        if let Some(path) = &self.hostfile {
            let text =
                fs::read_to_string(path).map_err(|source| HostsError::File { path: path.clone(), source })?;
            let in_file = parse_file(&text)?;
            if in_file.is_empty() {
                return Err(HostsError::EmptyFile(path.clone()));
            }
            listed.extend(in_file);
        }
        let mut hosts: Vec<ListedHost> = Vec::new();
        for host in listed {
            if !is_destination(&host.name) {
                return Err(HostsError::Name(host.name));
            }
            match hosts.iter_mut().find(|earlier| earlier.name == host.name) {
                Some(earlier) => earlier.settings.complete(&host.settings),
                None => hosts.push(host),
            }
        }
        Ok(hosts)
    }
}

/// Parses `HOST[:NAME=value]...`. An IPv6 address has colons too, but no equals sign.
fn parse_argument(text: &str) -> Result<ListedHost, HostsError> {
    let name_end = text.find('=').and_then(|equals| text[..equals].rfind(':'));
    let (name, rest) = text.split_at(name_end.unwrap_or(text.len()));
    let mut settings = HostSettings::default();
    for setting in rest.split(':').skip(1) {
        if !settings.apply(name, setting)? {
            return Err(HostsError::Setting { host: name.into(), setting: setting.into() });
        }
    }
    Ok(ListedHost { name: name.into(), settings })
}

fn parse_file(text: &str) -> Result<Vec<ListedHost>, HostsError> {
    let mut hosts = Vec::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(first) = words.next() else { continue };
        let mut host = parse_argument(first)?;
        for word in words {
            if word.contains('=') && !word.starts_with('-') {
                // The settings of other launchers are ignored.
                host.settings.apply(&host.name, word)?;
            } else {
                // The word stays a part of the name, which is then refused.
                host.name = format!("{} {word}", host.name);
            }
        }
        hosts.push(host);
    }
    Ok(hosts)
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
        let expected =
            [with_slots(host("bob", None), 4), host("alice@carol", None), host("dave -oUser=root", None)];
        assert_eq!(parse_file(text).unwrap(), expected);
    }

    fn host(name: &str, memory: Option<&str>) -> ListedHost {
        ListedHost {
            name: name.into(),
            settings: HostSettings { memory: memory.map(Into::into), slots: None },
        }
    }

    fn with_slots(mut host: ListedHost, slots: usize) -> ListedHost {
        host.settings.slots = NonZeroUsize::new(slots);
        host
    }

    #[test]
    fn settings_may_follow_any_name() {
        for name in ["bob", "alice@fd00::2", "fd00::", "::1"] {
            assert_eq!(parse_argument(name).unwrap(), host(name, None));
            assert_eq!(parse_argument(&format!("{name}:memory=64G")).unwrap(), host(name, Some("64G")));
            let both = [with_slots(host(name, Some("80%")), 2)];
            assert_eq!(parse_file(&format!("{name} slots=2 memory=80%")).unwrap(), both);
            assert_eq!([parse_argument(&format!("{name}:slots=2:memory=80%")).unwrap()], both);
        }
    }

    #[test]
    fn a_wrong_setting_is_refused_with_its_host() {
        for text in
            ["bob:memory=", "bob:memory=lots", "bob:memory=1G,state=/", "bob:memroy=1G", "bob:memory=1G:"]
        {
            assert!(parse_argument(text).unwrap_err().to_string().starts_with("bob: "), "{text}");
        }
        for line in ["bob memory=101%", "bob slots=0", "bob slots=all"] {
            assert!(parse_file(line).unwrap_err().to_string().starts_with("bob: "), "{line}");
        }
    }

    #[test]
    fn the_first_setting_of_a_repeated_host_prevails() {
        let hosts = ["bob", "bob:memory=1G", "bob:memory=2G"].map(Into::into).into();
        assert_eq!(HostList { hosts, hostfile: None }.read().unwrap(), [host("bob", Some("1G"))]);
    }
}
