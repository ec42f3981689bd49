//! Access to mapped bytes. Other processes can modify them at any time, so all access is atomic and no
//! `&[u8]` is ever created.

#![allow(unsafe_code)]

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::error::Error;
use crate::mapping::open::Mapping;
use crate::primitives::Object;

fn checked(mapping: &Mapping, offset: usize, length: usize) -> Result<usize, Error> {
    let address = mapping.address().wrapping_add(offset);
    match offset.checked_add(length) {
        Some(end) if end <= mapping.length() => Ok(address),
        _ => Err(Error::NotMapped { address }),
    }
}

/// Borrows the atomic or synchronization object at `offset`.
pub(super) fn object<T: Object>(mapping: &Mapping, offset: usize) -> Result<&T, Error> {
    let address = checked(mapping, offset, size_of::<T>())?;
    if !address.is_multiple_of(align_of::<T>()) {
        return Err(Error::Word);
    }
    // SAFETY: the address is in bounds, aligned and readable, and safe code only accesses it atomically. A
    // store to a read-only mapping raises SIGSEGV.
    Ok(unsafe { &*(address as *const T) })
}

/// Copies bytes out of the mapping. Aligned 8-byte words are never torn.
pub(super) fn read(mapping: &Mapping, offset: usize, bytes: &mut [u8]) -> Result<(), Error> {
    let start = checked(mapping, offset, bytes.len())?;
    let mut done = 0;
    while done < bytes.len() {
        if (start + done).is_multiple_of(8)
            && let Some(word) = bytes[done..].first_chunk_mut::<8>()
        {
            *word = object::<AtomicU64>(mapping, offset + done)?.load(Ordering::Relaxed).to_ne_bytes();
            done += 8;
        } else {
            bytes[done] = object::<AtomicU8>(mapping, offset + done)?.load(Ordering::Relaxed);
            done += 1;
        }
    }
    Ok(())
}

/// Copies bytes into the mapping. Aligned 8-byte words are never torn.
pub(super) fn write(mapping: &Mapping, offset: usize, bytes: &[u8]) -> Result<(), Error> {
    if !mapping.is_writable() {
        return Err(Error::Protection);
    }
    let start = checked(mapping, offset, bytes.len())?;
    let mut done = 0;
    while done < bytes.len() {
        if (start + done).is_multiple_of(8)
            && let Some(word) = bytes[done..].first_chunk::<8>()
        {
            object::<AtomicU64>(mapping, offset + done)?.store(u64::from_ne_bytes(*word), Ordering::Relaxed);
            done += 8;
        } else {
            object::<AtomicU8>(mapping, offset + done)?.store(bytes[done], Ordering::Relaxed);
            done += 1;
        }
    }
    Ok(())
}
