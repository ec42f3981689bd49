//! The worker processes. Each repeats the operations of one role until the round is over.

use std::fs::{self, File, Permissions};
use std::io::{self, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;
use std::time::SystemTime;

use rustix::fs::{StatVfsMountFlags, access, fstatvfs};
use rustix::io::Errno;
use scios::limits::PAGE_BYTES;
use serde::{Deserialize, Serialize};

use super::oracle::{CAPACITY, Oracle, Truncation};
use super::races::{Operation, RaceDetector};
use super::{Error, named};
use crate::cluster::Rng;
use crate::shared::clock::sleep_ns;
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped};
use crate::shared::subprocess;

/// Most operations cover at most this many bytes, so that many of them meet in the last page.
const RECORD_BYTES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Role {
    Appender,
    Truncator,
    /// Loads and stores through one mapping that lasts for the whole round.
    Mapper,
    /// Maps the file anew for each access.
    Remapper,
    /// Reads, and loads through a lasting read-only mapping.
    Reader,
    /// Calls stat(2), fstat(2), lseek(2) and access(2). This role and the next two never wait for the others.
    Observer,
    /// Changes the mode and the modification time.
    Toucher,
    Linker,
}

impl Role {
    pub(super) const ALL: [Self; 8] = [
        Self::Appender,
        Self::Truncator,
        Self::Mapper,
        Self::Remapper,
        Self::Reader,
        Self::Observer,
        Self::Toucher,
        Self::Linker,
    ];

    pub(super) fn maps(self) -> bool {
        matches!(self, Self::Mapper | Self::Remapper | Self::Reader)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub(super) role: Role,
    pub(super) path: PathBuf,
    pub(super) oracle: PathBuf,
    pub(super) seed: u64,
}

/// Answers a first line, which has the assignment, with the PID. A second line starts the work, and is
/// answered with the number of steps.
pub fn serve(mode: MapMode) -> io::Result<()> {
    let mut prepared: Option<Actor> = None;
    subprocess::serve(|line| {
        if let Some(mut actor) = prepared.take() {
            let steps = actor.run();
            actor.oracle.end_round();
            return steps.map(|steps| steps.to_string()).map_err(|error| error.to_string());
        }
        let assignment = serde_json::from_str(line).map_err(|error| error.to_string())?;
        prepared = Some(Actor::new(assignment, mode).map_err(|error| error.to_string())?);
        Ok(std::process::id().to_string())
    })
}

struct Actor {
    role: Role,
    path: PathBuf,
    file: File,
    lasting_mapping: Option<Mapped>,
    is_noexec: bool,
    oracle: Oracle,
    races: RaceDetector,
    rng: Rng,
}

impl Actor {
    fn new(Assignment { role, path, oracle, seed }: Assignment, mode: MapMode) -> Result<Self, Error> {
        let access =
            if matches!(role, Role::Mapper | Role::Remapper) { Access::ReadWrite } else { Access::Read };
        let opened = match role {
            Role::Appender | Role::Truncator => File::options().append(true).open(&path),
            _ => mode.open(&path, access),
        };
        let file = named("open", opened)?;
        let lasting_mapping = match role {
            Role::Mapper | Role::Reader => Some(named("mmap", mode.map(&file, CAPACITY, access))?),
            _ => None,
        };
        let is_noexec = named("fstatvfs", fstatvfs(&file))?.f_flag.contains(StatVfsMountFlags::NOEXEC);
        Ok(Self {
            role,
            path,
            file,
            lasting_mapping,
            is_noexec,
            oracle: Oracle::open(&oracle)?,
            races: RaceDetector::open(&oracle)?,
            rng: Rng::new(seed),
        })
    }

    fn run(&mut self) -> Result<u64, Error> {
        // Each process has its own pace, because some races need a storm of calls and others a warm cache.
        let shortest_ns = if self.role == Role::Truncator { 4_000_000 } else { 100_000 };
        let pause_ns = shortest_ns << self.rng.between(0, 7);
        let mut steps = 0;
        while !self.oracle.is_over() {
            match self.role {
                Role::Appender => self.append()?,
                Role::Truncator => self.truncate()?,
                Role::Mapper | Role::Remapper | Role::Reader => self.access_data()?,
                Role::Observer => self.observe()?,
                Role::Toucher => self.touch()?,
                Role::Linker => self.link()?,
            }
            steps += 1;
            sleep_ns(self.rng.between(0, pause_ns));
        }
        if let Some(mapping) = &self.lasting_mapping {
            let _user = self.oracle.use_data()?;
            self.load(mapping, 0..self.oracle.floor())?;
        }
        Ok(steps)
    }

    fn pick(&mut self, range: Range<usize>) -> usize {
        self.rng.between(range.start as u64, range.end as u64) as usize
    }

    fn pick_length(&mut self) -> usize {
        let limit = if self.rng.one_in(32) { 3 * PAGE_BYTES } else { RECORD_BYTES };
        self.pick(1..limit)
    }

    fn append(&mut self) -> Result<(), Error> {
        let bytes = self.pick_length();
        self.oracle
            .append(bytes, |data| self.races.watch(Operation::Append, || (&self.file).write_all(data)))?;
        if self.rng.one_in(2) {
            named("fsync", self.file.sync_all())?;
        }
        Ok(())
    }

    fn truncate(&mut self) -> Result<(), Error> {
        let _turn = self.oracle.lock_truncations()?;
        let exclusion = self.oracle.exclude_data_users()?;
        let old = self.oracle.floor();
        let new = match self.pick(0..10) {
            0 => 0,
            1 => old - old % PAGE_BYTES,
            2 => self.pick(0..old),
            3..6 => old.saturating_sub(self.pick_length()),
            6 => self.pick(old..old + 3 * PAGE_BYTES).min(CAPACITY),
            _ => (old + self.pick_length()).min(CAPACITY),
        };
        // This is the last chance to check these bytes. However, it also cleans their pages, and some
        // truncations must meet dirty ones.
        if new < old && self.rng.one_in(2) {
            self.read(&named("open", File::open(&self.path))?, new..old)?;
        }
        let truncation = Truncation { old, new, races_with_appends: new < old && self.rng.one_in(2) };
        self.oracle.announce(truncation);
        drop(exclusion);

        named("ftruncate", self.races.watch(Operation::Truncation, || self.file.set_len(new as u64)))?;
        self.oracle.confirm(truncation);

        let _exclusion = self.oracle.exclude_data_users()?;
        let size = if truncation.races_with_appends { self.find_size()? } else { new };
        self.oracle.settle(size);
        Ok(())
    }

    /// Touches only bytes that are known to exist and that no truncation removes, so SIGBUS is a failure.
    fn access_data(&mut self) -> Result<(), Error> {
        let _user = self.oracle.use_data()?;
        let seen = if self.rng.one_in(2) { self.find_size()? } else { self.oracle.floor() };
        let size = self.oracle.lasting(seen);
        if size == 0 {
            return Ok(());
        }
        let end = if self.rng.one_in(8) { self.pick(1..size) } else { size };
        let range = end.saturating_sub(self.pick_length())..end;
        let target = self.pick(range.clone());
        let value = self.pick(128..256) as u8;
        if self.role == Role::Reader && self.rng.one_in(2) {
            return self.read(&self.file, range);
        }
        let mapping = match &self.lasting_mapping {
            Some(mapping) => mapping,
            None => &named("mmap", Mapped::shared(&self.file, size, Access::ReadWrite))?,
        };
        if self.role != Role::Reader && !self.rng.one_in(4) {
            self.races.watch(Operation::Store, || self.oracle.store(mapping, target, value));
            if self.rng.one_in(16) {
                named("msync", mapping.sync())?;
            }
        }
        self.load(mapping, range)
    }

    fn read(&self, file: &File, range: Range<usize>) -> Result<(), Error> {
        self.oracle.check_bytes("pread", range.clone(), |data| file.read_exact_at(data, range.start as u64))
    }

    fn load(&self, mapping: &Mapped, range: Range<usize>) -> Result<(), Error> {
        self.oracle.check_bytes("a load", range.clone(), |data| {
            mapping.copy_from(range.start, data);
            Ok(())
        })
    }

    /// Asks for the size in one of three ways, and checks the answer.
    fn find_size(&mut self) -> Result<usize, Error> {
        match self.pick(0..3) {
            0 => self.stat("stat", 1, || fs::metadata(&self.path)),
            1 => self.stat("fstat", 1, || self.file.metadata()),
            _ => {
                let observation = self.oracle.observe("lseek");
                let size = self.races.watch(Operation::Query, || (&self.file).seek(SeekFrom::End(0)));
                observation.check_size(named("lseek", size)?)
            }
        }
    }

    fn stat(
        &self,
        call: &'static str,
        links_min: u64,
        stat: impl FnOnce() -> io::Result<fs::Metadata>,
    ) -> Result<usize, Error> {
        let observation = self.oracle.observe(call);
        let found = named(call, self.races.watch(Operation::Query, stat))?;
        if found.nlink() < links_min {
            return Err(Error::Links { call, found: found.nlink() });
        }
        observation.check_mode(found.mode(), 0o7777)?;
        observation.check_size(found.len())
    }

    fn observe(&mut self) -> Result<(), Error> {
        if self.is_noexec || !self.rng.one_in(4) {
            return self.find_size().map(drop);
        }
        // stat(2) shows the daemon's reply, whereas this call shows the mode that the kernel enforces.
        let observation = self.oracle.observe("access");
        let mode =
            match self.races.watch(Operation::Query, || access(&self.path, rustix::fs::Access::EXEC_OK)) {
                Ok(()) => 0o100,
                Err(Errno::ACCESS) => 0,
                failure => return named("access", failure),
            };
        observation.check_mode(mode, 0o100)
    }

    fn touch(&mut self) -> Result<(), Error> {
        let choice = self.pick(0..4);
        let set_mode = |mode| match choice {
            0 => fs::set_permissions(&self.path, Permissions::from_mode(mode)),
            _ => self.file.set_permissions(Permissions::from_mode(mode)),
        };
        if choice < 2 {
            self.oracle.chmod(|mode| self.races.watch(Operation::Setattr, || set_mode(mode)))
        } else {
            named(
                "futimens",
                self.races.watch(Operation::Setattr, || self.file.set_modified(SystemTime::now())),
            )
        }
    }

    fn link(&mut self) -> Result<(), Error> {
        let link = self.path.with_extension(std::process::id().to_string());
        named("link", self.races.watch(Operation::Link, || fs::hard_link(&self.path, &link)))?;
        if self.rng.one_in(4) {
            self.stat("stat of a new link", 2, || fs::metadata(&link))?;
        }
        named("unlink", self.races.watch(Operation::Link, || fs::remove_file(&link)))
    }
}
