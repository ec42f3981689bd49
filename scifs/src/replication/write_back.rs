//! Moves a client's writes to files without replicas to the contributors.

use super::host::Host;
use super::job::{Failures, Job, Pages, Target};
use super::wire::ReplicationError;

impl<H: Host> Job<'_, H> {
    /// Has one contributor fetch each extent's pages. The home then retains that copy, or moves it to another
    /// contributor.
    pub(super) async fn write_back(&mut self, mut pending: Pages) -> Result<Failures, ReplicationError> {
        let mut failures = Failures::new();
        while !pending.is_empty() {
            let mut targets = Vec::new();
            for (&extent, runs) in &pending {
                if let Some(member) = self.choose_contributor(extent, runs)? {
                    targets.push(Target { extent, member });
                } else {
                    failures.insert(extent.inode, ReplicationError::Full);
                }
            }

            let mut remaining = Pages::new();
            for (target, error) in self.fetch(&pending, &targets).await {
                match error {
                    ReplicationError::Unreachable => {}
                    ReplicationError::Full | ReplicationError::Leaving => self.exclude(target.member, error),
                    _ => {
                        failures.insert(target.extent.inode, error);
                        continue;
                    }
                }
                remaining.extend(pending.remove_entry(&target.extent));
            }
            if remaining.len() < targets.len() {
                self.on_progress();
            } else if !remaining.is_empty() {
                self.pause().await?;
            }
            pending = remaining;
        }
        Ok(failures)
    }
}
