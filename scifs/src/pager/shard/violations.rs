//! Reports the messages that the engine has rejected. Members are authenticated, so each indicates a bug.

use std::fs::File;
use std::io::{self, Write};

use super::page_states::PageStates;
use super::section::FileCache;
use super::{DeferredActions, ShardContext, ShardEnv};
use crate::coherence::{MemberNo, Message, PageId, Violation};
use crate::pager::file::{generation_of, inode_of};
use crate::peers::Roster;

/// Names a file that also gets each report. Tests look there, because the log may be syslog or already gone.
const VIOLATION_LOG_VARIABLE: &str = "SCIFS_VIOLATION_LOG";

/// Reports a violation together with what the shard knows about its page.
pub(super) struct ViolationHandler<'s, 'a> {
    env: &'a ShardEnv,
    pages: &'s PageStates,
    roster: &'s Roster,
    received: &'s Option<Message>,
    files: &'s mut FileCache<'a>,
    deferred: &'s mut DeferredActions,
}

impl<'s, 'a> ViolationHandler<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self {
            env: context.env,
            pages: &context.shard.pages,
            roster: context.shard.message_queues.roster(),
            received: &context.received,
            files: &mut context.files,
            deferred: context.deferred,
        }
    }
}

impl ViolationHandler<'_, '_> {
    /// Logs a violation and disconnects the peer. That starts a new epoch, which repairs the directory.
    pub(super) fn on_protocol_violation(&mut self, peer: MemberNo, page: PageId, why: Violation) {
        self.env.metrics.protocol_violations.increment();
        let current = self.files.get(page).map(|file| generation_of(file.page(page.index)));
        let report = format!(
            "coherence protocol violation by {peer:?}: {why}; please report this bug: inode {}, page {}, \
             generation {} (current {current:?}), received {:?}; {}",
            inode_of(page),
            page.index,
            generation_of(page),
            self.received,
            self.pages.engine().map(|engine| engine.describe(page)).unwrap_or_default(),
        );
        log(&report);
        // There is no link if the message came from another role of this node.
        if let Some(link) = self.roster.link(peer) {
            self.deferred.disconnects.push(link.node);
        }
    }
}

/// Reports a bug in a way that fails the test which has started this node.
pub(super) fn log(report: &str) {
    tracing::error!("{report}");
    if let Err(error) = append_to_violation_log(report) {
        tracing::error!(%error, "cannot write to {VIOLATION_LOG_VARIABLE}");
    }
}

fn append_to_violation_log(report: &str) -> io::Result<()> {
    let Some(path) = std::env::var_os(VIOLATION_LOG_VARIABLE) else { return Ok(()) };
    File::options().append(true).create(true).open(path)?.write_all(format!("{report}\n").as_bytes())
}
