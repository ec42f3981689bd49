//! How long a job with `--hosts` waits for a silent host. Every other limit follows from this.

use std::time::Duration;

use scifs_command::CliError;
use scifs_control::options::Options;
use scios::limits::FAILURE_TIMEOUT_MS_MAX;
use serde::{Deserialize, Serialize};

use crate::memory::with_any_size;

const DEFAULT_OPTION: &str = "failure_timeout_ms=600000";
/// A node needs this long after an outage to connect again and to renew its lease.
const RECONNECTION_TIME: Duration = Duration::from_secs(6);
/// Older kernels let TCP double its pauses between retransmissions up to this. A pause is thus no longer than the outage.
const RETRANSMISSION_PAUSE_MAX: Duration = Duration::from_secs(120);
/// The hub gives a host up this long before the nodes do, so that nothing from there is accepted afterwards.
const HEAD_START: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Patience {
    /// The longest outage that the job is sure to survive.
    pub(crate) outage: Duration,
}

impl Patience {
    /// Takes the user's lists of mount options.
    pub(crate) fn of(options: &[String]) -> Result<Self, CliError> {
        let options = Options::load(&with_any_size(&[&[DEFAULT_OPTION.into()], options].concat()), None)?;
        Ok(Self { outage: Duration::from_millis(options.failure_timeout_ms) })
    }

    /// Returns the silence after which the hub gives a host up.
    pub(crate) fn limit(self) -> Duration {
        // A lease lasts for four fifths of the nodes' failure timeout.
        let for_leases = (self.outage + RECONNECTION_TIME) * 5 / 4;
        let for_connections = self.outage + self.outage.min(RETRANSMISSION_PAUSE_MAX);
        for_leases.max(for_connections).min(Duration::from_millis(FAILURE_TIMEOUT_MS_MAX) - HEAD_START)
    }

    /// Returns the mount options that follow the user's. The job ends with rank 0 anyway, so further voters would
    /// only let the silence of other hosts take the quorum away.
    pub(crate) fn node_options(self) -> String {
        format!("failure_timeout_ms={},voters=1", (self.limit() + HEAD_START).as_millis())
    }
}
