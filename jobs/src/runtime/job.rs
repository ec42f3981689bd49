//! Where the ranks of a runtime's job run.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use scifs_command::CliError;
use scifs_control::mounts;
use serde::{Deserialize, Serialize};

use super::Runtime;
use crate::Site;
use crate::error::{IoContext, JobError};
use crate::monitor::LocalNode;
use crate::rendezvous::Place;
use crate::temporary::TemporaryCluster;

/// One launcher's part of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    pub(super) id: u64,
    /// Describes the launcher's process.
    pub(super) launcher: String,
    pub(super) cluster: Cluster,
    /// The addresses of each of this launcher's ranks, after [`Job::listen`]. Rank 0 has none.
    pub(super) endpoints: Vec<Vec<SocketAddr>>,
    /// Their sockets, by rank. Only the launcher has them.
    #[serde(skip)]
    pub(super) listeners: BTreeMap<u32, Arc<TcpListener>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Cluster {
    /// The launcher runs all ranks.
    Temporary(TemporaryCluster),
    /// The launcher runs one rank.
    Mounted(Membership),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Membership {
    /// The directory given with `--mount`.
    pub(super) dir: PathBuf,
    pub(super) place: Place,
    /// A persistent heap, relative to `dir`.
    pub(super) heap_file: Option<PathBuf>,
    /// The supervisor of a restartable job watches the node, and pauses and kills this launcher.
    pub(super) is_supervised: bool,
    /// The cluster ends when the ranks do, so that removing their files would only take time.
    pub(super) ends_cluster: bool,
}

impl Job {
    /// Checks the options. Without a `heap_file`, the job gets a heap that ends with it.
    pub fn new<R: Runtime>(site: &Site, heap_file: Option<&Path>) -> Result<Self, CliError> {
        let id = crate::random_id()?;
        let cluster = match (site.nodes, site.mount_or_inherited()) {
            (Some(nodes), _) => {
                let name = format!("{}-{id:016x}", R::NAME);
                Cluster::Temporary(TemporaryCluster::new(&name, nodes, &site.options)?)
            }
            (None, Some(_)) if site.has_stray_options() => return Err(JobError::OptionsWithoutNodes.into()),
            (None, Some(dir)) => Cluster::Mounted(membership(site, heap_file, &dir, id)?),
            (None, None) => return Err(JobError::NoCluster.into()),
        };
        Ok(Self::of_this_process(id, cluster))
    }

    pub(super) fn of_this_process(id: u64, cluster: Cluster) -> Self {
        let launcher = crate::describe_process(std::process::id());
        Self { id, launcher, cluster, endpoints: Vec::new(), listeners: BTreeMap::new() }
    }

    /// Gives each of this launcher's ranks a TCP port to which rank 0 can connect.
    pub fn listen(&mut self, site: &Site) -> Result<(), CliError> {
        let (ranks, node_ip) = match &self.cluster {
            Cluster::Temporary(cluster) => (0..cluster.nodes(), Some(IpAddr::from(Ipv4Addr::LOCALHOST))),
            Cluster::Mounted(Membership { dir, place, .. }) => {
                (place.rank..place.rank + 1, LocalNode::of(dir).ip())
            }
        };
        for rank in ranks {
            if rank == 0 {
                self.endpoints.push(Vec::new());
                continue;
            }
            let (listener, addresses) = site.network.listen_beside_node(node_ip)?;
            self.listeners.insert(rank, Arc::new(listener));
            self.endpoints.push(addresses);
        }
        Ok(())
    }

    /// Returns the random number of this launcher. That of rank 0 identifies the run.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the number of ranks in the job.
    pub fn size(&self) -> u32 {
        match &self.cluster {
            Cluster::Temporary(cluster) => cluster.nodes(),
            Cluster::Mounted(membership) => membership.place.size,
        }
    }

    /// Returns the lowest rank that this launcher runs.
    pub fn first_rank(&self) -> u32 {
        match &self.cluster {
            Cluster::Temporary(_) => 0,
            Cluster::Mounted(membership) => membership.place.rank,
        }
    }

    /// Returns whether `--hosts` has started this launcher.
    pub(super) fn is_on_hosts(&self) -> bool {
        matches!(&self.cluster, Cluster::Mounted(membership) if membership.ends_cluster)
    }

    /// Returns whether the job goes on if this launcher's rank ends.
    pub(super) fn is_dispensable<R: Runtime>(&self) -> bool {
        R::FOLLOWS_ROSTER && self.is_on_hosts() && self.first_rank() > 0
    }

    /// Returns whether the heap outlives the processes of the ranks.
    pub fn has_lasting_heap(&self) -> bool {
        matches!(&self.cluster, Cluster::Mounted(membership) if membership.heap_file.is_some())
    }
}

fn membership(site: &Site, heap_file: Option<&Path>, dir: &Path, id: u64) -> Result<Membership, CliError> {
    let place = site.place(&format!("{id:016x}"))?;
    if mounts::containing(dir).map_err(CliError::MountTable)?.is_none() {
        return Err(JobError::NotMounted { path: dir.into() }.into());
    }
    let dir = std::path::absolute(dir).context("resolve", dir)?;
    let relative = |path: &Path| match dir.join(path).strip_prefix(&dir) {
        Ok(relative) => Ok(relative.to_owned()),
        Err(_) => Err(JobError::HeapOutside { path: path.into(), dir: dir.clone() }),
    };
    let heap_file = heap_file.map(relative).transpose()?;
    Ok(Membership { dir, place, heap_file, is_supervised: false, ends_cluster: site.is_on_hosts() })
}
