//! The table of all recognized options and the code that applies them.

use std::time::Duration;

use scios::limits::{
    FAILURE_TIMEOUT_MS_MAX, FAILURE_TIMEOUT_MS_MIN, LANES_MAX, NODE_NAME_BYTES_MAX, SPIN_US_MAX,
};
use scios::verbs::rdma::PartitionKey;

use crate::files::{Consistency, REPLICAS_MAX, Rollback};
use crate::options::{FastPathUsers, UserIds};

use super::list::Entry;
use super::{Access, AddressError, FabricKind, HostPort, MountOptions, OptionsBuilder, OptionsError, Size};

pub(super) struct OptionSpec {
    name: &'static str,
    kind: OptionKind,
}

enum OptionKind {
    /// Requires a value. The string is an example, shown if the value is missing.
    Value(&'static str, fn(&mut OptionsBuilder, &str) -> Result<(), OptionsError>),
    /// Takes no value.
    Flag(fn(&mut MountOptions)),
    /// Meant for mount(8), systemd or libfuse. Any value is ignored; the function applies implied flags.
    Ignored(fn(&mut MountOptions)),
    /// Always rejected. The string explains what to do instead.
    Unsupported(&'static str),
}

const fn value(
    name: &'static str,
    example: &'static str,
    set: fn(&mut OptionsBuilder, &str) -> Result<(), OptionsError>,
) -> OptionSpec {
    OptionSpec { name, kind: OptionKind::Value(example, set) }
}

const fn flag(name: &'static str, set: fn(&mut MountOptions)) -> OptionSpec {
    OptionSpec { name, kind: OptionKind::Flag(set) }
}

const fn ignored(name: &'static str) -> OptionSpec {
    OptionSpec { name, kind: OptionKind::Ignored(|_| {}) }
}

const fn unsupported(name: &'static str, hint: &'static str) -> OptionSpec {
    OptionSpec { name, kind: OptionKind::Unsupported(hint) }
}

const REPLICATE_MS_MIN: u64 = 10;
const REPLICATE_MS_MAX: u64 = 3_600_000;
const CHECKPOINT_S_MAX: u64 = 30 * 24 * 3600;

const OPTIONS: &[OptionSpec] = &[
    value("name", "name=n1", |builder, text| set(&mut builder.options.name, node_name(text))),
    value("listen", "listen=127.0.0.1:7000", |builder, text| {
        set(&mut builder.options.listen, address("listen", text, HostPort::parse_listen))
    }),
    value("join", "join=n1:7000", |builder, text| {
        builder.options.join.push(address("join", text, HostPort::parse_join)?);
        Ok(())
    }),
    value("found_without", "found_without=n3:7000", |builder, text| {
        builder.options.found_without.push(address("found_without", text, HostPort::parse_join)?);
        Ok(())
    }),
    value("role", "role=client", |builder, text| {
        builder.options.is_client = choice("role", text, &[("member", false), ("client", true)])?;
        Ok(())
    }),
    value("fabric", "fabric=tcp", |builder, text| {
        builder.options.is_fabric_chosen = true;
        builder.options.fabric = choice(
            "fabric",
            text,
            &[FabricKind::Tcp, FabricKind::Verbs, FabricKind::VerbsSend].map(|kind| (kind.name(), kind)),
        )?;
        Ok(())
    }),
    value("rdma_device", "rdma_device=mlx5_0", |builder, text| {
        set(&mut builder.options.rdma.device, Ok(text.into()))
    }),
    value("rdma_port", "rdma_port=1", |builder, text| {
        builder.options.rdma.port = Some(number("rdma_port", text, 1, 255, "rdma_port=1")? as u8);
        Ok(())
    }),
    value("rdma_gid_index", "rdma_gid_index=3", |builder, text| {
        builder.options.rdma.gid_index =
            Some(number("rdma_gid_index", text, 0, 255, "rdma_gid_index=3")? as u8);
        Ok(())
    }),
    value("rdma_pkey", "rdma_pkey=0x8001", |builder, text| {
        set(&mut builder.options.rdma.pkey, partition_key(text))
    }),
    value("rdma_traffic_class", "rdma_traffic_class=106", |builder, text| {
        builder.options.rdma.traffic_class =
            number("rdma_traffic_class", text, 0, 255, "rdma_traffic_class=106")? as u8;
        Ok(())
    }),
    value("rdma_service_level", "rdma_service_level=3", |builder, text| {
        builder.options.rdma.service_level =
            number("rdma_service_level", text, 0, 15, "rdma_service_level=3")? as u8;
        Ok(())
    }),
    value("lanes", "lanes=4", |builder, text| {
        builder.options.lanes = number("lanes", text, 1, LANES_MAX.into(), "lanes=4")? as u8;
        Ok(())
    }),
    value("encrypt", "encrypt=off", |builder, text| {
        set(&mut builder.encrypt, choice("encrypt", text, &[("on", true), ("off", false)]))
    }),
    value("memory", "memory=4G", |builder, text| {
        builder.memory = Size::parse(text)?;
        builder.options.is_memory_chosen = true;
        Ok(())
    }),
    value("spill", "spill=/var/tmp", |builder, text| {
        set(&mut builder.options.spill_dir, Ok(builder.base.join(text)))
    }),
    value("secret", "secret=/etc/scifs/secret", |builder, text| {
        builder.options.secret = Some(builder.base.join(text));
        Ok(())
    }),
    // Handled by `Options::load` before the other options.
    value("config", "config=/etc/scifs/scifs.toml", |_, _| Ok(())),
    value("consistency", "consistency=strict", |builder, text| {
        let choices = [("strict", Consistency::Strict), ("lazy", Consistency::Lazy)];
        builder.options.consistency = choice("consistency", text, &choices)?;
        Ok(())
    }),
    value("replicas", "replicas=2", |builder, text| {
        builder.options.replicas = number("replicas", text, 1, REPLICAS_MAX.into(), "replicas=2")? as u8;
        Ok(())
    }),
    value("rollback", "rollback=consistent", |builder, text| {
        let choices = [Rollback::Pages, Rollback::Consistent].map(|rollback| (rollback.name(), rollback));
        builder.options.rollback = choice("rollback", text, &choices)?;
        Ok(())
    }),
    // Old configuration files and fstab entries may have this option, and must still mount.
    value("inotify", "inotify=off", |builder, _| {
        builder.options.wants_inotify = true;
        Ok(())
    }),
    value("cache", "cache=off", |builder, text| {
        builder.options.is_caching = choice("cache", text, &[("on", true), ("off", false)])?;
        Ok(())
    }),
    value("replicate_ms", "replicate_ms=1000", |builder, text| {
        let millis = number("replicate_ms", text, REPLICATE_MS_MIN, REPLICATE_MS_MAX, "replicate_ms=1000")?;
        builder.options.replicate_interval = Duration::from_millis(millis);
        Ok(())
    }),
    value("state", "state=/var/lib/scifs", |builder, text| {
        builder.state_dir = Some(builder.base.join(text));
        Ok(())
    }),
    value("checkpoint_s", "checkpoint_s=60", |builder, text| {
        set(&mut builder.checkpoint_s, number("checkpoint_s", text, 0, CHECKPOINT_S_MAX, "checkpoint_s=60"))
    }),
    value("spin_us", "spin_us=200", |builder, text| {
        builder.options.spin_us = number("spin_us", text, 0, SPIN_US_MAX, "spin_us=200")?;
        Ok(())
    }),
    value("realtime", "realtime=off", |builder, text| {
        builder.options.is_realtime = choice("realtime", text, &[("on", true), ("off", false)])?;
        Ok(())
    }),
    value("failure_timeout_ms", "failure_timeout_ms=2000", |builder, text| {
        let min = FAILURE_TIMEOUT_MS_MIN;
        let max = FAILURE_TIMEOUT_MS_MAX;
        builder.options.failure_timeout_ms =
            number("failure_timeout_ms", text, min, max, "failure_timeout_ms=2000")?;
        Ok(())
    }),
    value("voters", "voters=3", |builder, text| {
        builder.options.voters = choice("voters", text, &[("1", 1), ("3", 3), ("5", 5)])?;
        Ok(())
    }),
    value("metrics", "metrics=127.0.0.1:9100", |builder, text| {
        set(&mut builder.options.metrics, address("metrics", text, HostPort::parse_with_port))
    }),
    value("fsname", "fsname=scifs", |builder, text| set(&mut builder.options.mount.fsname, Ok(text.into()))),
    value("fast_path_users", "fast_path_users=alice:@staff", |builder, text| {
        builder.options.mount.fast_path_users = Some(fast_path_users(text)?);
        Ok(())
    }),
    value("map_user", "map_user=1000:100", |builder, text| {
        set(&mut builder.options.mount.map_user, user_ids(text))
    }),
    flag("rw", |mount| mount.read_only = false),
    flag("ro", |mount| mount.read_only = true),
    // mount.fuse3 appends these two to every mount, so they do not show that the operator wants them.
    flag("dev", |_| {}),
    flag("suid", |_| {}),
    flag("allow_dev", |mount| mount.dev = true),
    flag("nodev", |mount| mount.dev = false),
    flag("allow_suid", |mount| mount.suid = true),
    flag("nosuid", |mount| mount.suid = false),
    flag("exec", |mount| mount.exec = true),
    flag("noexec", |mount| mount.exec = false),
    // Writes are always synchronous: the data is in cluster memory when the call returns.
    ignored("sync"),
    ignored("async"),
    ignored("dirsync"),
    flag("atime", |mount| mount.atime = true),
    flag("noatime", |mount| mount.atime = false),
    flag("allow_other", |mount| mount.access = Access::AllUsers),
    // Always enabled.
    ignored("default_permissions"),
    flag("auto_unmount", |mount| mount.auto_unmount = true),
    flag("defaults", MountOptions::defaults),
    OptionSpec { name: "user", kind: OptionKind::Ignored(MountOptions::nodev_nosuid_noexec) },
    flag("users", MountOptions::nodev_nosuid_noexec),
    flag("owner", MountOptions::nodev_nosuid),
    flag("group", MountOptions::nodev_nosuid),
    unsupported("remount", "unmount, then mount with the new options"),
    unsupported(
        "allow_root",
        "the kernel cannot grant access to root alone; use allow_other, which enforces file permissions",
    ),
    unsupported("kernel_cache", CACHING_HINT),
    unsupported("auto_cache", CACHING_HINT),
    unsupported("writeback_cache", CACHING_HINT),
    unsupported("attr_timeout", CACHING_HINT),
    unsupported("entry_timeout", CACHING_HINT),
    unsupported("negative_timeout", CACHING_HINT),
    unsupported("ac_attr_timeout", CACHING_HINT),
    unsupported("uid", OWNERSHIP_HINT),
    unsupported("gid", OWNERSHIP_HINT),
    unsupported("umask", OWNERSHIP_HINT),
    unsupported("fd", INTERNAL_HINT),
    unsupported("rootmode", INTERNAL_HINT),
    unsupported("user_id", INTERNAL_HINT),
    unsupported("group_id", INTERNAL_HINT),
    unsupported("blkdev", "SciFS has no block device; remove the option"),
    ignored("nouser"),
    ignored("auto"),
    ignored("noauto"),
    ignored("nofail"),
    ignored("_netdev"),
    ignored("comment"),
    ignored("uhelper"),
    ignored("helper"),
    ignored("relatime"),
    ignored("norelatime"),
    ignored("strictatime"),
    ignored("nostrictatime"),
    ignored("lazytime"),
    ignored("nolazytime"),
    ignored("diratime"),
    ignored("nodiratime"),
    ignored("iversion"),
    ignored("noiversion"),
    ignored("mand"),
    ignored("nomand"),
    ignored("silent"),
    ignored("loud"),
    ignored("nonempty"),
    // libfuse options whose behaviour is either fixed or negotiated with the kernel.
    ignored("subtype"),
    ignored("max_read"),
    ignored("max_write"),
    ignored("max_readahead"),
    ignored("max_background"),
    ignored("big_writes"),
    ignored("large_read"),
    ignored("async_read"),
    ignored("sync_read"),
    ignored("direct_io"),
    ignored("hard_remove"),
    ignored("use_ino"),
    ignored("readdir_ino"),
    ignored("intr"),
    ignored("clone_fd"),
];

// Explanations shared by several unsupported options.
const CACHING_HINT: &str = "it would expose stale data after changes on other nodes; remove the option";
const OWNERSHIP_HINT: &str = "ownership and modes are stored per file; use chown and chmod instead";
const INTERNAL_HINT: &str = "scifs passes it to the kernel itself; remove the option";

/// Validates and applies one option.
pub(super) fn apply(builder: &mut OptionsBuilder, entry: &Entry) -> Result<(), OptionsError> {
    let ignored = |mount: &mut MountOptions| {
        mount.ignored.push(match &entry.value {
            Some(value) => format!("{}={value}", entry.name),
            None => entry.name.clone(),
        });
    };
    if is_extension(&entry.name) {
        ignored(&mut builder.options.mount);
        return Ok(());
    }
    let spec = lookup(&entry.name)?;
    let name = spec.name;
    match (&spec.kind, entry.value.as_deref()) {
        (OptionKind::Value(example, _), None | Some("")) => Err(OptionsError::MissingValue { name, example }),
        (OptionKind::Value(_, set), Some(text)) => set(builder, text),
        (OptionKind::Flag(set), None) => {
            set(&mut builder.options.mount);
            Ok(())
        }
        (OptionKind::Flag(_), Some(value)) => {
            Err(OptionsError::UnexpectedValue { name, value: value.into() })
        }
        (OptionKind::Ignored(set), _) => {
            set(&mut builder.options.mount);
            ignored(&mut builder.options.mount);
            Ok(())
        }
        (OptionKind::Unsupported(hint), _) => Err(OptionsError::Unsupported { name, hint }),
    }
}

/// Returns whether this is an `x-*` option, which fstab reserves for other programs.
fn is_extension(name: &str) -> bool {
    name.starts_with("x-") || name.starts_with("X-")
}

/// Looks up an option. The error suggests a similar name if there is one.
pub(super) fn lookup(name: &str) -> Result<&'static OptionSpec, OptionsError> {
    if let Some(spec) = OPTIONS.iter().find(|spec| spec.name == name) {
        return Ok(spec);
    }
    let name = name.to_owned();
    Err(match closest(&name, OPTIONS.iter().map(|spec| spec.name)) {
        Some(closest) => OptionsError::Misspelled { name, closest },
        None => OptionsError::Unknown { name },
    })
}

/// Returns the candidate with the smallest edit distance, within a limit that grows with the text's length.
fn closest(text: &str, candidates: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let text = text.to_lowercase();
    let distance_max = match text.chars().count() {
        0 | 1 => 0,
        letters => (letters / 3).clamp(1, 3),
    };
    candidates
        .map(|candidate| (strsim::osa_distance(&text, candidate), candidate))
        .filter(|&(distance, _)| distance <= distance_max)
        .min_by_key(|&(distance, _)| distance)
        .map(|(_, candidate)| candidate)
}

fn set<T>(into: &mut Option<T>, value: Result<T, OptionsError>) -> Result<(), OptionsError> {
    *into = Some(value?);
    Ok(())
}

fn address(
    name: &'static str,
    text: &str,
    parse: fn(&str) -> Result<HostPort, AddressError>,
) -> Result<HostPort, OptionsError> {
    parse(text).map_err(|source| OptionsError::Address { name, value: text.into(), source })
}

fn choice<T: Copy>(name: &'static str, text: &str, choices: &[(&'static str, T)]) -> Result<T, OptionsError> {
    if let Some((_, value)) = choices.iter().find(|(choice, _)| *choice == text) {
        return Ok(*value);
    }
    let names = || choices.iter().map(|(choice, _)| *choice);
    Err(OptionsError::Choice {
        name,
        value: text.into(),
        choices: names().collect::<Vec<_>>().join(", "),
        closest: closest(text, names()),
    })
}

fn number(
    name: &'static str,
    text: &str,
    min: u64,
    max: u64,
    example: &'static str,
) -> Result<u64, OptionsError> {
    let digits_only = text.bytes().all(|b| b.is_ascii_digit());
    match text.parse() {
        Ok(number) if digits_only && (min..=max).contains(&number) => Ok(number),
        _ => Err(OptionsError::Number { name, value: text.into(), min, max, example }),
    }
}

/// Parses a P_Key. Decimal is accepted too, because that is how a TOML integer such as 0x8001 arrives here.
fn partition_key(text: &str) -> Result<PartitionKey, OptionsError> {
    let number = match text.strip_prefix("0x") {
        Some(digits) => u16::from_str_radix(digits, 16),
        None => text.parse(),
    };
    match number.map(PartitionKey) {
        Ok(key) if key.is_valid() => Ok(key),
        _ => Err(OptionsError::PartitionKey { value: text.into() }),
    }
}

fn fast_path_users(text: &str) -> Result<FastPathUsers, OptionsError> {
    if text == "all" {
        return Ok(FastPathUsers::All);
    }
    let mut users = Vec::new();
    let mut groups = Vec::new();
    for name in text.split(':') {
        match name.strip_prefix('@') {
            Some(group) => groups.push(group_id(group)?),
            None => users.push(user_id(name)?),
        }
    }
    Ok(FastPathUsers::Listed { users, groups })
}

fn user_ids(text: &str) -> Result<UserIds, OptionsError> {
    // The highest number means "no ID" to the kernel.
    let id = |digits: &str| digits.parse().ok().filter(|id| *id != u32::MAX);
    let ids = text.split_once(':').and_then(|(uid, gid)| Some(UserIds { uid: id(uid)?, gid: id(gid)? }));
    ids.ok_or_else(|| OptionsError::UserIds { value: text.into() })
}

fn group_id(group: &str) -> Result<u32, OptionsError> {
    let by_name = || Some(nix::unistd::Group::from_name(group).ok()??.gid.as_raw());
    group.parse().ok().or_else(by_name).ok_or_else(|| OptionsError::Group { group: group.into() })
}

fn user_id(user: &str) -> Result<u32, OptionsError> {
    let by_name = || Some(nix::unistd::User::from_name(user).ok()??.uid.as_raw());
    user.parse().ok().or_else(by_name).ok_or_else(|| OptionsError::User { user: user.into() })
}

fn node_name(text: &str) -> Result<String, OptionsError> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let valid_start = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if text.len() <= NODE_NAME_BYTES_MAX && valid_start && text.chars().all(allowed) {
        return Ok(text.into());
    }
    Err(OptionsError::NodeName { value: text.into() })
}
