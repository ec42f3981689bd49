//! Stateless validation of commands and queries, performed by the sender and again by each replica.

use scios::limits::NODE_NAME_BYTES_MAX;

use super::command::{Command, NewInode};
use super::error::FsError;
use super::limits::{
    BATCH_COMMANDS_MAX, CHECKPOINT_ERROR_BYTES_MAX, FACTS_MAX, NAME_BYTES_MAX, RELEASE_ORPHANS_MAX,
    REPLICA_CHANGES_MAX, TARGET_BYTES_MAX, WRITE_REPORTS_MAX, XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX,
};
use super::query::Query;

impl Command {
    pub fn check(&self) -> Result<(), FsError> {
        match self {
            Self::Create { name, kind, .. } => {
                check_name(name)?;
                if let NewInode::SymLink { target } = kind {
                    check_target(target)?;
                }
                Ok(())
            }
            Self::Link { name, .. } | Self::Unlink { name, .. } | Self::RmDir { name, .. } => {
                check_name(name)
            }
            Self::Rename { name, new_name, .. } => check_name(name).and(check_name(new_name)),
            Self::SetXattr { name, value, .. } => {
                check_xattr_name(name)?;
                if value.len() > XATTR_VALUE_BYTES_MAX { Err(FsError::XattrTooLong) } else { Ok(()) }
            }
            Self::RemoveXattr { name, .. } => check_xattr_name(name),
            Self::ReleaseOrphans { inodes, .. } if inodes.len() > RELEASE_ORPHANS_MAX => {
                Err(FsError::Malformed)
            }
            Self::ReportWrites { files, .. } if files.len() > WRITE_REPORTS_MAX => Err(FsError::Malformed),
            Self::ChangeReplicas(changes) if changes.len() > REPLICA_CHANGES_MAX => Err(FsError::Malformed),
            Self::ReportCheckpoint { node, error }
                if node.len() > NODE_NAME_BYTES_MAX
                    || error.as_ref().is_some_and(|error| error.len() > CHECKPOINT_ERROR_BYTES_MAX) =>
            {
                Err(FsError::Malformed)
            }
            Self::DeclareFiles { declaration, .. } if !declaration.files.is_within_limit() => {
                Err(FsError::Malformed)
            }
            Self::UpdateLeases { update, .. }
                if update.taken.len().max(update.returned.len()) > FACTS_MAX =>
            {
                Err(FsError::Malformed)
            }
            Self::Despite { leases, .. } if leases.facts.len() > FACTS_MAX => Err(FsError::Malformed),
            Self::Batch(commands) if commands.len() > BATCH_COMMANDS_MAX => Err(FsError::Malformed),
            _ => Ok(()),
        }
    }
}

impl Query {
    pub fn check(&self) -> Result<(), FsError> {
        match self {
            Self::Lookup { name, .. } => check_name(name),
            Self::GetXattr { name, .. } => check_xattr_name(name),
            _ => Ok(()),
        }
    }
}

fn check_name(name: &[u8]) -> Result<(), FsError> {
    if name.len() > NAME_BYTES_MAX {
        return Err(FsError::NameTooLong);
    }
    let special = matches!(name, b"" | b"." | b"..");
    if special || name.iter().any(|byte| matches!(byte, b'/' | 0)) { Err(FsError::BadName) } else { Ok(()) }
}

fn check_target(target: &[u8]) -> Result<(), FsError> {
    match target.len() {
        0 => Err(FsError::NotFound),
        1..=TARGET_BYTES_MAX if !target.contains(&0) => Ok(()),
        1..=TARGET_BYTES_MAX => Err(FsError::BadName),
        _ => Err(FsError::TargetTooLong),
    }
}

fn check_xattr_name(name: &[u8]) -> Result<(), FsError> {
    if (1..=XATTR_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(&0) {
        Ok(())
    } else {
        Err(FsError::XattrName)
    }
}
