//! One network namespace per node, connected to a bridge in the namespace of this process.

use std::fmt;
use std::process::Command;

use rustix::mount::MountFlags;
use scifs_harness::run;

use super::Result;

/// A simulated machine, numbered from zero. Its name also identifies its namespace and bridge port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host(pub(super) usize);

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0 + 1)
    }
}

impl Host {
    pub(super) fn address(self) -> String {
        format!("10.0.0.{}", self.0 + 1)
    }

    /// Returns the option that makes nsenter(1) run a command on this host.
    pub(super) fn nsenter_option(self) -> String {
        format!("--net=/run/netns/{self}")
    }

    /// Attaches the host to the bridge, or detaches it so that its packets vanish without an error.
    pub(super) fn set_connected(self, connected: bool) -> Result {
        ip(&format!("link set {self} {}", if connected { "master bridge0" } else { "nomaster" }))
    }

    /// Restores or blocks the traffic between two hosts.
    pub(super) fn set_reachable(self, peer: Self, reachable: bool) -> Result {
        let action = if reachable { "delete" } else { "add" };
        ip(&format!("-netns {self} route {action} blackhole {}", peer.address()))?;
        ip(&format!("-netns {peer} route {action} blackhole {}", self.address()))
    }
}

/// Creates the network. The caller must have private mount and network namespaces, with which it disappears.
pub(super) fn create(hosts: &[Host]) -> Result {
    std::fs::create_dir_all("/run/netns")?;
    rustix::mount::mount("tmpfs", "/run/netns", "tmpfs", MountFlags::empty(), None)?;
    ip("link add bridge0 up type bridge")?;
    for host in hosts {
        ip(&format!("netns add {host}"))?;
        ip(&format!("link add {host} up master bridge0 type veth peer eth0 netns {host}"))?;
        ip(&format!("-netns {host} address add {}/24 dev eth0", host.address()))?;
        ip(&format!("-netns {host} link set eth0 up"))?;
        ip(&format!("-netns {host} link set lo up"))?;
    }
    Ok(())
}

fn ip(arguments: &str) -> Result {
    run(Command::new("ip").args(arguments.split(' ')))?;
    Ok(())
}
