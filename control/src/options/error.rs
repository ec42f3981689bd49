//! Option errors. Each message names the offending option and suggests a fix.

use std::path::PathBuf;

use scios::limits::{CONFIG_BYTES_MAX, NODE_NAME_BYTES_MAX};
use scios::memory::MemoryError;
use thiserror::Error;

use super::{AddressError, SizeError};
use crate::exit::Exit;

#[derive(Debug, Error)]
pub enum OptionsError {
    #[error("unknown option {name:?}; did you mean {closest}?")]
    Misspelled { name: String, closest: &'static str },
    #[error("unknown option {name:?}; see scifs --help")]
    Unknown { name: String },
    #[error("option {name} needs a value, for example {example}")]
    MissingValue { name: &'static str, example: &'static str },
    #[error("option {name} takes no value (got {name}={value}); use just {name}")]
    UnexpectedValue { name: &'static str, value: String },
    #[error("{name}={value} is not one of {choices}{}", suggestion(closest))]
    Choice { name: &'static str, value: String, choices: String, closest: Option<&'static str> },
    #[error("{name}={value} is not an integer from {min} to {max}; try {example}")]
    Number { name: &'static str, value: String, min: u64, max: u64, example: &'static str },
    #[error(
        "invalid node name {value:?}; use 1 to {NODE_NAME_BYTES_MAX} letters, digits, '-', '_' or '.', \
         starting with a letter or digit, for example name=n1"
    )]
    NodeName { value: String },
    #[error("unknown user {user:?} in fast_path_users=; use USER or @GROUP separated by ':', or all")]
    User { user: String },
    #[error("unknown group {group:?} in fast_path_users=; create it with groupadd, or give its ID")]
    Group { group: String },
    #[error("map_user={value} is not a numeric UID:GID; try map_user=1000:100")]
    UserIds { value: String },
    #[error(
        "map_user= is only for the mount of a single user; remove allow_other, or use the same IDs everywhere"
    )]
    MappedUserWithOthers,
    #[error("invalid address in {name}={value}: {source}")]
    Address { name: &'static str, value: String, source: AddressError },
    #[error(
        "the mount source must be \"scifs\" or a member's address: {0}; \
         for example: mount -t fuse scifs /mnt -o join=n1:7000"
    )]
    Source(AddressError),
    #[error(
        "more than {max} join= or found_without= options; list only a few members, the rest are discovered"
    )]
    TooManyJoins { max: usize },
    #[error("checkpoint_s= needs state=DIR, the directory for the checkpoints")]
    CheckpointWithoutState,
    #[error("a node with role=client cannot create a cluster; name a member with join=")]
    ClientWithoutJoin,
    #[error("a node with role=client stores nothing for the cluster; remove state=, or set it on a member")]
    ClientWithState,
    #[error("encrypt=on needs fabric=tcp, because RDMA traffic is never encrypted")]
    EncryptionOverVerbs,
    #[error("the rdma_ options have no effect over TCP; add fabric=verbs, or remove them")]
    RdmaOverTcp,
    #[error("rdma_pkey={value} is not a P_Key from 0x0001 to 0xffff, except 0x8000; try rdma_pkey=0x8001")]
    PartitionKey { value: String },
    #[error("memory={0}")]
    Memory(#[from] SizeError),
    #[error(transparent)]
    Machine(#[from] MemoryError),
    #[error("unterminated quote in -o {list:?}")]
    Quote { list: String },
    #[error("option {name} is not supported: {hint}")]
    Unsupported { name: &'static str, hint: &'static str },
    #[error("cannot read config={path}: {source}; check the path and its permissions")]
    ConfigRead { path: PathBuf, source: std::io::Error },
    #[error("config={path} is longer than {CONFIG_BYTES_MAX} bytes; check the path")]
    ConfigLength { path: PathBuf },
    #[error("config={path} is not valid TOML: line {line}: {message}")]
    ConfigSyntax { path: PathBuf, line: usize, message: String },
    #[error("{name} has unsupported type {found}; use a string, an integer, true, or (for join) a list")]
    ConfigType { name: String, found: &'static str },
    #[error("config cannot be set in a configuration file; put everything into one file")]
    ConfigNested,
    #[error("in {path}: {source}")]
    InFile { path: PathBuf, source: Box<Self> },
    #[error("cannot determine the working directory: {0}; change to an existing directory")]
    CurrentDir(std::io::Error),
}

impl OptionsError {
    /// Returns the exit code for this error.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Machine(_) | Self::CurrentDir(_) => Exit::System,
            _ => Exit::Usage,
        }
    }
}

fn suggestion(closest: &Option<&'static str>) -> String {
    closest.map(|closest| format!("; did you mean {closest}?")).unwrap_or_default()
}
