//! Chooses an address for each host that all others can reach.
//!
//! The names that ssh uses are of no help: they may be aliases, or lead through a jump host. Each host lists its
//! own addresses instead, and the others try them.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use scifs_command::CliError;

use super::error::{Outcome, require_all};
use super::protocol::{Request, Target};
use super::session::{Session, on_each};
use crate::cluster::{Address, Key, Network};

/// The timeouts of the rounds of probes. The first is short, because many hosts have some address that drops
/// packets. The second allows for a lost one.
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(200), Duration::from_millis(2500)];
/// Bounds the probes for a host with many containers.
const CANDIDATES_MAX: usize = 12;

/// An address that a host's node could listen on.
struct Candidate {
    /// The index of the host.
    host: usize,
    address: Address,
    target: Target,
    /// Describes the first failure to reach it in the latest round.
    failure: Option<String>,
}

pub(super) fn choose(sessions: &mut [Session], network: &Network) -> Result<Vec<Outcome<Address>>, CliError> {
    let ssh_ends: Vec<_> = sessions.iter().flat_map(|session| session.facts().ssh_ends.clone()).collect();
    let wanted = network.addresses_of_interface()?;
    let is_alone = sessions.len() == 1;
    let listening = on_each(sessions, |host, session| {
        let mut addresses = rank_addresses(&session.facts().addresses, wanted.as_deref(), &ssh_ends);
        if is_alone {
            addresses.sort_by_key(|address| !address.ip.is_loopback());
        }
        if addresses.is_empty() {
            return Err(
                "it has no address on the network of --interface; choose another, or leave it out".into()
            );
        }
        let key = Key::random().map_err(|error| error.to_string())?;
        let port = session.ask(&Request::Listen { network: network.clone(), key })?;
        let candidate = |address: Address| {
            let target = Target { address: SocketAddr::new(address.ip, port), key };
            Candidate { host, address, target, failure: None }
        };
        Ok(addresses.into_iter().take(CANDIDATES_MAX).map(candidate).collect::<Vec<_>>())
    });
    let mut candidates = Vec::new();
    let mut outcomes = Vec::new();
    for Outcome { host, result } in listening {
        outcomes.push(Outcome { host, result: result.map(|own| candidates.extend(own)) });
    }
    for timeout in TIMEOUTS {
        probe(sessions, &mut candidates, timeout)?;
        if candidates.iter().all(|candidate| best(&candidates, candidate.host).is_ok()) {
            break;
        }
    }
    require_all(on_each(sessions, |_, session| session.reset()))?;
    let conclude = |(index, Outcome { host, result }): (usize, Outcome<()>)| Outcome {
        host,
        result: result.and_then(|()| best(&candidates, index)),
    };
    Ok(outcomes.into_iter().enumerate().map(conclude).collect())
}

/// Returns a host's addresses from the best to the worst. `wanted` has those of `--interface` on rank 0.
fn rank_addresses(all: &[Address], wanted: Option<&[Address]>, ssh_ends: &[IpAddr]) -> Vec<Address> {
    let mut addresses = all.to_vec();
    if let Some(wanted) = wanted {
        // Interfaces of one network have different names on different hardware. The name counts if there is a
        // router between the hosts.
        let is_near = |address: &Address| wanted.iter().any(|first| first.is_in_subnet(address.ip));
        if all.iter().any(is_near) {
            addresses.retain(is_near);
        } else {
            addresses.retain(|address| wanted.iter().any(|first| first.interface == address.interface));
        }
    }
    addresses.sort_by_key(|address| {
        let is_used_by_ssh = ssh_ends.iter().any(|end| address.is_in_subnet(*end));
        (address.ip.is_loopback(), Reverse(address.megabits), !is_used_by_ssh, address.ip.is_ipv6())
    });
    addresses
}

/// Has every host that has candidates try those of the others.
fn probe(sessions: &mut [Session], candidates: &mut [Candidate], timeout: Duration) -> Result<(), CliError> {
    let answers = require_all(on_each(sessions, |source, session| {
        if !candidates.iter().any(|candidate| candidate.host == source) {
            return Ok(Vec::new());
        }
        let targets = candidates.iter().filter(|it| it.host != source).map(|it| it.target).collect();
        session.ask::<Vec<Result<(), String>>>(&Request::Probe { targets, timeout })
    }))?;
    for candidate in candidates.iter_mut() {
        candidate.failure = None;
    }
    for (source, results) in answers.into_iter().enumerate() {
        for (candidate, result) in candidates.iter_mut().filter(|it| it.host != source).zip(results) {
            if let Err(error) = result {
                let attempt =
                    format!("from {} to {}: {error}", sessions[source].name(), candidate.target.address);
                candidate.failure.get_or_insert(attempt);
            }
        }
    }
    Ok(())
}

fn best(candidates: &[Candidate], host: usize) -> Result<Address, String> {
    let mut failures = Vec::new();
    for candidate in candidates.iter().filter(|candidate| candidate.host == host) {
        match &candidate.failure {
            None => return Ok(candidate.address.clone()),
            // Loopback comes last, and works only between containers that share a network.
            Some(_) if candidate.address.ip.is_loopback() && !failures.is_empty() => {}
            Some(failure) => failures.push(failure.as_str()),
        }
    }
    Err(format!(
        "not all hosts can reach its TCP port ({}); pass --ports with a port that the firewalls let through, or \
         choose another --interface",
        failures.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(interface: &str, ip: &str, megabits: u32) -> Address {
        Address { interface: interface.into(), ip: ip.parse().unwrap(), prefix: 24, megabits }
    }

    fn order(wanted: Option<&[Address]>) -> Vec<String> {
        let all = [
            address("lo", "127.0.0.1", 0),
            address("vpn", "100.64.0.2", 0),
            address("eno1", "10.1.0.2", 1000),
            address("eno2", "10.2.0.2", 1000),
            address("ib0", "10.3.0.2", 100_000),
        ];
        rank_addresses(&all, wanted, &["10.2.0.1".parse().unwrap()])
            .into_iter()
            .map(|it| it.interface)
            .collect()
    }

    #[test]
    fn prefers_the_fastest_network_and_then_that_of_ssh() {
        assert_eq!(order(None), ["ib0", "eno2", "eno1", "vpn", "lo"]);
    }

    #[test]
    fn an_interface_is_matched_by_its_subnet_before_its_name() {
        assert_eq!(order(Some(&[address("eno2", "10.1.0.1", 0)])), ["eno1"]);
        assert_eq!(order(Some(&[address("eno2", "10.9.0.1", 0)])), ["eno2"]);
        assert_eq!(order(Some(&[address("eth7", "10.9.0.1", 0)])), [""; 0]);
    }
}
