//! Access to mapped bytes. Other processes can modify them at any time, so all access is atomic and no
//! `&[u8]` is ever created.

#![allow(unsafe_code)]

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::error::Error;
use crate::primitives::Object;
use crate::registry::Mapping;

fn checked(mapping: &Mapping, offset: usize, length: usize) -> Result<usize, Error> {
    let address = mapping.address.wrapping_add(offset);
    match offset.checked_add(length) {
        Some(end) if end <= mapping.length => Ok(address),
        _ => Err(Error::NotMapped { address }),
    }
}

/// Borrows the atomic or synchronization object at `offset`.
pub(crate) fn object<T: Object>(mapping: &Mapping, offset: usize) -> Result<&T, Error> {
    let address = checked(mapping, offset, size_of::<T>())?;
    if !address.is_multiple_of(align_of::<T>()) {
        return Err(Error::Word);
    }
    // SAFETY: the address is in bounds, aligned and readable, and safe code only accesses it atomically. A
    // store to a read-only mapping raises SIGSEGV.
    Ok(unsafe { &*(address as *const T) })
}

/// Copies bytes out of the mapping. Aligned 8-byte words are never torn.
pub(crate) fn read(mapping: &Mapping, offset: usize, bytes: &mut [u8]) -> Result<(), Error> {
    checked(mapping, offset, bytes.len())?;
    let mut at = offset;
    let mut rest = bytes;
    while !rest.is_empty() {
        let step = step(mapping, at, rest.len());
        let (chunk, after) = rest.split_at_mut(step);
        match step {
            8 => chunk
                .copy_from_slice(&object::<AtomicU64>(mapping, at)?.load(Ordering::Relaxed).to_ne_bytes()),
            _ => chunk.copy_from_slice(&[object::<AtomicU8>(mapping, at)?.load(Ordering::Relaxed)]),
        }
        (at, rest) = (at + step, after);
    }
    Ok(())
}

pub(crate) fn write(mapping: &Mapping, offset: usize, bytes: &[u8]) -> Result<(), Error> {
    if !mapping.writable() {
        return Err(Error::Protection);
    }
    checked(mapping, offset, bytes.len())?;
    let mut at = offset;
    let mut rest = bytes;
    while let Some(first) = rest.first() {
        let step = step(mapping, at, rest.len());
        match rest.first_chunk::<8>() {
            Some(chunk) if step == 8 => {
                object::<AtomicU64>(mapping, at)?.store(u64::from_ne_bytes(*chunk), Ordering::Relaxed)
            }
            _ => object::<AtomicU8>(mapping, at)?.store(*first, Ordering::Relaxed),
        }
        rest = rest.get(step..).unwrap_or_default();
        at += step;
    }
    Ok(())
}

fn step(mapping: &Mapping, at: usize, left: usize) -> usize {
    if left >= 8 && (mapping.address + at).is_multiple_of(8) { 8 } else { 1 }
}
