//! Moves a client's writes to files without replicas to the contributors.

use super::job::{Failures, Job, Pages, Target};
use super::wire::ReplicationError;

impl Job<'_> {
    /// Has one contributor fetch each extent's pages. The home then retains that copy, or moves it to another
    /// contributor.
    pub(super) fn write_back(&mut self, mut pending: Pages) -> Result<Failures, ReplicationError> {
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
            for (target, error) in self.fetch(&pending, &targets) {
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
                self.pause()?;
            }
            pending = remaining;
        }
        Ok(failures)
    }
}
