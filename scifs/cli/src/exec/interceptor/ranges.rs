//! Handles the calls that act on existing mappings. The kernel reports none of them to the file system, because
//! a fast-path mapping is one of a memfd.

use std::ops::Range;

use rustix::io::Errno;
use scifs_client::remote;

use super::filter::Call;
use super::layout;
use super::mmap::{call_and_unmap, reserve_at, reserve_in, unmap_all};
use super::server::Server;
use super::target::{Areas, Target};
use super::tracee::Tracee;

/// Returns the pages that the first two arguments name. The kernel is left to reject invalid ones.
fn pages(call: &Call) -> Result<Range<u64>, Errno> {
    layout::pages(call.arguments[0], call.arguments[1]).ok_or(Errno::INVAL)
}

/// Performs a release if the range has a lazy file.
fn release(server: &Server, areas: &Areas, pages: &Range<u64>) -> Result<(), Errno> {
    for file in server.files(&areas.memfds(pages)) {
        if file.is_lazy() {
            remote::release(file).map_err(|_| Errno::IO)?;
        }
    }
    Ok(())
}

/// Does what fsync(2) does for MS_SYNC, and else performs a release.
pub(super) fn msync(server: &Server, target: &Target, call: &mut Call) -> Result<(), Errno> {
    if !server.has_mapped() {
        return Ok(());
    }
    let pages = pages(call)?;
    let areas = target.areas()?;
    let sync = || {
        if call.arguments[2] as i32 & libc::MS_SYNC == 0 {
            return release(server, &areas, &pages);
        }
        server.files(&areas.memfds(&pages)).into_iter().try_for_each(remote::sync)
    };
    if target.impersonate(&server.own, sync).flatten().is_err() {
        call.fail(Errno::IO)?;
    }
    Ok(())
}

/// Fails the call if it concerns the fast path.
pub(super) fn refuse(target: &Target, call: &mut Call, errno: Errno) -> Result<(), Errno> {
    if !target.areas()?.memfds(&pages(call)?).is_empty() {
        call.fail(errno)?;
    }
    Ok(())
}

/// Like close(2), munmap takes effect even if its release fails.
pub(super) fn munmap(server: &Server, target: &Target, call: &mut Call) -> Result<(), Errno> {
    let pages = pages(call)?;
    let areas = target.areas()?;
    let released = target.impersonate(&server.own, || release(server, &areas, &pages)).flatten();
    let shadows = areas.shadows(&pages);
    if !shadows.is_empty() {
        let mut tracee = Tracee::seize(target, call)?;
        let result = call_and_unmap(&mut tracee, &shadows);
        tracee.finish(released.and(result));
    }
    Ok(())
}

/// Keeps a mapping in its window, unless the program names another address, and takes its shadow along.
pub(super) fn mremap(target: &Target, call: &mut Call) -> Result<(), Errno> {
    let old = pages(call)?;
    let [_, _, new_length, flags, new_address, _] = call.arguments;
    let new_length = new_length.checked_next_multiple_of(layout::PAGE).ok_or(Errno::INVAL)?;
    let flags = flags as i32;
    let areas = target.areas()?;
    if areas.memfds(&old).is_empty() || flags & libc::MREMAP_DONTUNMAP != 0 {
        return Ok(());
    }
    let mut tracee = Tracee::seize(target, call)?;
    let old_length = old.end - old.start;

    // The kernel faults in the new pages of a locked mapping before it tells the daemon of them, for ever.
    let invalidate = [old.start, old_length, libc::MS_INVALIDATE as u64];
    let was_locked = new_length > old_length
        && tracee.call(libc::SYS_msync, &invalidate) == Err(Errno::BUSY)
        && tracee.call(libc::SYS_munlock, &[old.start, old_length]).is_ok();
    let result = if flags == libc::MREMAP_MAYMOVE {
        resize(&mut tracee, &old, new_length)
    } else {
        tracee.call_original()
    };
    if was_locked {
        let locked = result.map_or([old.start, old_length], |address| [address, new_length]);
        // Like mremap, this ignores pages that cannot be faulted in.
        let _ = tracee.call(libc::SYS_mlock, &locked);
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
    let shadow = layout::shadow_of(address);
    if first.start == shadow {
        // If it cannot grow, the shadow still keeps the file open.
        let _ = tracee.call(libc::SYS_mremap, &[shadow, first.end - first.start, length, 0]);
        return;
    }
    let has_moved = layout::WINDOWS.contains(&address)
        && reserve_at(tracee, shadow, length).is_ok()
        && move_to_reservation(tracee, first, shadow, length).is_ok();
    if !has_moved {
        unmap_all(tracee, &old[..1]);
    }
}
