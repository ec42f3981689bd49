//! Compaction: copies the reachable objects of a typed heap into a new file, which then replaces it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::ops::{ControlFlow, Range};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{AtFlags, Dir, Gid, Mode, OFlags, Stat, Uid, XattrFlags, fstat};
use scifs_client::Errno;
use serde::Serialize;

use crate::allocator::Allocator;
use crate::classes::GRANULE_BYTES;
use crate::file::{self, ATTRIBUTE_BYTES_MAX, OpenOptions, Use, Writers};
use crate::heap::TYPED;
use crate::memory::ones;
use crate::region::{Region, Space};
use crate::table::{Kind, Table};
use crate::types::HEADER_BYTES;
use crate::{Check, Error, Heap, Type, Usage, fault};

/// The objects that are copied between two reports.
const PROGRESS_INTERVAL: u64 = 1024;

/// The parts of a type's objects that depend on addresses, other than references. Offsets count from the
/// start of the object.
#[derive(Clone, Debug, Default)]
pub struct Fixups {
    /// Bytes that concern only processes which have exited. They become zero.
    pub cleared: Vec<Range<usize>>,
    /// Words that point into a reachable object. They move with it.
    pub pointers: Vec<usize>,
}

/// What a language runtime keeps in a heap beyond the layouts of its types.
pub trait Conventions {
    fn fixups(&self, of: &Type, description: &str) -> Fixups;
    /// Returns whether manual objects of this size were left behind by the runtime that uses these types.
    fn is_leftover(&self, types: &[&Type], bytes: usize) -> bool;
}

/// The result of [`Heap::compact`].
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Compaction {
    pub before: Usage,
    pub after: Usage,
}

/// The file that becomes the new heap. It is removed unless it has been renamed.
///
/// Root may compact a heap in another user's directory, who can replace any name at any time. Names are
/// therefore used only relative to the open directory, and never followed.
struct Successor {
    directory: OwnedFd,
    name: OsString,
    file: OwnedFd,
}

impl Successor {
    /// Creates the successor of the file `old` in a directory, with the same owner.
    fn create(directory: &Path, old: &Stat) -> Result<Self, Errno> {
        let directory = rustix::fs::open(directory, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let prefix = format!(".scifs-compact-{}-", old.st_ino);
        // The lock on the old heap excludes other compactions, so these were left by killed ones.
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            if entry.file_name().to_bytes().starts_with(prefix.as_bytes()) {
                // In a sticky directory, the file may be another user's.
                let _ = rustix::fs::unlinkat(&directory, entry.file_name(), AtFlags::empty());
            }
        }
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let name = OsString::from(format!("{prefix}{:x}", now.as_nanos()));
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let file = rustix::fs::openat(&directory, &name, flags, Mode::RUSR | Mode::WUSR)?;
        let successor = Self { directory, name, file };
        rustix::fs::fchown(
            &successor.file,
            Some(Uid::from_raw(old.st_uid)),
            Some(Gid::from_raw(old.st_gid)),
        )?;
        Ok(successor)
    }

    /// Replaces the file `old`. Returns false if that no longer has the name.
    fn replace(&self, name: &OsStr, old: &Stat) -> Result<bool, Errno> {
        rustix::fs::fchmod(&self.file, Mode::from_raw_mode(old.st_mode))?;
        match rustix::fs::statat(&self.directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(named) if named.st_dev == old.st_dev && named.st_ino == old.st_ino => {}
            Ok(_) | Err(Errno::NOENT) => return Ok(false),
            Err(errno) => return Err(errno),
        }
        rustix::fs::renameat(&self.directory, &self.name, &self.directory, name)?;
        Ok(true)
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        // If this fails, the next compaction removes the file.
        let _ = rustix::fs::unlinkat(&self.directory, &self.name, AtFlags::empty());
    }
}

impl Heap {
    /// Replaces a heap that no process has open with one that holds only its reachable objects, side by side.
    /// Their addresses change. The old heap stays intact until one rename replaces it. `progress` is called
    /// with the number of objects copied and their total, and can end the compaction with `EINTR`.
    pub fn compact(
        path: impl AsRef<Path>,
        conventions: &dyn Conventions,
        progress: impl FnMut(u64, u64) -> ControlFlow<()>,
    ) -> Result<Compaction, Error> {
        // A symbolic link must keep leading to the heap.
        let path = &std::fs::canonicalize(&path).unwrap_or_else(|_| path.as_ref().into());
        let failed = |errno| Error::Replace { path: path.into(), errno };
        let duplicate = |file: &OwnedFd| rustix::io::fcntl_dupfd_cloexec(file, 0).map_err(failed);
        let options = OpenOptions { size_max: 0, is_lazy: false, writers: Writers::Any };
        let old_file = file::open_current(path, options, Use::Exclusive)?;
        let old = Self::new(file::map(duplicate(&old_file)?, path, options)?);
        old.finish_commit()?;
        let stat = fstat(&old_file).map_err(failed)?;
        if stat.st_nlink > 1 {
            return Err(Error::HardLinks { path: path.into() });
        }
        let live = old.movable_objects(conventions)?;

        let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(failed(Errno::INVAL));
        };
        let successor = Successor::create(directory, &stat).map_err(failed)?;
        copy_attributes(&old_file, &successor.file).map_err(failed)?;
        let region = old.region();
        let options = OpenOptions { size_max: region.size as u64, is_lazy: region.is_lazy(), ..options };
        // A full cluster must not end the process before it has removed the copy.
        fault::install_handler();
        let new = Self::new(file::map(duplicate(&successor.file)?, path, options)?);
        let copied = fault::catch(&new.region().memory, || old.copy_into(&new, &live, conventions, progress));
        copied.ok_or_else(|| failed(Errno::NOSPC))??;
        trim_tails(new.region()).map_err(failed)?;
        let compaction = Compaction { before: old.stat()?.total, after: new.catch(|| new.stat())?.total };
        new.sync()?;
        if !successor.replace(name, &stat).map_err(failed)? {
            return Err(Error::Renamed { path: path.into() });
        }
        Ok(compaction)
    }

    /// Returns the reachable objects in ascending order, or an error if the heap cannot be compacted.
    fn movable_objects(&self, conventions: &dyn Conventions) -> Result<Vec<usize>, Error> {
        let region = self.region();
        let types = self.types()?;
        let mut count = 0;
        for (chunk, ..) in region.used_chunks(0).filter(|(.., space)| *space == Space::Manual) {
            for stripe in chunk.blocks().flat_map(|block| block.stripes()) {
                let addresses = ones(stripe.live()).map(|bit| stripe.start() + bit * GRANULE_BYTES);
                let sizes = addresses.filter_map(|address| region.object_at(address));
                count += sizes.filter(|(_, bytes)| !conventions.is_leftover(&types, *bytes)).count();
            }
        }
        let names = entries(region, Kind::Names)?.iter().filter(|name| name.value & TYPED == 0).count();
        if count > 0 || names > 0 {
            return Err(Error::ManualObjects { count, names });
        }
        let roots = entries(region, Kind::Names)?.into_iter().map(|name| (name.value & !TYPED) as usize);
        let mut check = Check::default();
        let mut live = Vec::from_iter(self.trace(roots.collect(), &mut check, |_, _| {})?);
        if let Some(problem) = check.problems.pop() {
            return Err(Error::Damaged { problem });
        }
        live.sort_unstable();
        Ok(live)
    }

    /// Copies objects and the tables to an empty heap. The objects keep their order, and so their neighbours.
    fn copy_into(
        &self,
        new: &Self,
        live: &[usize],
        conventions: &dyn Conventions,
        mut progress: impl FnMut(u64, u64) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let from = self.region();
        let to = new.region();
        let moves = Moves { old: live, new: self.allocate_copies(to, live)? };
        let descriptions = entries(from, Kind::Descriptions)?;
        let mut fixups = BTreeMap::new();
        for (done, (source, target)) in (1..).zip(live.iter().zip(&moves.new)) {
            let (of, length) = self.type_of(*source)?;
            for offset in (0..HEADER_BYTES + of.layout.body_bytes(length)).step_by(8) {
                to.memory.word(target + offset).set(from.memory.word(source + offset).get());
            }
            let fixups = fixups.entry(of.id).or_insert_with(|| {
                let entry = descriptions.iter().find(|entry| entry.value == u64::from(of.id));
                conventions.fixups(of, &String::from_utf8_lossy(entry.map_or(&[], |entry| &entry.payload)))
            });
            let references = of.layout.reference_offsets(length).map(|offset| HEADER_BYTES + offset);
            for offset in references.chain(fixups.pointers.iter().copied()) {
                let word = to.memory.word(target + offset);
                if word.get() != 0 {
                    word.set(moves.inside(from, word.get() as usize)? as u64);
                }
            }
            for range in &fixups.cleared {
                to.memory.zero(target + range.start, range.len());
            }
            if done % PROGRESS_INTERVAL == 0 && progress(done, live.len() as u64).is_break() {
                return Err(scifs_client::Error::Interrupted.into());
            }
        }
        copy_table(from, to, Kind::Types, Some)?;
        copy_table(from, to, Kind::Descriptions, Some)?;
        copy_table(from, to, Kind::Names, |value| Some(moves.of(value & !TYPED)? | TYPED))?;
        // This table does not keep its objects alive.
        copy_table(from, to, Kind::Interned, |value| moves.of(value))
    }

    fn allocate_copies(&self, to: &Region, live: &[usize]) -> Result<Vec<usize>, Error> {
        let me = to.platform.thread()?;
        let mut allocators = Space::ALL.map(|space| Allocator::new(space, me));
        let mut copies = Vec::with_capacity(live.len());
        for address in live {
            let (of, length) = self.type_of(*address)?;
            let allocator = &mut allocators[to.space_of(&of.layout) as usize - 1];
            copies.push(allocator.allocate(to, HEADER_BYTES + of.layout.body_bytes(length), false)?);
        }
        for allocator in &mut allocators {
            allocator.release(to);
        }
        Ok(copies)
    }
}

/// The old addresses in ascending order, and the new ones.
struct Moves<'a> {
    old: &'a [usize],
    new: Vec<usize>,
}

impl Moves<'_> {
    fn of(&self, object: u64) -> Option<u64> {
        self.old.binary_search(&(object as usize)).ok().map(|index| self.new[index] as u64)
    }

    /// Translates an address within an object.
    fn inside(&self, from: &Region, address: usize) -> Result<usize, Error> {
        if let Some(index) = self.old.partition_point(|start| *start <= address).checked_sub(1)
            && let offset = address - self.old[index]
            && (offset == 0 || from.object_at(self.old[index]).is_some_and(|(_, bytes)| offset <= bytes))
        {
            return Ok(self.new[index] + offset);
        }
        Err(Error::Corrupt { what: "a pointer to an unreachable object", address })
    }
}

struct Entry {
    key: Vec<u8>,
    value: u64,
    payload: Vec<u8>,
}

fn entries(region: &Region, kind: Kind) -> Result<Vec<Entry>, Error> {
    let table = Table::lock(region, kind)?;
    let records = table.records()?.into_iter();
    Ok(records
        .map(|record| Entry { key: record.key(), value: record.value().get(), payload: record.payload() })
        .collect())
}

/// Copies the records for whose value `translate` returns a new one.
fn copy_table(
    from: &Region,
    to: &Region,
    kind: Kind,
    translate: impl Fn(u64) -> Option<u64>,
) -> Result<(), Error> {
    let table = Table::lock(to, kind)?;
    table.counter.set(Table::lock(from, kind)?.counter.get());
    for entry in entries(from, kind)? {
        if let Some(value) = translate(entry.value) {
            table.insert(&entry.key, value, &entry.payload)?;
        }
    }
    Ok(())
}

/// Frees the pages beyond the last chunk in use, which the node has allocated in anticipation of more writes.
fn trim_tails(region: &Region) -> Result<(), Errno> {
    for zone in region.zones().filter(|zone| zone.start < zone.top() && zone.top() < zone.end) {
        let offset = region.chunk(zone.top()).start() - region.memory.base();
        region.platform.punch_hole(offset, (zone.end - zone.top()) * region.chunk_bytes())?;
    }
    Ok(())
}

/// Copies the user's attributes, and those of SciFS that are settings.
fn copy_attributes(from: &OwnedFd, to: &OwnedFd) -> Result<(), Errno> {
    let mut list = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = rustix::fs::flistxattr(from, &mut list[..])?;
    let listed = list[..length].split(|byte| *byte == 0);
    let own = listed.filter(|name| !name.is_empty() && !name.starts_with(b"user.scifs."));
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    for name in [&b"user.scifs.consistency"[..], b"user.scifs.replicas"].into_iter().chain(own) {
        let length = rustix::fs::fgetxattr(from, name, &mut value[..])?;
        rustix::fs::fsetxattr(to, name, &value[..length], XattrFlags::empty())?;
    }
    Ok(())
}
