//! A trial cluster, of nodes without mounts inside the helpers. It shows whether a transport works, and how fast.

use scifs_command::CliError;
use scifs_control::options::Options;
use scios::node::{FabricKind, RoundTrips};

use super::error::{HostsError, Outcome, require_all};
use super::protocol::{Request, TrialNode};
use super::session::{Session, on_each};
use crate::cluster::{Address, Key, Network};
use crate::memory::with_any_size;

pub(super) struct Transport {
    /// The user's mount options, and the one that selects the transport.
    pub(super) options: Vec<String>,
    pub(super) is_rdma: bool,
    /// Why RDMA is not used, although some host has a device for it.
    obstacle: Option<String>,
}

impl Transport {
    pub(super) fn describe(&self, own: &Address) -> String {
        let network = format!("{}, {}", own.interface, own.ip);
        match &self.obstacle {
            Some(obstacle) => {
                format!("TCP ({network}), because RDMA does not work ({obstacle})")
            }
            None if self.is_rdma => format!("RDMA ({network}), which is not encrypted"),
            None => format!("TCP ({network})"),
        }
    }
}

/// Chooses RDMA if every host can exchange a page with every other that way, unless the user has chosen.
pub(super) fn choose_transport(
    sessions: &mut [Session],
    addresses: &[Address],
    network: &Network,
    options: &[String],
) -> Result<Transport, CliError> {
    let given = Options::load(&with_any_size(options), None)?;
    let mut transport =
        Transport { options: options.into(), is_rdma: given.fabric != FabricKind::Tcp, obstacle: None };
    let has_device = |session: &Session| session.facts().has_rdma_device;
    if given.is_fabric_chosen || sessions.len() == 1 || !sessions.iter().any(has_device) {
        return Ok(transport);
    }
    if let Some(session) = sessions.iter().find(|session| !has_device(session)) {
        transport.obstacle = Some(format!("{} has no device", session.name()));
        return Ok(transport);
    }
    let with_rdma = [options, &["fabric=verbs".into()]].concat();
    let tried = form(sessions, addresses, network, &with_rdma, Key::random()?)
        .and_then(|()| require_all(on_each(sessions, |_, session| ping(session))));
    require_all(on_each(sessions, |_, session| session.reset()))?;
    match tried {
        Ok(_) => transport = Transport { options: with_rdma, is_rdma: true, obstacle: None },
        Err(error) => transport.obstacle = error.to_string().lines().next().map(Into::into),
    }
    Ok(transport)
}

/// Starts the nodes, which run until their helpers are reset.
pub(super) fn form(
    sessions: &mut [Session],
    addresses: &[Address],
    network: &Network,
    options: &[String],
    secret: Key,
) -> Result<(), HostsError> {
    let start = |rank: usize, session: &mut Session, join: Option<&String>| {
        session.ask::<String>(&Request::Join(TrialNode {
            name: node_name(rank),
            listen: addresses[rank].ip,
            network: network.clone(),
            options: options.into(),
            secret,
            join: join.cloned(),
        }))
    };
    let first = Outcome { host: sessions[0].name().into(), result: start(0, &mut sessions[0], None) };
    let founder = require_all(vec![first])?.pop();
    require_all(on_each(&mut sessions[1..], |index, session| start(index + 1, session, founder.as_ref())))?;
    Ok(())
}

pub(super) fn node_name(rank: usize) -> String {
    format!("rank-{rank}")
}

/// Measures the round trips to the members that a host's node knows. Those include all that joined before it.
pub(super) fn ping(session: &mut Session) -> Result<Vec<RoundTrips>, String> {
    let trips: Vec<RoundTrips> = session.ask(&Request::Ping)?;
    for trip in &trips {
        if let Some(error) = &trip.error {
            return Err(format!("cannot reach {}: {error}", trip.member));
        }
    }
    Ok(trips)
}
