//! Decides where the pages of a leaving node can go. Planning gives up no page and no duty.

use std::time::Duration;

use parking_lot::Mutex;
use scifs_control::reports::departure::Blocker;
use scios::cluster::View;
use scios::{Nanos, NodeId};

use super::absence;
use super::host::{Host, MemberServices};
use super::state::Purpose;
use crate::pager::Capacity;

/// While memory is missing, page counts are repeated after this multiple of their duration.
const RECOUNT_IDLE_FACTOR: u32 = 50;
const RECOUNT_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The other members that have replied, with their free memory.
pub(super) type Recipients = Vec<(NodeId, Capacity)>;

/// Where the pages of this node will go.
pub(super) enum Plan {
    HandOver(Recipients),
    /// Every member up to this number is stopping, so the data ends with the cluster unless another has
    /// joined.
    EndCluster {
        newest: u32,
    },
}

/// The failure of an expensive step, which stands in for repeating the step for a while.
#[derive(Debug, Default)]
pub(super) struct Backoff(Mutex<Option<RecentFailure>>);

#[derive(Debug)]
struct RecentFailure {
    blocker: Blocker,
    retry_at: Nanos,
}

impl Backoff {
    /// Fails until the step is due again.
    pub(super) fn check(&self, now: Nanos) -> Result<(), Blocker> {
        match &*self.0.lock() {
            Some(failure) if now < failure.retry_at => Err(failure.blocker.clone()),
            _ => Ok(()),
        }
    }

    pub(super) fn on_failure(&self, blocker: &Blocker, retry_at: Nanos) {
        *self.0.lock() = Some(RecentFailure { blocker: blocker.clone(), retry_at });
    }

    pub(super) fn reset(&self) {
        *self.0.lock() = None;
    }
}

/// What one decision depends on.
pub(super) struct Planner<'a, H: Host> {
    pub(super) host: &'a H,
    pub(super) services: &'a H::Services,
    pub(super) purpose: Purpose,
    pub(super) is_forced: bool,
    /// This node has `state=`.
    pub(super) has_state: bool,
    pub(super) is_client: bool,
    /// When the operator asked for the departure.
    pub(super) requested_at: Nanos,
    pub(super) shortage: &'a Backoff,
}

impl<H: Host> Planner<'_, H> {
    /// Asks the other members.
    pub(super) async fn plan(&self) -> Result<Plan, Blocker> {
        let view_before = self.services.cluster().view();
        let replies = self.services.query_capacity(false).await;
        // A member that did not reply may have been expelled by now.
        let view = self.services.cluster().view();
        let mut recipients = Vec::new();
        let mut unreachable = Vec::new();
        for (id, reply) in replies {
            match reply {
                Some(capacity) => recipients.push((id, capacity)),
                None => unreachable.extend(view.member(id).map(|member| member.name.clone())),
            }
        }
        if unreachable.is_empty() && recipients.iter().all(|(_, capacity)| capacity.stopping) {
            unreachable = self.expected_heirs(&view).await;
            if unreachable.is_empty() {
                self.check_end(&view, &recipients)?;
                // The view may already have a member that the pager did not ask.
                let asked = recipients.iter().filter_map(|(id, _)| Some(view_before.member(*id)?.number));
                let newest = asked.chain(self.services.member()).max().unwrap_or(0);
                return Ok(Plan::EndCluster { newest });
            }
        }
        if !unreachable.is_empty() && (recipients.is_empty() || !self.is_forced) {
            return Err(Blocker::Unreachable { members: unreachable });
        }
        if !self.is_forced {
            self.check_shutdown(&view, &recipients)?;
        }
        let clients =
            recipients.extract_if(.., |(id, _)| view.member(*id).is_some_and(|member| member.is_client));
        let clients: Recipients = clients.collect();
        if recipients.is_empty() {
            // The cluster cannot continue without this node, and must not end while clients use it.
            let mounted = clients.iter().filter(|(_, capacity)| !capacity.stopping);
            let members = mounted.filter_map(|(id, _)| Some(view.member(*id)?.name.clone())).collect();
            return Err(Blocker::OnlyClients { members });
        }
        if !self.is_forced {
            self.check_undecided_pages(&view)?;
            // A client's write-back reuses the frames of the fallbacks, so its dirty pages need no free memory.
            if self.is_client
                && let Err(error) = self.services.flush_own_writes().await
            {
                tracing::debug!(%error, "failed to write back before leaving");
            }
            self.check_memory(&mut recipients).await?;
        }
        Ok(Plan::HandOver(recipients))
    }

    /// Returns expelled members that the operator may expect to keep the data once all others have stopped.
    async fn expected_heirs(&self, view: &View) -> Vec<String> {
        let expelled = self.host.expelled_since(self.requested_at, view);
        // A shutdown asks for the end of the cluster, a drain never causes it, and an image outlives it.
        let is_saved = self.has_state || view.members().any(|member| member.is_persistent);
        if !expelled.is_empty() || self.purpose != Purpose::Leave || is_saved {
            return expelled;
        }
        // A node that is only cut off is still mounted, so nobody has asked to end the cluster.
        Vec::from_iter(absence::expelled_and_possibly_running(self.host, view).await)
    }

    /// Fails if the cluster must not end, although all its members are stopping.
    fn check_end(&self, view: &View, others: &Recipients) -> Result<(), Blocker> {
        if self.purpose == Purpose::Drain {
            return Err(Blocker::LastNode);
        }
        // With other members, the final checkpoints show whether any has `state=`.
        if others.is_empty() && !self.has_state {
            absence::check_no_state_is_missing(self.host, self.services, view)?;
        }
        Ok(())
    }

    /// Fails while members that are part of a shutdown are still mounted.
    fn check_shutdown(&self, view: &View, others: &Recipients) -> Result<(), Blocker> {
        let Purpose::Shutdown(shutdown) = &self.purpose else { return Ok(()) };
        let mut members = Vec::new();
        for (id, capacity) in others {
            if !capacity.stopping
                && let Some(member) = view.member(*id)
                && member.number <= shutdown.request.newest
            {
                members.push(member.name.clone());
            }
        }
        if members.is_empty() { Ok(()) } else { Err(Blocker::Mounted { members }) }
    }

    fn check_undecided_pages(&self, view: &View) -> Result<(), Blocker> {
        let members = view.absent_names();
        if !members.is_empty() && self.services.has_undecided_pages() {
            return Err(Blocker::Undecided { members });
        }
        Ok(())
    }

    /// Checks that this node's pages fit. Counts pages, here and then on the recipients, only if necessary.
    async fn check_memory(&self, recipients: &mut Recipients) -> Result<(), Blocker> {
        let services = self.services;
        if missing_bytes(self.host.stored_bytes(), recipients) == 0 {
            return Ok(());
        }
        self.shortage.check(self.host.now())?;
        let start = self.host.now();
        let retained_bytes = services.usage().retained_bytes;
        let needed_bytes = retained_bytes.saturating_sub(services.bytes_on_all_members());
        if missing_bytes(needed_bytes, recipients) > 0 {
            for (id, reply) in services.query_capacity(true).await {
                if let Some(counted) = reply
                    && let Some((_, capacity)) = recipients.iter_mut().find(|(member, _)| *member == id)
                {
                    *capacity = counted;
                }
            }
        }
        let missing_bytes = missing_bytes(needed_bytes, recipients);
        if missing_bytes == 0 {
            return Ok(());
        }
        let blocker = Blocker::NoMemory { needed_bytes, missing_bytes };
        let now = self.host.now();
        let delay = (now.since(start) * RECOUNT_IDLE_FACTOR).min(RECOUNT_INTERVAL_MAX);
        self.shortage.on_failure(&blocker, now + delay);
        Err(blocker)
    }
}

fn missing_bytes(needed_bytes: u64, recipients: &Recipients) -> u64 {
    recipients.iter().fold(needed_bytes, |rest, (_, capacity)| rest.saturating_sub(capacity.bytes))
}
