//! Makes test data, and describes directory trees so that tests can compare them.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::SeekFrom;

pub const MIB: usize = 1 << 20;
const PAGE: usize = 4096;

/// Returns data in which every page is different.
pub fn pattern(seed: u32, bytes: usize) -> Vec<u8> {
    let page =
        |page: usize| [seed, page as u32, u32::MAX, 0].map(u32::to_le_bytes).concat().repeat(PAGE / 16);
    (0..bytes / PAGE).map(page).collect::<Vec<_>>().concat()
}

/// Describes each path of a tree. Reading the address of a file assigns one.
pub fn describe(root: &str) -> BTreeMap<PathBuf, String> {
    let mut tree = BTreeMap::new();
    let mut first_names = BTreeMap::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(name) = pending.pop() {
        let path = Path::new(root).join(&name);
        let it = path.symlink_metadata().unwrap();
        let numbers = [it.mode().into(), it.uid().into(), it.gid().into(), it.nlink(), it.size(), it.rdev()];
        let times = (it.accessed().unwrap(), it.modified().unwrap(), it.ctime(), it.ctime_nsec());
        let first_name = first_names.entry(it.ino()).or_insert(name.clone());
        let mut text =
            format!("{first_name:?} {numbers:?} {times:?} {:?} {:?}", path.read_link().ok(), xattrs(&path));
        if it.is_dir() {
            let mut entries: Vec<_> =
                path.read_dir().unwrap().map(|entry| name.join(entry.unwrap().file_name())).collect();
            entries.sort();
            pending.extend(entries);
        } else if it.is_file() {
            text += &contents(&File::open(&path).unwrap());
        }
        tree.insert(name, text);
    }
    tree
}

fn xattrs(path: &Path) -> BTreeMap<String, String> {
    let mut buffer = [0; 1024];
    let length = rustix::fs::llistxattr(path, &mut buffer).unwrap();
    let listed = String::from_utf8_lossy(&buffer[..length]).into_owned();
    let names = listed.split_terminator('\0').chain([
        "user.scifs.address",
        "user.scifs.consistency",
        "user.scifs.replicas",
    ]);
    let get = |name: &str| {
        let length = rustix::fs::lgetxattr(path, name, &mut buffer).ok()?;
        Some((name.into(), String::from_utf8_lossy(&buffer[..length]).into()))
    };
    names.filter_map(get).collect()
}

/// Hashes the pages that are not zeros. It skips holes, and would take hours if those of `sparse` were lost.
fn contents(file: &File) -> String {
    let mut hasher = DefaultHasher::new();
    let mut end = 0;
    let mut buffer = vec![0; MIB];
    while let Ok(start) = rustix::fs::seek(file, SeekFrom::Data(end)) {
        let length = file.read_at(&mut buffer, start).unwrap();
        let pages = (start..).step_by(PAGE).zip(buffer[..length].chunks(PAGE));
        for page in pages.filter(|(_, page)| *page != &[0; PAGE][..page.len()]) {
            page.hash(&mut hasher);
        }
        end = start + length as u64;
    }
    format!(" {:x}", hasher.finish())
}
