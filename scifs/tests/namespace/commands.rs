//! Generates random operations and applies each to both the namespace and tmpfs.

use rustix::fd::OwnedFd;
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, RenameFlags, Timespec, Timestamps, Uid, XattrFlags, makedev,
};
use rustix::io::Errno;
use scifs::namespace::{
    Attr, AttrChanges, Command, CommandResult, Kind, NewInode, Query, RenameMode, Special, XattrMode,
};
use scifs_control::files::{Consistency, Inode};

use crate::model::{Model, time};

/// An index into `Model::directories` and a name in that directory.
type Location = (usize, Vec<u8>);

#[derive(Debug)]
pub(crate) enum Operation {
    Make { at: Location, kind: NewInode, mode: u32 },
    Link { from: Location, to: Location },
    Unlink(Location),
    RmDir(Location),
    Rename { from: Location, to: Location, mode: RenameMode },
    ChMod { at: Location, mode: u32 },
    ChOwn { at: Location, uid: Option<u32>, gid: Option<u32> },
    Truncate { at: Location, size: u64 },
    SetXattr { at: Location, name: Vec<u8>, value: Vec<u8>, mode: XattrMode },
    RemoveXattr { at: Location, name: Vec<u8> },
}

fn at(model: &mut Model) -> Location {
    // Prefer recent directories, because most old ones have been removed.
    let count = model.directories.len() as u64;
    let back = model.random.below(count).min(model.random.below(count)).min(model.random.below(8));
    let directory = if model.random.below(4) == 0 { 0 } else { count - 1 - back };
    let name = match model.random.below(40) {
        0 => vec![b'l'; 255],
        1 => vec![b'l'; 256],
        other => vec![b'a' + (other % 8) as u8],
    };
    (directory as usize, name)
}

pub(crate) fn random(model: &mut Model) -> Operation {
    let location = at(model);
    let mode = model.random.below(0o10000) as u32;
    match model.random.below(22) {
        0..=3 => {
            let kind = NewInode::File {
                consistency: Consistency::Strict,
                address: None,
                size: 0,
                delegate: None,
                replicas: 1,
                rollback: scifs::namespace::Rollback::Pages,
            };
            Operation::Make { at: location, kind, mode }
        }
        4..=6 => Operation::Make { at: location, kind: NewInode::Directory, mode: mode & 0o1777 },
        7 => {
            let target = vec![b't'; 1 + model.random.below(20) as usize];
            Operation::Make { at: location, kind: NewInode::SymLink { target }, mode: 0o777 }
        }
        8 => special(model, location, mode),
        9 | 10 => Operation::Link { from: location, to: at(model) },
        11 | 12 => Operation::Unlink(location),
        13 => Operation::RmDir(location),
        14..=16 => {
            let mode =
                [RenameMode::Replace, RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange];
            let mode = mode[model.random.below(4) as usize];
            Operation::Rename { from: location, to: at(model), mode }
        }
        17 => Operation::ChMod { at: location, mode },
        18 => {
            let mut id = || (model.random.below(2) == 0).then(|| model.random.below(5) as u32);
            Operation::ChOwn { at: location, uid: id(), gid: id() }
        }
        19 => Operation::Truncate { at: location, size: model.random.below(100_000) },
        20 => {
            let mode =
                [XattrMode::Either, XattrMode::Create, XattrMode::Replace][model.random.below(3) as usize];
            let value = vec![7; model.random.below(50) as usize];
            Operation::SetXattr { at: location, name: xattr(model), value, mode }
        }
        _ => Operation::RemoveXattr { at: location, name: xattr(model) },
    }
}

fn special(model: &mut Model, at: Location, mode: u32) -> Operation {
    let kinds = [Special::Fifo, Special::Socket, Special::CharDevice, Special::BlockDevice];
    let kind = kinds[model.random.below(4) as usize];
    let device = match kind {
        Special::CharDevice | Special::BlockDevice => makedev(1, 3) as u32,
        _ => 0,
    };
    Operation::Make { at, kind: NewInode::Special { kind, device }, mode }
}

/// Picks a `trusted.` xattr name. The kernel rejects `user.` xattrs on most file types.
fn xattr(model: &mut Model) -> Vec<u8> {
    format!("trusted.{}", model.random.below(3)).into_bytes()
}

/// Applies an operation to both file systems and compares the results and all affected inodes.
pub(crate) fn compare(model: &mut Model, op: &Operation) -> Result<(), String> {
    let places: Vec<&Location> = match op {
        Operation::Link { from, to } | Operation::Rename { from, to, .. } => vec![from, to],
        Operation::Make { at, .. }
        | Operation::Unlink(at)
        | Operation::RmDir(at)
        | Operation::ChMod { at, .. }
        | Operation::ChOwn { at, .. }
        | Operation::Truncate { at, .. }
        | Operation::SetXattr { at, .. }
        | Operation::RemoveXattr { at, .. } => vec![at],
    };
    for place in &places {
        backdate(model, place);
    }
    let (actual, expected) = apply_to_both(model, op);
    // If an overlong name coincides with another error, either errno is acceptable.
    let ambiguous_error = places.iter().any(|(_, name)| name.len() > 255);
    let same = actual.err() == expected.err() || (ambiguous_error && actual.is_err() && expected.is_err());
    if !same {
        return Err(format!("got {actual:?}, expected {expected:?}"));
    }
    if actual.is_ok() {
        let op = format!("{op:?}");
        let kind = op.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
        *model.successes.entry(kind.to_owned()).or_default() += 1;
    }
    if let (Ok(CommandResult::Attr(attr)), Operation::Make { at, kind: NewInode::Directory, .. }) =
        (actual, op)
    {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let fd = rustix::fs::openat(&model.directories[at.0].1, &at.1[..], flags, Mode::empty());
        model.directories.push((attr.inode, fd.map_err(|error| error.to_string())?));
    }
    for (directory, name) in places {
        let (inode, fd) = &model.directories[*directory];
        model.compare_directory(*inode, fd)?;
        model.compare_entry((*inode, fd), name)?;
        compare_xattrs(model, (*inode, fd), name)?;
    }
    Ok(())
}

/// Backdates an entry and its directory, so that any timestamp update becomes visible.
fn backdate(model: &mut Model, (directory, name): &Location) {
    let (parent, fd) = &model.directories[*directory];
    let old = Timestamps {
        last_access: Timespec { tv_sec: 77, tv_nsec: 0 },
        last_modification: Timespec { tv_sec: 77, tv_nsec: 0 },
    };
    let expected = rustix::fs::utimensat(fd, &name[..], &old, AtFlags::SYMLINK_NOFOLLOW);
    rustix::fs::futimens(fd, &old).expect("backdate directory");
    let (parent, entry) = (*parent, model.lookup(*parent, name));
    assert_eq!(expected.is_ok(), entry.is_ok(), "existence of {name:?} in {parent} differs");
    let changes = AttrChanges { atime: Some(time(77)), mtime: Some(time(77)), ..AttrChanges::default() };
    for inode in [Some(parent), entry.ok().map(|attr| attr.inode)].into_iter().flatten() {
        let now = model.now();
        model.apply(&Command::SetAttr { inode, changes, now }).expect("backdate inode");
    }
}

type Results = (Result<CommandResult, Errno>, Result<(), Errno>);

fn apply_to_both(model: &mut Model, op: &Operation) -> Results {
    match op {
        Operation::Make { at, kind, mode } => create(model, at, kind, *mode),
        Operation::Link { from, to } => link(model, from, to),
        Operation::Unlink(at) => {
            let parent = model.directories[at.0].0;
            let name = at.1.clone();
            let now = model.now();
            let actual = check_name(&at.1).and_then(|()| model.apply(&Command::Unlink { parent, name, now }));
            (actual, rustix::fs::unlinkat(&model.directories[at.0].1, &at.1[..], AtFlags::empty()))
        }
        Operation::RmDir(at) => {
            let parent = model.directories[at.0].0;
            let name = at.1.clone();
            let now = model.now();
            let actual = check_name(&at.1).and_then(|()| model.apply(&Command::RmDir { parent, name, now }));
            (actual, rustix::fs::unlinkat(&model.directories[at.0].1, &at.1[..], AtFlags::REMOVEDIR))
        }
        Operation::Rename { from, to, mode } => rename(model, from, to, *mode),
        Operation::ChMod { at, mode } => {
            set_attr(model, at, AttrChanges { mode: Some(*mode), ..AttrChanges::default() })
        }
        Operation::ChOwn { at, uid, gid } => {
            // chown(-1, -1) also clears setuid. No owner changes, so the kernel requests that explicitly.
            let drop_privileges = uid.or(*gid).is_none();
            set_attr(
                model,
                at,
                AttrChanges { uid: *uid, gid: *gid, drop_privileges, ..AttrChanges::default() },
            )
        }
        Operation::Truncate { at, size } => {
            set_attr(model, at, AttrChanges { size: Some(*size), ..AttrChanges::default() })
        }
        Operation::SetXattr { at, name, value, mode } => set_xattr(model, at, name, value, *mode),
        Operation::RemoveXattr { at, name } => with_entry(model, at, |model, attr, path| {
            let now = model.now();
            let command = Command::RemoveXattr { inode: attr.inode, name: name.clone(), now };
            (model.apply(&command), rustix::fs::lremovexattr(path, &name[..]))
        }),
    }
}

/// Validates a name as the client does. An overlong name cannot be encoded.
fn check_name(name: &[u8]) -> Result<(), Errno> {
    let query = Query::Lookup { parent: 1, name: name.to_vec() };
    query.check().map_err(|error| error.errno())
}

fn create(model: &mut Model, at: &Location, kind: &NewInode, mode: u32) -> Results {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    let parent = model.directories[at.0].0;
    let name = at.1.clone();
    let now = model.now();
    let command = Command::Create { parent, name, kind: kind.clone(), mode, uid, gid, now };
    let actual = check_name(&at.1).and_then(|()| model.apply(&command));
    let fd = &model.directories[at.0].1;
    let name = &at.1[..];
    let bits = Mode::from_raw_mode(mode);
    let expected = match kind {
        NewInode::File { .. } => {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            rustix::fs::openat(fd, name, flags, bits).map(drop)
        }
        NewInode::Directory => rustix::fs::mkdirat(fd, name, bits),
        NewInode::SymLink { target } => rustix::fs::symlinkat(&target[..], fd, name),
        NewInode::Special { kind, device } => {
            let kind = match kind {
                Special::Fifo => FileType::Fifo,
                Special::Socket => FileType::Socket,
                Special::CharDevice => FileType::CharacterDevice,
                Special::BlockDevice => FileType::BlockDevice,
            };
            rustix::fs::mknodat(fd, name, kind, bits, u64::from(*device))
        }
    };
    (actual, expected)
}

fn link(model: &mut Model, from: &Location, to: &Location) -> Results {
    let source = model.directories[from.0].0;
    let parent = model.directories[to.0].0;
    let now = model.now();
    let actual = check_name(&from.1).and_then(|()| model.lookup(source, &from.1)).and_then(|attr| {
        check_name(&to.1)?;
        model.apply(&Command::Link { inode: attr.inode, parent, name: to.1.clone(), now })
    });
    let from_fd = &model.directories[from.0].1;
    let to_fd = &model.directories[to.0].1;
    (actual, rustix::fs::linkat(from_fd, &from.1[..], to_fd, &to.1[..], AtFlags::empty()))
}

fn rename(model: &mut Model, from: &Location, to: &Location, mode: RenameMode) -> Results {
    let parent = model.directories[from.0].0;
    let new_parent = model.directories[to.0].0;
    let now = model.now();
    let name = from.1.clone();
    let new_name = to.1.clone();
    let command = Command::Rename { parent, name, new_parent, new_name, mode, now };
    let actual = command.check().map_err(|error| error.errno()).and_then(|()| model.apply(&command));
    let flags = match mode {
        RenameMode::Replace => RenameFlags::empty(),
        RenameMode::NoReplace => RenameFlags::NOREPLACE,
        RenameMode::Exchange => RenameFlags::EXCHANGE,
    };
    let from_fd = &model.directories[from.0].1;
    let to_fd = &model.directories[to.0].1;
    (actual, rustix::fs::renameat_with(from_fd, &from.1[..], to_fd, &to.1[..], flags))
}

/// Builds a `/proc/self/fd` path, for system calls without an `*at` variant.
fn path(fd: &OwnedFd, name: &[u8]) -> Vec<u8> {
    use rustix::fd::AsRawFd;
    [format!("/proc/self/fd/{}/", fd.as_raw_fd()).as_bytes(), name].concat()
}

/// Looks up an entry and runs `op` on it, or returns the lookup results if it is missing.
fn with_entry(
    model: &mut Model,
    at: &Location,
    op: impl FnOnce(&mut Model, &Attr, &[u8]) -> Results,
) -> Results {
    let path = path(&model.directories[at.0].1, &at.1);
    match check_name(&at.1).and_then(|()| model.lookup(model.directories[at.0].0, &at.1)) {
        Ok(attr) => op(model, &attr, &path),
        Err(error) => (Err(error), crate::tmpfs::stat(&model.directories[at.0].1, &at.1).map(drop)),
    }
}

fn set_attr(model: &mut Model, at: &Location, changes: AttrChanges) -> Results {
    with_entry(model, at, |model, attr, path| {
        // Skip chmod on symlinks, which it would follow, and truncate on anything but regular files.
        if (changes.mode.is_some() && attr.kind == Kind::SymLink)
            || (changes.size.is_some() && attr.kind != Kind::File)
        {
            return (Ok(CommandResult::Done), Ok(()));
        }
        let now = model.now();
        let actual = model.apply(&Command::SetAttr { inode: attr.inode, changes, now });
        let fd = &model.directories[at.0].1;
        let name = &at.1[..];
        let expected = if let Some(mode) = changes.mode {
            rustix::fs::chmodat(fd, name, Mode::from_raw_mode(mode), AtFlags::empty())
        } else if let Some(size) = changes.size {
            let file = rustix::fs::open(path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
            file.and_then(|file| rustix::fs::ftruncate(file, size))
        } else {
            let uid = changes.uid.map(Uid::from_raw);
            let gid = changes.gid.map(Gid::from_raw);
            rustix::fs::chownat(fd, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)
        };
        (actual, expected)
    })
}

fn set_xattr(model: &mut Model, at: &Location, name: &[u8], value: &[u8], mode: XattrMode) -> Results {
    with_entry(model, at, |model, attr, path| {
        let inode = attr.inode;
        let now = model.now();
        let name = name.to_vec();
        let value = value.to_vec();
        let flags = match mode {
            XattrMode::Either => XattrFlags::empty(),
            XattrMode::Create => XattrFlags::CREATE,
            XattrMode::Replace => XattrFlags::REPLACE,
        };
        let expected = rustix::fs::lsetxattr(path, &name[..], &value, flags);
        (model.apply(&Command::SetXattr { inode, name, value, mode, now }), expected)
    })
}

fn compare_xattrs(model: &Model, (parent, fd): (Inode, &OwnedFd), name: &[u8]) -> Result<(), String> {
    let Ok(attr) = model.lookup(parent, name) else { return Ok(()) };
    for number in 0..3 {
        let xattr = format!("trusted.{number}").into_bytes();
        let actual = model.query(&Query::GetXattr { inode: attr.inode, name: xattr.clone() });
        let mut value = [0; 64];
        let expected = rustix::fs::lgetxattr(&path(fd, name)[..], &xattr[..], &mut value)
            .map(|length| scifs::namespace::QueryResult::Value(value[..length].to_vec()));
        if actual != expected {
            return Err(format!("xattr {number}: got {actual:?}, expected {expected:?}"));
        }
    }
    Ok(())
}
