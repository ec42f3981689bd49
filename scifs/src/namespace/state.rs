//! The replicated state machine. Each command is fully validated before it modifies any state, so a failed
//! command has no effect.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::addresses::Addresses;
use super::attr::{Attr, Inode, ROOT, Time, pages};
use super::budget;
use super::change::{Change, Paths};
use super::checkpoints::Checkpoints;
use super::command::{Command, CommandResult, XattrMode};
use super::cuts::CutEditor;
use super::declarations::{Declarations, FileSet};
use super::delegations::Delegations;
use super::directory::Directory;
use super::error::FsError;
use super::event::Event;
use super::files::Files;
use super::inode::{Body, File, InodeData};
use super::inodes::Inodes;
use super::leases::{Leases, OwnLeases};
use super::limits::RECOVERY_REVISION_GAP;
use super::orphans::Orphans;
use super::replicas::{ReplicaEditor, ReplicaTable, Replicas};
use super::tree::{CreateArgs, Name, Tree, Unlinked};
use super::witnesses::{FilePage, UnwitnessedFile, Witnesses};
use super::xattrs::{self, Property};
use crate::peers::{Epoch, MemberNo, View};

/// The attributes of a new cluster's root directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootAttrs {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub now: Time,
}

/// The namespace state. Identical on all members that have applied the same log entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    pub(super) inodes: Inodes,
    pub(super) addresses: Addresses,
    pub(super) orphans: Orphans,
    pub(super) delegations: Delegations,
    pub(super) declarations: Declarations,
    pub(super) leases: Leases,
    pub(super) replicas: ReplicaTable,
    pub(super) witnesses: Witnesses,
    pub(super) checkpoints: Checkpoints,
    pub(super) members: BTreeSet<u32>,
    /// Log index of the last applied command.
    pub(super) applied: u64,
    /// Rises by one with each [`Change`] that has a revision.
    pub(super) revision: u64,
    /// The events of the command that is being applied. Empty between commands.
    pub(super) events: Vec<Event>,
    /// The same for its changes.
    pub(super) changes: Vec<Change>,
}

/// The result and events of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    pub result: Result<CommandResult, FsError>,
    pub events: Vec<Event>,
    pub changes: Vec<Change>,
}

impl Namespace {
    pub fn new(root_attrs: &RootAttrs) -> Self {
        let RootAttrs { uid, gid, mode, now } = *root_attrs;
        let mut inodes = Inodes::new(ROOT);
        inodes.insert(ROOT, InodeData::new(Body::Directory(Directory::new(ROOT)), mode, uid, gid, now));
        Self {
            inodes,
            addresses: Addresses::new(),
            orphans: Orphans::default(),
            delegations: Delegations::default(),
            declarations: Declarations::default(),
            leases: Leases::default(),
            replicas: ReplicaTable::default(),
            witnesses: Witnesses::default(),
            checkpoints: Checkpoints::default(),
            members: BTreeSet::new(),
            applied: 0,
            // Starting from the time in microseconds makes the revisions of an earlier cluster count as
            // expired.
            revision: u64::try_from(now.seconds).unwrap_or(0).saturating_mul(1_000_000),
            events: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Returns the log index of the last applied command.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the revision of the last change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn paths(&self) -> Paths<'_> {
        Paths(&self.inodes)
    }

    /// Estimates the heap memory that the namespace occupies on each member.
    pub fn heap_bytes(&self) -> usize {
        budget::heap_bytes(&self.inodes, &self.replicas)
    }

    pub fn replicas(&self) -> Replicas<'_> {
        Replicas::new(&self.replicas, &self.inodes)
    }

    pub fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    /// Returns the files that a member may have open.
    pub fn declared_by(&self, member: u32) -> &FileSet {
        self.declarations.of(member)
    }

    /// Applies the command at log index `index`.
    pub fn apply(&mut self, index: u64, command: &Command) -> ApplyResult {
        self.applied = index;
        let result = match command {
            Command::Despite { leases, command } => match Command::decode(command) {
                Ok(command) => self.execute_unless_leased(&command, leases),
                Err(_) => Err(FsError::Malformed),
            },
            _ => self.execute_unless_leased(command, &OwnLeases::default()),
        };
        ApplyResult {
            result,
            events: std::mem::take(&mut self.events),
            changes: std::mem::take(&mut self.changes),
        }
    }

    /// Skips a log entry that is not a valid namespace command.
    pub fn skip(&mut self, index: u64) {
        self.applied = index;
    }

    /// Updates the member set and releases the orphans and replicas of departed members.
    pub fn set_members(&mut self, members: BTreeSet<u32>) -> Vec<Event> {
        let has_failed = !self.members.is_subset(&members);
        self.members = members;
        self.declarations.retain_members(&self.members);
        self.leases.retain_members(&self.members);
        if has_failed {
            let unflushed = self.replica_editor().forget_departed_members();
            self.cut_editor().forget_lost_cuts();
            for inode in self.replica_editor().roll_back_unflushed(&unflushed) {
                self.cut_editor().on_rollback(inode);
                // The failed holder's appends are gone. If it could still report their size when it rejoins,
                // the file would gain zeros after applications had recovered it.
                if self.delegations.is_suspended(inode, &self.members) {
                    self.delegations.invalidate_reports(inode, self.applied);
                }
            }
        }
        for inode in self.orphans.retain_holders(&self.members) {
            self.delete(inode);
        }
        std::mem::take(&mut self.events)
    }

    /// Follows the anchors of a view, after [`Self::set_members`].
    pub(super) fn set_anchors(&mut self, view: &View) {
        let Some(since) = self.witnesses.on_view(view) else { return };
        for (inode, node) in self.inodes.iter() {
            let Ok(file) = node.file() else { continue };
            // The holder of a suspended delegation may yet return and report a larger size.
            let is_suspended = self.delegations.is_suspended(inode, &self.members);
            let end = if is_suspended { u64::MAX } else { pages(file.size) };
            let pages = end.min(self.replicas().recoverable_from(inode));
            if pages > 0 {
                self.witnesses
                    .insert(inode, UnwitnessedFile { since, generation: file.layout.newest(), pages });
            }
        }
    }

    /// Returns the epoch for which a member should submit [`Command::ConfirmAnchor`], if any.
    pub fn awaited_confirmation(&self, member: u32) -> Option<Epoch> {
        self.witnesses.awaited_confirmation(MemberNo(member))
    }

    /// Returns the first of `pages` that may have had data when all anchors failed, and the first epoch that
    /// may have damaged it.
    pub fn first_unwitnessed(&self, pages: RangeInclusive<FilePage>) -> Option<(FilePage, Epoch)> {
        self.witnesses.first_unwitnessed(&self.inodes, pages)
    }

    /// Records that a member has left after handing over its pages, so that its changes survive.
    pub fn on_handed_over(&mut self, member: u32) {
        if self.members.remove(&member) {
            self.replica_editor().forget_departed_members();
        }
    }

    /// Allows for the commands that a forced recovery may have lost. They may have allocated identifiers,
    /// and begun write intents.
    pub(super) fn on_forced_recovery(&mut self) {
        self.inodes.skip_identifiers();
        self.revision = self.revision.saturating_add(RECOVERY_REVISION_GAP);
        self.replica_editor().require_resync_of_all();
    }

    fn execute_unless_leased(
        &mut self,
        command: &Command,
        own: &OwnLeases,
    ) -> Result<CommandResult, FsError> {
        command.check()?;
        if !self.leases_against(command, own).is_empty() {
            return Err(FsError::Leased);
        }
        self.execute_and_record(command)
    }

    fn execute_and_record(&mut self, command: &Command) -> Result<CommandResult, FsError> {
        let mut changes = self.paths().changes_before(command);
        let result = self.execute(command)?;
        changes.extend(self.paths().changes_after(command));
        let revisions = changes.iter().filter(|change| change.has_revision()).count();
        self.revision = self.revision.saturating_add(revisions as u64);
        self.changes.extend(changes);
        Ok(result)
    }

    fn execute(&mut self, command: &Command) -> Result<CommandResult, FsError> {
        match *command {
            Command::Create { parent, ref name, ref kind, mode, uid, gid, now } => {
                let attr = self.tree().create(parent, name, &CreateArgs { kind, mode, uid, gid }, now)?;
                self.files().grant_delegation(attr.inode, kind.delegate());
                self.cut_editor().on_created(attr.inode, attr.size);
                Ok(CommandResult::Attr(attr))
            }
            Command::Link { inode, parent, ref name, now } => {
                self.tree().link(inode, parent, name, now).map(CommandResult::Attr)
            }
            Command::Unlink { parent, ref name, now } => {
                let unlinked = self.tree().unlink(parent, name, now)?;
                Ok(CommandResult::Attr(self.finish_unlink(unlinked)))
            }
            Command::RmDir { parent, ref name, now } => {
                let unlinked = self.tree().remove_directory(parent, name, now)?;
                Ok(CommandResult::Attr(self.finish_unlink(unlinked)))
            }
            Command::Rename { parent, ref name, new_parent, ref new_name, mode, now } => {
                let from = Name { parent, name };
                let to = Name { parent: new_parent, name: new_name };
                let unlinked = self.tree().rename(from, to, mode, now)?;
                Ok(CommandResult::Attr(self.finish_unlink(unlinked)))
            }
            Command::SetAttr { inode, ref changes, now } => {
                if let Some(size) = changes.size {
                    self.files().truncate(inode, size)?;
                }
                self.inodes.get_mut(inode)?.change_attrs(changes, now);
                self.inodes.attr(inode).map(CommandResult::Attr)
            }
            Command::Grow { inode, size, delegate, now } => {
                self.files().grow(inode, size, delegate, now).map(CommandResult::Attr)
            }
            Command::Punch { inode, first_page, pages, now } => {
                self.files().punch(inode, first_page, pages, now).map(CommandResult::Attr)
            }
            Command::SetXattr { inode, ref name, ref value, mode, now } => {
                self.set_xattr(inode, name, value, mode)?;
                self.inodes.get_mut(inode)?.ctime = now;
                Ok(CommandResult::Done)
            }
            Command::RemoveXattr { inode, ref name, now } => {
                xattrs::check_removable(self.inodes.get(inode)?, name)?;
                self.inodes.remove_xattr(inode, name)?;
                self.inodes.get_mut(inode)?.ctime = now;
                Ok(CommandResult::Done)
            }
            Command::AssignAddress { inode } => {
                self.files().assign_address(inode).map(CommandResult::Address)
            }
            Command::ReleaseOrphans { member, ref inodes } => {
                for &inode in inodes {
                    if self.orphans.release(inode, member, &self.declarations) {
                        self.delete(inode);
                    }
                }
                Ok(CommandResult::Done)
            }
            Command::ReportWrites { member, ref files } => {
                for report in files {
                    self.files().report_writes(member, report);
                }
                Ok(CommandResult::Done)
            }
            Command::ChangeReplicas(ref changes) => {
                for change in changes {
                    self.replica_editor().apply(change);
                }
                Ok(CommandResult::Done)
            }
            Command::Cut { inode, ref op } => {
                self.cut_editor().apply(inode, op).map(|()| CommandResult::Done)
            }
            Command::ConfirmAnchor { member, epoch } => {
                self.witnesses.confirm(MemberNo(member), Epoch(epoch));
                Ok(CommandResult::Done)
            }
            Command::ReportCheckpoint { ref node, ref error } => {
                self.checkpoints.report(node, error.as_ref());
                Ok(CommandResult::Done)
            }
            Command::DeclareFiles { member, ref declaration } => {
                if self.members.contains(&member) {
                    self.declarations.update(member, declaration);
                }
                Ok(CommandResult::Done)
            }
            Command::UpdateLeases { member, ref update } => {
                self.update_leases(member, update);
                Ok(CommandResult::Done)
            }
            // It is valid only as the outermost command.
            Command::Despite { .. } => Err(FsError::Malformed),
            Command::Batch(ref commands) => Ok(self.execute_batch(commands)),
        }
    }

    fn execute_batch(&mut self, commands: &[Vec<u8>]) -> CommandResult {
        let first_inode = self.inodes.next_number();
        let mut applied = 0;
        for bytes in commands {
            let Some(command) = Command::decode_batched(bytes) else { break };
            if command.check().and_then(|()| self.execute_and_record(&command)).is_err() {
                break;
            }
            applied += 1;
        }
        CommandResult::Batch { applied, first_inode }
    }

    /// Stores an extended attribute, or sets the property that it exposes.
    fn set_xattr(&mut self, inode: Inode, name: &[u8], value: &[u8], mode: XattrMode) -> Result<(), FsError> {
        let node = self.inodes.get(inode)?;
        xattrs::check_namespace(name)?;
        if !xattrs::is_property(node, name) {
            let growth = xattrs::check_storable(node, name, value, mode)?;
            budget::check(&self.inodes, &self.replicas, growth)?;
            return self.inodes.set_xattr(inode, name, value);
        }
        // Only regular files have properties.
        node.file()?;
        match Property::parse(name, value, mode)? {
            Property::Address => self.files().set_address(inode, value, mode)?,
            Property::Consistency(consistency) => self.inodes.file_mut(inode)?.consistency = consistency,
            Property::Replicas(wanted) => {
                if wanted == 1 {
                    self.files().check_not_restoring(inode)?;
                }
                self.replica_editor().set_wanted(inode, wanted);
                self.cut_editor().on_properties_changed(inode);
            }
            Property::Rollback(rollback) => {
                self.files().set_rollback(inode, rollback)?;
                self.cut_editor().on_properties_changed(inode);
            }
            Property::Torn(is_torn) => {
                let file = self.inodes.file_mut(inode)?;
                file.is_torn = is_torn;
                // A user who resets the attribute knows of the rollback.
                file.has_write_error &= is_torn;
            }
        }
        Ok(())
    }

    /// Makes an orphan of the inode that has lost its last link, if any. Returns the command's result.
    fn finish_unlink(&mut self, unlinked: Unlinked) -> Attr {
        if let Some(inode) = unlinked.orphan {
            self.events.push(Event::Orphaned { inode });
            self.orphans.insert(inode, self.members.clone());
            if self.members.is_empty() {
                self.delete(inode);
            }
        }
        unlinked.attr
    }

    /// Removes an orphan that no member holds from all tables.
    fn delete(&mut self, inode: Inode) {
        self.orphans.remove(inode);
        self.delegations.remove(inode);
        self.cut_editor().remove(inode);
        self.replicas.remove_file(inode);
        self.witnesses.remove(inode);
        let Some(node) = self.inodes.remove(inode) else { return };
        if let Body::File(File { address: Some(address), .. }) = node.body {
            self.addresses.release(address);
        }
        self.events.push(Event::Deleted { inode });
    }

    fn tree(&mut self) -> Tree<'_> {
        Tree {
            inodes: &mut self.inodes,
            addresses: &mut self.addresses,
            events: &mut self.events,
            orphans: &self.orphans,
            replicas: &self.replicas,
        }
    }

    fn files(&mut self) -> Files<'_> {
        Files {
            inodes: &mut self.inodes,
            addresses: &mut self.addresses,
            delegations: &mut self.delegations,
            replicas: &mut self.replicas,
            events: &mut self.events,
            members: &self.members,
            orphans: &self.orphans,
            index: self.applied,
        }
    }

    fn cut_editor(&mut self) -> CutEditor<'_> {
        CutEditor { files: self.files() }
    }

    fn replica_editor(&mut self) -> ReplicaEditor<'_> {
        ReplicaEditor {
            table: &mut self.replicas,
            inodes: &mut self.inodes,
            events: &mut self.events,
            members: &self.members,
            index: self.applied,
        }
    }
}
