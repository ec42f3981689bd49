//! Node configuration, and opening the configured fabric.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::{NodeError, address};
use crate::NodeId;
use crate::auth::Secret;
use crate::cluster::{Address, DataVersion, Discovery, SavePoint};
use crate::limits::NODE_NAME_BYTES_MAX;
use crate::metrics::Registry;
use crate::verbs::rdma::{RdmaFabric, RdmaOptions};
use crate::verbs::tcp::TcpFabric;
use crate::verbs::{Fabric, FabricConfig, FabricError, Guests};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FabricKind {
    Tcp,
    Verbs,
    /// Verbs without one-sided operations.
    VerbsSend,
}

impl FabricKind {
    /// Returns the corresponding value of the `fabric=` option.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Verbs => "verbs",
            Self::VerbsSend => "verbs-send",
        }
    }
}

/// A node's settings, from the command line and the configuration file.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub name: String,
    /// The listen address. `None` picks a local address that the seeds can reach, and falls back to an
    /// ephemeral port if the default is in use.
    pub listen: Option<String>,
    /// The members to join. `cluster/FOUNDING.md` says when the node founds a cluster instead.
    pub join: Vec<String>,
    pub founding: FoundingConfig,
    pub fabric: FabricKind,
    pub rdma: RdmaOptions,
    pub memory_bytes: u64,
    pub secret: Option<Secret>,
    pub spin_us: u64,
    /// See [`FabricConfig::lanes`].
    pub lanes: u8,
    /// See [`FabricConfig::encrypts_lanes`].
    pub encrypts_lanes: bool,
    /// A member is declared dead after this much silence.
    pub failure_timeout: Duration,
    /// Maximum number of voters: 1, 3 or 5.
    pub voters_max: u8,
    /// See `Member::is_persistent`.
    pub is_persistent: bool,
    /// See `Member::is_client`.
    pub is_client: bool,
}

/// What decides, beside `join`, whether a node founds a cluster. See the fields of [`Discovery`].
#[derive(Clone, Debug, Default)]
pub struct FoundingConfig {
    pub remembered: Vec<String>,
    pub dead: Vec<String>,
    pub data: DataVersion,
    pub saved: Option<SavePoint>,
}

impl NodeConfig {
    pub(super) fn check(&self) -> Result<(), NodeError> {
        if self.name.is_empty() || self.name.len() > NODE_NAME_BYTES_MAX {
            return Err(NodeError::Name { name: self.name.clone(), max: NODE_NAME_BYTES_MAX });
        }
        if self.name.chars().any(char::is_control) {
            return Err(NodeError::NameControlCharacters(self.name.clone()));
        }
        Ok(())
    }

    /// Opens the fabric and listens.
    pub(super) fn open_fabric(
        &self,
        id: NodeId,
        registry: &Registry,
        guests: Option<Arc<dyn Guests>>,
    ) -> Result<Arc<dyn Fabric>, FabricError> {
        let open_at = |listen: &str| self.open_at(id, registry, listen, guests.clone());
        if let Some(listen) = &self.listen {
            return open_at(listen);
        }
        let default = address::default_listen_address(&self.join);
        open_at(&default.to_string()).or_else(|error| match error {
            FabricError::Listen { .. } => open_at(&SocketAddr::new(default.ip(), 0).to_string()),
            other => Err(other),
        })
    }

    /// Returns where the first incarnation, which listens on `own`, looks for its cluster.
    pub(super) fn discovery(&self, own: &Address) -> Discovery {
        let identify =
            |texts: &[String]| texts.iter().map(|text| address::identify(text, own.is_loopback())).collect();
        Discovery {
            listed: identify(&self.join),
            remembered: identify(&self.founding.remembered),
            dead: identify(&self.founding.dead),
            data: self.founding.data,
            saved: self.founding.saved,
            former_cluster: None,
        }
    }

    fn open_at(
        &self,
        id: NodeId,
        registry: &Registry,
        listen: &str,
        guests: Option<Arc<dyn Guests>>,
    ) -> Result<Arc<dyn Fabric>, FabricError> {
        let config = FabricConfig {
            listen: listen.into(),
            secret: self.secret.clone(),
            spin_us: self.spin_us,
            lanes: self.lanes,
            encrypts_lanes: self.encrypts_lanes,
            // Connections time out before members do, which leaves time to reconnect.
            liveness_timeout_ms: (self.failure_timeout.as_millis() as u64 / 2).max(1),
            one_sided: self.fabric != FabricKind::VerbsSend,
            rdma: self.rdma.clone(),
            guests,
            ..FabricConfig::new(id)
        };
        Ok(match self.fabric {
            FabricKind::Tcp => TcpFabric::new(config)?,
            FabricKind::Verbs | FabricKind::VerbsSend => RdmaFabric::new(config, registry)?,
        })
    }
}
