//! Reads the daemons' counters.

use scifs_harness::Daemon;
use serde::Serialize;
use serde_json::Value;

use crate::error::BenchError;

/// Sums over one or more nodes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Counters {
    pub(crate) faults: u64,
    /// The faults that needed another node.
    pub(crate) remote_faults: u64,
    /// The messages and bytes received.
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) pages_sent: u64,
    #[serde(skip)]
    pub(crate) fast_path_faults: u64,
}

impl Counters {
    pub(crate) fn read(nodes: &[Daemon]) -> Result<Self, BenchError> {
        let mut total = Self::default();
        for node in nodes {
            let status = node.try_status()?;
            total.faults += sum(&status, "scifs_fault_ns", None)?;
            total.remote_faults += sum(&status, "scifs_fault_ns", Some("elsewhere"))?;
            total.messages += sum(&status, "scifs_rpc_messages_total", None)?;
            total.bytes += sum(&status, "scifs_rpc_bytes_total", None)?;
            total.pages_sent += sum(&status, "scifs_pages_sent_total", None)?;
            total.fast_path_faults += sum(&status, "scifs_program_faults_total", None)?;
        }
        Ok(total)
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            faults: self.faults - earlier.faults,
            remote_faults: self.remote_faults - earlier.remote_faults,
            messages: self.messages - earlier.messages,
            bytes: self.bytes - earlier.bytes,
            pages_sent: self.pages_sent - earlier.pages_sent,
            fast_path_faults: self.fast_path_faults - earlier.fast_path_faults,
        }
    }
}

/// Adds up the series of a counter, or the sample counts of a histogram, optionally for one `page` label.
fn sum(status: &Value, name: &str, page: Option<&str>) -> Result<u64, BenchError> {
    let mut families = status["metrics"]["families"].as_array().into_iter().flatten();
    let series = families.find(|family| family["name"] == name).and_then(|found| found["series"].as_array());
    let series = series.ok_or_else(|| BenchError::Failed(format!("the daemon has no metric {name}")))?;
    let wanted = series.iter().filter(|one| page.is_none_or(|page| one["labels"]["page"] == page));
    Ok(wanted.filter_map(|one| one["value"].as_u64().or(one["value"]["count"].as_u64())).sum())
}
