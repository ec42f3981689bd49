//! Handles the calls that act on existing mappings. The kernel reports none of them to the file system, because
//! a fast-path mapping is one of a memfd.

use std::ops::Range;

use rustix::io::Errno;
use scifs_client::remote::{self, File};

use super::filter::Call;
use super::layout;
use super::mmap::{call_and_unmap, reserve_at, reserve_in, unmap_all};
use super::server::Server;
use super::target::Target;
use super::tracee::Tracee;

/// Returns the pages that the first two arguments name. The kernel is left to reject invalid ones.
fn pages(call: &Call) -> Result<Range<u64>, Errno> {
    layout::pages(call.arguments[0], call.arguments[1]).ok_or(Errno::INVAL)
}

/// Calls `action` for each file that is mapped in a range, with the credentials of the target.
fn for_each_file(
    server: &Server,
    target: &Target,
    pages: &Range<u64>,
    action: fn(File) -> Result<(), Errno>,
) -> Result<(), Errno> {
    let memfds = target.areas().ok().map(|areas| areas.memfds(pages));
    let run = || match memfds {
        Some(memfds) => server.files(&memfds).into_iter().try_for_each(action),
        // A process that is not dumpable hides its mappings, so take every file that is still mapped.
        None => server.all_files().into_iter().try_for_each(|file| match action(file) {
            Err(Errno::STALE) => Ok(()),
            result => result,
        }),
    };
    target.impersonate(&server.own, run).flatten().map_err(|_| Errno::IO)
}

fn release_if_lazy(file: File) -> Result<(), Errno> {
    if file.is_lazy() { remote::release(file) } else { Ok(()) }
}

/// Does what fsync(2) does for MS_SYNC, and else performs a release.
pub(super) fn msync(server: &Server, target: &Target, call: &mut Call) -> Result<(), Errno> {
    if !server.has_mapped() {
        return Ok(());
    }
    let is_sync = call.arguments[2] as i32 & libc::MS_SYNC != 0;
    let action = if is_sync { remote::sync } else { release_if_lazy };
    if let Err(errno) = for_each_file(server, target, &pages(call)?, action) {
        call.fail(errno)?;
    }
    Ok(())
}

fn concerns_fast_path(target: &Target, call: &Call) -> Result<bool, Errno> {
    let pages = pages(call)?;
    Ok(match target.areas() {
        Ok(areas) => !areas.memfds(&pages).is_empty(),
        // The process is not dumpable.
        Err(_) => !layout::shadows_of(&pages).is_empty(),
    })
}

/// Fails the call if it concerns the fast path.
pub(super) fn refuse(target: &Target, call: &mut Call, errno: Errno) -> Result<(), Errno> {
    if concerns_fast_path(target, call)? {
        call.fail(errno)?;
    }
    Ok(())
}

pub(super) fn madvise(target: &Target, call: &mut Call) -> Result<(), Errno> {
    match call.arguments[2] as i32 {
        // This would punch a hole in this node's memfd only.
        libc::MADV_REMOVE => refuse(target, call, Errno::OPNOTSUPP),
        // Revoking a part of a huge page would zero that part while a system call is still reading it.
        libc::MADV_COLLAPSE => refuse(target, call, Errno::INVAL),
        libc::MADV_HUGEPAGE if concerns_fast_path(target, call)? => call.skip(),
        _ => Ok(()),
    }
}

/// Like close(2), munmap takes effect even if its release fails.
pub(super) fn munmap(server: &Server, target: &Target, call: &mut Call) -> Result<(), Errno> {
    let pages = pages(call)?;
    let released = for_each_file(server, target, &pages, release_if_lazy);
    let shadows = target.areas()?.shadows(&pages);
    if !shadows.is_empty() {
        let mut tracee = Tracee::seize(target, call)?;
        let result = call_and_unmap(&mut tracee, &shadows);
        tracee.finish(released.and(result));
    }
    Ok(())
}

/// Keeps a mapping in its window, unless the program names another address, and takes its shadow along.
pub(super) fn mremap(target: &Target, call: &mut Call) -> Result<(), Errno> {
    let [old_address, old_length, new_length, flags, new_address, _] = call.arguments;
    let new_length = new_length.checked_next_multiple_of(layout::PAGE).ok_or(Errno::INVAL)?;
    let flags = flags as i32;
    let areas = target.areas()?;
    // An old length of zero duplicates the mapping.
    let is_duplicate = old_length == 0;
    let old = if is_duplicate { old_address..old_address } else { pages(call)? };
    let source = if is_duplicate { areas.around(old_address).ok_or(Errno::FAULT)? } else { old.clone() };
    if areas.memfds(&source).is_empty() || flags & libc::MREMAP_DONTUNMAP != 0 {
        return Ok(());
    }
    let mut tracee = Tracee::seize(target, call)?;
    let source = [source.start, source.end - source.start];

    // The kernel faults in the new pages of a locked mapping before it tells the daemon of them, for ever.
    let invalidate = [source[0], source[1], libc::MS_INVALIDATE as u64];
    let was_locked = new_length > old.end - old.start
        && tracee.call(libc::SYS_msync, &invalidate) == Err(Errno::BUSY)
        && tracee.call(libc::SYS_munlock, &source).is_ok();
    let result = if flags == libc::MREMAP_MAYMOVE {
        resize(&mut tracee, &old, new_length)
    } else {
        tracee.call_original()
    };
    // Like mremap, these calls ignore pages that cannot be faulted in.
    if was_locked && (is_duplicate || result.is_err()) {
        let _ = tracee.call(libc::SYS_mlock, &source);
    }
    if was_locked && let Ok(address) = result {
        let _ = tracee.call(libc::SYS_mlock, &[address, new_length]);
    }

    if let Ok(address) = result {
        if flags & libc::MREMAP_FIXED != 0 {
            unmap_all(&mut tracee, &areas.shadows(&(new_address..new_address + new_length)));
        }
        move_shadows(&mut tracee, &areas.shadows(&old), address, new_length);
    }
    tracee.finish(result);
    Ok(())
}

/// Resizes a mapping in place, or else moves it within its window.
fn resize(tracee: &mut Tracee<'_>, old: &Range<u64>, new_length: u64) -> Result<u64, Errno> {
    match tracee.call(libc::SYS_mremap, &[old.start, old.end - old.start, new_length, 0]) {
        Err(Errno::NOMEM) => {}
        result => return result,
    }
    let window = layout::window(layout::READ_ONLY.contains(&old.start));
    // The old address has the same remainder as the file offset.
    match reserve_in(tracee, window, new_length, old.start) {
        Ok(address) => move_to_reservation(tracee, old, address, new_length),
        Err(_) => tracee.call_original(),
    }
}

fn move_to_reservation(
    tracee: &mut Tracee<'_>,
    old: &Range<u64>,
    address: u64,
    length: u64,
) -> Result<u64, Errno> {
    let flags = (libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED) as u64;
    let moved = tracee.call(libc::SYS_mremap, &[old.start, old.end - old.start, length, flags, address]);
    moved.inspect_err(|_| tracee.unmap(address, length))
}

/// Makes the first of the old shadows that of the new range, if that is possible, and removes the others.
fn move_shadows(tracee: &mut Tracee<'_>, old: &[Range<u64>], address: u64, length: u64) {
    let Some((first, others)) = old.split_first() else { return };
    unmap_all(tracee, others);
    let Some(shadow) = layout::shadow_of(address) else { return unmap_all(tracee, &old[..1]) };
    if first.start == shadow {
        // If it cannot grow, the shadow still keeps the file open.
        let _ = tracee.call(libc::SYS_mremap, &[shadow, first.end - first.start, length, 0]);
        return;
    }
    let has_moved = reserve_at(tracee, shadow, length).is_ok()
        && move_to_reservation(tracee, first, shadow, length).is_ok();
    if !has_moved {
        unmap_all(tracee, &old[..1]);
    }
}
