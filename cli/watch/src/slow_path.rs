//! The table of the slow path on its own, for `scifs hot`.

use scifs_command::CliError;
use scifs_control::Client;
use scifs_control::reports::sample::SlowPathRow;

use crate::{tables, top};

/// The mappings that are not on the fast path, on all nodes.
#[derive(Debug)]
pub struct SlowPath(Vec<SlowPathRow>);

impl SlowPath {
    pub fn sample(node: &Client) -> Result<Self, CliError> {
        Ok(Self(node.sample(crate::access())?.files.slow_path))
    }

    pub fn rows(&self) -> &[SlowPathRow] {
        &self.0
    }

    /// Formats the `limit` busiest mappings, if there are any.
    pub fn text(&self, limit: usize) -> Option<String> {
        let table = tables::slow_path(&self.0[..limit.min(self.0.len())])?;
        Some(top::table_text(&table).trim_end().into())
    }
}
