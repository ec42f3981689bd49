//! Waiting until a change has arrived everywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use scios::NodeId;
use scios::rpc::CallError;

use super::attr::{Inode, ROOT};
use super::client::NamesClient;
use super::codec::{Settle, Settled};
use super::error::NameError;

const OPERATION: &str = "wait for a change to be everywhere";

/// How often the list of members is looked at, and a member asked again that could not be reached.
const LOOK: Duration = Duration::from_millis(10);

type Told = (NodeId, Result<Settled, CallError>);

impl NamesClient {
    /// Until every other member has applied the log up to `index` and done the consequences of what happened there. Members that
    /// leave meanwhile don't count. This node has applied it when `run` returned, and its own consequences are the
    /// caller's: they may need what the caller holds. Waits.
    pub fn settle(&self, index: u64) -> Result<(), NameError> {
        // No answer says anything about the root directory.
        self.settle_file(index, ROOT).map(drop)
    }

    /// As `settle`, and whether some other member has the file open that this was about, or is about to open it as it was before.
    pub fn settle_file(&self, index: u64, inode: Inode) -> Result<bool, NameError> {
        let began = Instant::now();
        let deadline = began + self.patience;
        let (tell, told) = channel();
        let own = self.rpc().fabric().id();
        let view = self.cluster(OPERATION)?.view();
        let mut unsettled: BTreeSet<NodeId> =
            view.members().map(|member| member.id).filter(|id| *id != own).collect();
        let mut lost = BTreeMap::new();
        let (settle, mut is_open) = (Settle { index, inode }, false);
        unsettled.iter().for_each(|id| self.ask_settled(*id, settle, deadline, &tell));
        while !unsettled.is_empty() {
            match told.recv_timeout(LOOK) {
                Ok((id, Ok(settled))) => {
                    is_open |= settled.is_open;
                    unsettled.remove(&id);
                    continue;
                }
                Ok((id, Err(why))) => {
                    lost.insert(id, (Instant::now(), why));
                }
                Err(_) => {}
            }
            let view = self.cluster(OPERATION)?.view();
            unsettled.retain(|id| view.contains(*id));
            if Instant::now() >= deadline && !unsettled.is_empty() {
                let why = format!("{} members have not answered", unsettled.len());
                let waited_ms = began.elapsed().as_millis() as u64;
                return Err(NameError::NoAnswer { operation: OPERATION, waited_ms, why });
            }
            for (id, (_, why)) in lost.extract_if(.., |_, (since, _)| since.elapsed() >= LOOK) {
                if unsettled.contains(&id) {
                    self.reconnect(id, &why);
                    self.ask_settled(id, settle, deadline, &tell);
                }
            }
        }
        Ok(is_open)
    }

    fn ask_settled(&self, peer: NodeId, settle: Settle, deadline: Instant, tell: &Sender<Told>) {
        let tell = tell.clone();
        let left = deadline.saturating_duration_since(Instant::now());
        self.rpc().call(peer, &settle, &[], left, move |answer| {
            // Nobody listens any more when the waiter has given up.
            let _ = tell.send((peer, answer.map(|answer| answer.message)));
        });
    }
}
