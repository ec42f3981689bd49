//! The state of the differential test: the namespace under test and a reference directory on tmpfs.

use std::collections::BTreeMap;

use rustix::fd::OwnedFd;
use rustix::fs::Dir;
use rustix::io::Errno;
use scifs::namespace::{Attr, Command, CommandResult, Namespace, Query, QueryResult, RootAttrs, Time};
use scifs_control::files::{Inode, ROOT};

use tempfile::TempDir;

use crate::tmpfs::{ComparedAttrs, create_root, stat};

/// A seeded splitmix64 generator.
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }
}

pub(crate) struct Model {
    pub(crate) random: Random,
    pub(crate) namespace: Namespace,
    index: u64,
    /// Every directory created so far, with its tmpfs counterpart. Removed ones stay accessible while open.
    pub(crate) directories: Vec<(Inode, OwnedFd)>,
    /// Successes per operation kind. A run in which everything fails would prove little.
    pub(crate) successes: BTreeMap<String, u32>,
    _scratch: TempDir,
}

impl Model {
    pub(crate) fn new(seed: u64) -> Self {
        let (scratch, root) = create_root();
        let stat = rustix::fs::fstat(&root).expect("stat the scratch directory");
        let root_attrs = RootAttrs {
            uid: stat.st_uid,
            gid: stat.st_gid,
            mode: stat.st_mode & 0o7777,
            now: time(2_000_000),
        };
        let mut namespace = Namespace::new(&root_attrs);
        // This member never releases orphans, so removed directories keep their inodes.
        namespace.set_members([1].into());
        Self {
            random: Random::new(seed),
            namespace,
            index: 0,
            directories: vec![(ROOT, root)],
            successes: BTreeMap::new(),
            _scratch: scratch,
        }
    }

    pub(crate) fn now(&self) -> Time {
        time(2_000_000 + self.index as i64)
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Result<CommandResult, Errno> {
        self.index += 1;
        let decoded = Command::decode(&command.encode().expect("encode command"));
        assert_eq!(decoded.as_ref(), Ok(command), "command must round-trip");
        self.namespace.apply(self.index, command).result.map_err(|error| error.errno())
    }

    pub(crate) fn query(&self, query: &Query) -> Result<QueryResult, Errno> {
        self.namespace.query(query).map_err(|error| error.errno())
    }

    pub(crate) fn lookup(&self, parent: Inode, name: &[u8]) -> Result<Attr, Errno> {
        match self.query(&Query::Lookup { parent, name: name.to_vec() })? {
            QueryResult::Attr(attr) => Ok(attr),
            other => panic!("unexpected lookup result: {other:?}"),
        }
    }

    /// Compares the attributes of one directory entry.
    pub(crate) fn compare_entry(&self, (parent, fd): (Inode, &OwnedFd), name: &[u8]) -> Result<(), String> {
        let actual = self.lookup(parent, name).map(|attr| ComparedAttrs::from(&attr));
        let expected = stat(fd, name).map(|stat| ComparedAttrs::from(&stat));
        let ambiguous_error = name.len() > 255 && actual.is_err() && expected.is_err();
        if actual == expected || ambiguous_error {
            Ok(())
        } else {
            Err(format!("entry {name:?}: got {actual:?}, expected {expected:?}"))
        }
    }

    pub(crate) fn compare_directory(&self, inode: Inode, fd: &OwnedFd) -> Result<(), String> {
        let Ok(QueryResult::Attr(attr)) = self.query(&Query::GetAttr { inode }) else {
            return Err(format!("directory {inode} is missing"));
        };
        let expected = rustix::fs::fstat(fd).map_err(|error| error.to_string())?;
        let actual = ComparedAttrs::from(&attr);
        let expected = ComparedAttrs::from(&expected);
        if actual == expected {
            Ok(())
        } else {
            Err(format!("directory {inode}: got {actual:?}, expected {expected:?}"))
        }
    }

    /// Compares the whole tree and checks that a snapshot round-trips.
    pub(crate) fn compare_everything(&self) -> Result<(), String> {
        for (inode, fd) in &self.directories {
            self.compare_directory(*inode, fd)?;
            let actual = self.list(*inode)?;
            let expected = list(fd)?;
            if !actual.keys().eq(expected.iter()) {
                return Err(format!(
                    "directory {inode}: got entries {:?}, expected {expected:?}",
                    actual.keys()
                ));
            }
            for name in actual.keys().filter(|name| !matches!(&name[..], b"." | b"..")) {
                self.compare_entry((*inode, fd), name)?;
            }
        }
        let bytes = self.namespace.snapshot();
        match Namespace::from_snapshot(&bytes) {
            Ok(copy) if copy == self.namespace => Ok(()),
            Ok(_) => Err("restored snapshot differs".into()),
            Err(error) => Err(format!("failed to restore snapshot: {error}")),
        }
    }

    fn list(&self, inode: Inode) -> Result<BTreeMap<Vec<u8>, Inode>, String> {
        let mut all = BTreeMap::new();
        let mut after = 0;
        loop {
            let query = Query::ReadDir { inode, after, max: 3 };
            let QueryResult::Entries(entries) = self.query(&query).map_err(|error| error.to_string())? else {
                return Err("unexpected ReadDir result".into());
            };
            let Some(last) = entries.last() else { return Ok(all) };
            after = last.cookie;
            for entry in entries {
                if all.insert(entry.name.clone(), entry.inode).is_some() {
                    return Err(format!("{:?} is listed twice", entry.name));
                }
            }
        }
    }
}

fn list(fd: &OwnedFd) -> Result<std::collections::BTreeSet<Vec<u8>>, String> {
    match Dir::read_from(fd).map_err(|error| error.to_string())?.collect::<Result<Vec<_>, _>>() {
        Ok(entries) => Ok(entries.iter().map(|entry| entry.file_name().to_bytes().to_vec()).collect()),
        // Linux fails to list a removed directory, whereas the namespace lists it as empty.
        Err(Errno::NOENT) => Ok([].into()),
        Err(error) => Err(error.to_string()),
    }
}

pub(crate) fn time(seconds: i64) -> Time {
    Time { seconds, nanos: 0 }
}
