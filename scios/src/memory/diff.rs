//! Byte-exact differences between two states of a page.
//!
//! A diff is a bitmap of the 64-byte lines that changed, then a bitmap of the changed bytes for each of
//! them, and then the values of those bytes. Applying it stores only those bytes, so other threads may write
//! the rest.

use std::fmt;
use std::sync::Arc;

use super::region::RegionSlice;
use crate::limits::PAGE_BYTES;

pub const LINE_BYTES: usize = 64;
const BITMAP_BYTES: usize = size_of::<u64>();

/// The bytes of a page that one writer changed. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Diff(Arc<[u8]>);

type Bitmap = [u8; BITMAP_BYTES];

/// The position of a changed line, the bitmap of its changed bytes, and their values.
type Line<'a> = (usize, u64, &'a [u8]);

impl Diff {
    pub const BYTES_MAX: usize = BITMAP_BYTES + PAGE_BYTES / LINE_BYTES * (BITMAP_BYTES + LINE_BYTES);

    /// Returns the bytes in which `page` differs from `twin`, if any, and makes `twin` equal to `page`.
    pub fn take(twin: &mut [u8], page: &[u8]) -> Option<Self> {
        // SAFETY: the page is readable for its length.
        unsafe { Self::take_raw(twin, page.as_ptr(), page.len(), 1) }
    }

    /// Works like `take` on a frame. Other threads may store to it, since each byte is read once. The diff
    /// consists of whole aligned words of `unit` bytes, which is 1, 2, 4 or 8.
    pub fn take_from(twin: &mut [u8], frame: &RegionSlice, unit: u8) -> Option<Self> {
        // SAFETY: the slice keeps its bytes mapped.
        unsafe { Self::take_raw(twin, frame.base(), frame.bytes(), unit) }
    }

    /// # Safety
    /// `page` must be valid for reads of `bytes` bytes.
    unsafe fn take_raw(twin: &mut [u8], page: *const u8, bytes: usize, unit: u8) -> Option<Self> {
        let bytes = bytes.min(twin.len()).min(PAGE_BYTES);
        let twin = twin[..bytes].as_chunks_mut().0;
        #[cfg(target_arch = "x86_64")]
        if avx512::is_available() {
            // SAFETY: guaranteed by the caller, and the CPU has the instructions.
            return unsafe { avx512::take(twin, page, unit) };
        }
        #[cfg(target_arch = "x86_64")]
        if avx2::is_available() {
            // SAFETY: guaranteed by the caller, and the CPU has the instructions.
            return unsafe { avx2::take(twin, page, unit) };
        }
        // SAFETY: guaranteed by the caller.
        unsafe { portable::take(twin, page, unit) }
    }

    /// Stores the changed bytes in a page.
    pub fn apply(&self, page: &mut [u8]) {
        // SAFETY: the page is writable for its length.
        unsafe { self.apply_raw(page.as_mut_ptr(), page.len()) }
    }

    /// Stores the changed bytes in a frame, whose other bytes other threads may be writing.
    pub fn apply_to(&self, frame: &RegionSlice) {
        // SAFETY: the slice keeps its bytes mapped writable.
        unsafe { self.apply_raw(frame.base(), frame.bytes()) }
    }

    /// # Safety
    /// `page` must be valid for writes of `bytes` bytes.
    unsafe fn apply_raw(&self, page: *mut u8, bytes: usize) {
        let lines = self.lines().take_while(|(index, ..)| *index < bytes / LINE_BYTES);
        #[cfg(target_arch = "x86_64")]
        if avx512::is_available() {
            // SAFETY: the lines are within the page, and the CPU has the instructions.
            return unsafe { avx512::apply(lines, page) };
        }
        #[cfg(target_arch = "x86_64")]
        if avx2::is_available() {
            // SAFETY: the lines are within the page, and the CPU has the instructions.
            return unsafe { avx2::apply(lines, page) };
        }
        // SAFETY: the lines are within the page.
        unsafe { portable::apply(lines, page) }
    }

    /// Returns one bit for each byte of the page, which is set if the byte changed.
    pub fn masks(&self) -> [u64; PAGE_BYTES / LINE_BYTES] {
        let mut masks = [0; _];
        let (present, changed, _) = split(&self.0).unwrap_or_default();
        for (index, mask) in bits(present).zip(changed) {
            masks[index] = u64::from_le_bytes(*mask);
        }
        masks
    }

    /// Removes the bytes that `later` also changes.
    pub fn without(self, later: &Self) -> Self {
        let hidden = later.masks();
        if self.lines().all(|(index, mask, _)| mask & hidden[index] == 0) {
            return self;
        }
        let masks = self.lines().flat_map(|(index, mask, _)| (mask & !hidden[index]).to_le_bytes());
        let values = self.lines().flat_map(|(index, mask, values)| {
            bits(mask)
                .zip(values)
                .filter(move |(at, _)| hidden[index] >> at & 1 == 0)
                .map(|(_, value)| *value)
        });
        Self(self.0[..BITMAP_BYTES].iter().copied().chain(masks).chain(values).collect())
    }

    /// Returns a diff with the bytes of both, unless they have a byte in common.
    pub fn disjoint_union(&self, other: &Self) -> Option<Self> {
        let masks = self.masks();
        if other.lines().any(|(index, mask, _)| masks[index] & mask != 0) {
            return None;
        }
        // The page gets the changed bytes and the twin their complements. Both end up with zeros elsewhere.
        let mut page = [0; PAGE_BYTES];
        self.apply(&mut page);
        other.apply(&mut page);
        let mut twin = [0xff; PAGE_BYTES];
        self.apply(&mut twin);
        other.apply(&mut twin);
        for byte in &mut twin {
            *byte = !*byte;
        }
        Self::take(&mut twin, &page)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the diff with this encoding, if it is valid.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (_, masks, values) = split(bytes)?;
        let count: u32 = masks.iter().map(|mask| u64::from_le_bytes(*mask).count_ones()).sum();
        (count as usize == values.len()).then(|| Self(bytes.into()))
    }

    #[inline]
    fn lines(&self) -> impl Iterator<Item = Line<'_>> {
        let (present, masks, mut values) = split(&self.0).unwrap_or_default();
        bits(present).zip(masks).map_while(move |(index, mask)| {
            let mask = u64::from_le_bytes(*mask);
            Some((index, mask, values.split_off(..mask.count_ones() as usize)?))
        })
    }
}

/// Splits an encoded diff into the bitmap of lines, the bitmaps of bytes, and the values.
#[inline]
fn split(encoded: &[u8]) -> Option<(u64, &[Bitmap], &[u8])> {
    let (present, rest) = encoded.split_first_chunk()?;
    let present = u64::from_le_bytes(*present);
    let (masks, values) = rest.split_at_checked(present.count_ones() as usize * BITMAP_BYTES)?;
    Some((present, masks.as_chunks().0, values))
}

/// Iterates over the positions of the bits that are set.
#[inline]
fn bits(mut bitmap: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let at = (bitmap != 0).then(|| bitmap.trailing_zeros() as usize)?;
        bitmap &= bitmap - 1;
        Some(at)
    })
}

/// Builds a diff line by line. `refresh` updates a line of the twin and returns the bitmap of its changed
/// bytes. `pack` stores their values at the start of a buffer.
#[inline(always)]
fn encode(
    twin: &mut [[u8; LINE_BYTES]],
    unit: u8,
    mut refresh: impl FnMut(usize, &mut [u8; LINE_BYTES]) -> u64,
    pack: impl Fn(u64, &[u8; LINE_BYTES], &mut [u8; LINE_BYTES]),
) -> Option<Diff> {
    let mut masks = [0; PAGE_BYTES / LINE_BYTES];
    let mut present = 0_u64;
    for (index, (line, mask)) in twin.iter_mut().zip(&mut masks).enumerate() {
        *mask = refresh(index, line);
        present |= u64::from(*mask != 0) << index;
    }
    if present == 0 {
        return None;
    }
    // Each step copies a changed half of a word to the other half.
    for (half, low_halves) in
        [(1, 0x5555_5555_5555_5555_u64), (2, 0x3333_3333_3333_3333), (4, 0x0f0f_0f0f_0f0f_0f0f)]
    {
        if half < unit {
            for mask in masks.iter_mut() {
                *mask |= (*mask & low_halves) << half | (*mask >> half) & low_halves;
            }
        }
    }
    let mut encoded = [0; Diff::BYTES_MAX];
    let mut length = (1 + present.count_ones() as usize) * BITMAP_BYTES;
    encoded.as_chunks_mut().0[0] = present.to_le_bytes();
    for (position, index) in bits(present).enumerate() {
        encoded.as_chunks_mut().0[1 + position] = masks[index].to_le_bytes();
        pack(masks[index], &twin[index], encoded[length..].first_chunk_mut()?);
        length += masks[index].count_ones() as usize;
    }
    Some(Diff(encoded[..length].into()))
}

mod portable {
    use super::{Diff, LINE_BYTES, Line, bits, encode};

    /// # Safety
    /// `page` must be valid for reads of as many lines as `twin` has.
    pub(super) unsafe fn take(twin: &mut [[u8; LINE_BYTES]], page: *const u8, unit: u8) -> Option<Diff> {
        let refresh = |index: usize, old: &mut [u8; LINE_BYTES]| {
            // SAFETY: guaranteed by the caller. The load is volatile so that the compiler does not repeat it.
            let new = unsafe { page.add(index * LINE_BYTES).cast::<Unaligned<[u64; 8]>>().read_volatile() }.0;
            let old = old.as_chunks_mut().0;
            let changed: [u64; 8] =
                std::array::from_fn(|n| u64::from_le_bytes(old[n]) ^ u64::from_le(new[n]));
            if changed.iter().fold(0, |any, word| any | word) == 0 {
                return 0;
            }
            for (old, new) in old.iter_mut().zip(new) {
                *old = new.to_ne_bytes();
            }
            u64::from_le_bytes(changed.map(non_zero_bytes))
        };
        encode(twin, unit, refresh, |mask, line, values| {
            // Numeric programs mostly rewrite whole lines.
            if mask == u64::MAX {
                *values = *line;
                return;
            }
            for (at, value) in bits(mask).zip(values) {
                *value = line[at];
            }
        })
    }

    #[derive(Clone, Copy)]
    #[repr(C, packed)]
    struct Unaligned<T>(T);

    /// Returns one bit for each byte that is not zero.
    fn non_zero_bytes(word: u64) -> u8 {
        const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
        /// Moves the top bit of each byte into the top byte.
        const GATHER: u64 = 0x0002_0408_1020_4081;
        (((((word & LOW_BITS) + LOW_BITS) | word) & !LOW_BITS).wrapping_mul(GATHER) >> 56) as u8
    }

    /// # Safety
    /// `page` must be valid for writes to all the lines.
    pub(super) unsafe fn apply<'a>(lines: impl Iterator<Item = Line<'a>>, page: *mut u8) {
        for (index, mut mask, mut values) in lines {
            if mask == u64::MAX {
                for (position, word) in values.as_chunks().0.iter().enumerate() {
                    // SAFETY: guaranteed by the caller.
                    unsafe { store(page.add(index * LINE_BYTES + 8 * position), u64::from_ne_bytes(*word)) };
                }
                continue;
            }
            while mask != 0 {
                // A word that changed entirely takes one store, so that a racing load sees all or none of it.
                let at = mask.trailing_zeros();
                let bytes = 1 << (mask >> at).trailing_ones().ilog2().min(at.trailing_zeros()).min(3);
                let Some(value) = values.split_off(..bytes) else { return };
                // SAFETY: guaranteed by the caller.
                unsafe {
                    let to = page.add(index * LINE_BYTES + at as usize);
                    match *value {
                        [a] => store(to, a),
                        [a, b] => store(to, u16::from_ne_bytes([a, b])),
                        [a, b, c, d] => store(to, u32::from_ne_bytes([a, b, c, d])),
                        _ => store(to, value.first_chunk().map_or(0, |value| u64::from_ne_bytes(*value))),
                    }
                }
                mask &= !(((1 << bytes) - 1) << at);
            }
        }
    }

    /// Stores a value. The store is volatile so that the compiler neither widens nor splits it.
    ///
    /// # Safety
    /// `to` must be valid for writes of the value's size.
    pub(super) unsafe fn store<T>(to: *mut u8, value: T) {
        // SAFETY: guaranteed by the caller.
        unsafe { to.cast::<Unaligned<T>>().write_volatile(Unaligned(value)) }
    }
}

/// Compares 32 bytes at a time, and moves the changed values of each 8-byte word with one shuffle.
#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::{
        __m256i, _mm_cvtsi64_si128, _mm_cvtsi128_si64, _mm_shuffle_epi8, _mm256_cmpeq_epi8,
        _mm256_loadu_si256, _mm256_maskstore_epi32, _mm256_movemask_epi8, _mm256_set1_epi32,
        _mm256_setr_epi32, _mm256_setr_epi64x, _mm256_sllv_epi32, _mm256_storeu_si256,
    };

    use super::portable::store;
    use super::{Diff, LINE_BYTES, Line, bits, encode};

    const VECTOR_BYTES: usize = size_of::<__m256i>();
    const WORD_BYTES: usize = size_of::<u64>();

    /// The source of each byte of a shuffled word.
    type Shuffle = [u8; WORD_BYTES];

    /// The shuffles for each bitmap of a word's changed bytes.
    struct Shuffles {
        /// Moves the changed bytes to the start of the word.
        pack: [Shuffle; 256],
        /// Moves them back.
        unpack: [Shuffle; 256],
    }

    static SHUFFLES: Shuffles = {
        let mut shuffles = Shuffles { pack: [[0; _]; _], unpack: [[0; _]; _] };
        let mut mask = 0;
        while mask < 256 {
            let mut rest: usize = mask;
            let mut packed = 0;
            while rest != 0 {
                let at = rest.trailing_zeros() as usize;
                shuffles.pack[mask][packed] = at as u8;
                shuffles.unpack[mask][at] = packed as u8;
                packed += 1;
                rest &= rest - 1;
            }
            mask += 1;
        }
        shuffles
    };

    pub(super) fn is_available() -> bool {
        is_x86_feature_detected!("avx2")
            && is_x86_feature_detected!("bmi1")
            && is_x86_feature_detected!("popcnt")
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn shuffle(word: [u8; WORD_BYTES], sources: Shuffle) -> i64 {
        let vector = |bytes| _mm_cvtsi64_si128(i64::from_le_bytes(bytes));
        _mm_cvtsi128_si64(_mm_shuffle_epi8(vector(word), vector(sources)))
    }

    #[derive(Clone, Copy)]
    #[repr(C, packed)]
    struct Unaligned(__m256i);

    /// # Safety
    /// As for the portable version.
    #[target_feature(enable = "avx2,bmi1,popcnt")]
    pub(super) unsafe fn take(twin: &mut [[u8; LINE_BYTES]], page: *const u8, unit: u8) -> Option<Diff> {
        let refresh = |index: usize, old: &mut [u8; LINE_BYTES]| {
            let mut mask = 0;
            for at in [0, VECTOR_BYTES] {
                // SAFETY: guaranteed by the caller for the page, and `old` has the size of two vectors.
                unsafe {
                    let new = page.add(index * LINE_BYTES + at).cast::<Unaligned>().read_volatile().0;
                    let old = old.as_mut_ptr().add(at).cast();
                    let changed = !_mm256_movemask_epi8(_mm256_cmpeq_epi8(new, _mm256_loadu_si256(old)));
                    if changed != 0 {
                        _mm256_storeu_si256(old, new);
                    }
                    mask |= u64::from(changed.cast_unsigned()) << at;
                }
            }
            mask
        };
        encode(twin, unit, refresh, |mask, line, values| {
            if mask == u64::MAX {
                *values = *line;
                return;
            }
            let mut length = 0;
            for (word, mask) in line.as_chunks().0.iter().zip(mask.to_le_bytes()) {
                let packed = shuffle(*word, SHUFFLES.pack[usize::from(mask)]);
                values[length..length + WORD_BYTES].copy_from_slice(&packed.to_le_bytes());
                length += mask.count_ones() as usize;
            }
        })
    }

    /// # Safety
    /// As for the portable version.
    #[target_feature(enable = "avx2,bmi1,popcnt")]
    pub(super) unsafe fn apply<'a>(lines: impl Iterator<Item = Line<'a>>, page: *mut u8) {
        for (index, mask, values) in lines {
            // SAFETY: guaranteed by the caller. A line that changed entirely has the values of two vectors.
            unsafe {
                let line = page.add(index * LINE_BYTES);
                if mask == u64::MAX {
                    for at in [0, VECTOR_BYTES] {
                        store(line.add(at), _mm256_loadu_si256(values.as_ptr().add(at).cast()));
                    }
                } else if whole_pairs(mask) == 0 {
                    // Counters mostly change only in their lowest byte.
                    let mut rest = mask;
                    for value in values {
                        store(line.add(rest.trailing_zeros() as usize), *value);
                        rest &= rest.wrapping_sub(1);
                    }
                } else {
                    apply_words(mask, values, line);
                }
            }
        }
    }

    /// Returns the first bit of each aligned pair of bits that are both set.
    fn whole_pairs(mask: u64) -> u64 {
        mask & (mask >> 1) & 0x5555_5555_5555_5555
    }

    /// Stores the changed bytes of a line, with one store for each aligned word that changed entirely. AVX2
    /// can mask a store only in units of four bytes, so smaller units are stored one by one.
    ///
    /// # Safety
    /// `line` must be valid for writes to a whole line.
    #[inline]
    #[target_feature(enable = "avx2,bmi1,popcnt")]
    unsafe fn apply_words(mask: u64, values: &[u8], line: *mut u8) {
        let mut padded = [0; LINE_BYTES];
        padded[..values.len()].copy_from_slice(values);
        let mut words = [0; LINE_BYTES / WORD_BYTES];
        let mut used = 0;
        for (word, mask) in words.iter_mut().zip(mask.to_le_bytes()) {
            let mut packed = [0; WORD_BYTES];
            packed.copy_from_slice(&padded[used..used + WORD_BYTES]);
            *word = shuffle(packed, SHUFFLES.unpack[usize::from(mask)]);
            used += mask.count_ones() as usize;
        }

        let pairs = whole_pairs(mask);
        let quads = pairs & (pairs >> 2) & 0x1111_1111_1111_1111;
        // The store tests the top bit of each lane.
        let to_top_bit = _mm256_setr_epi32(31, 27, 23, 19, 15, 11, 7, 3);
        for (half, &[a, b, c, d]) in words.as_chunks().0.iter().enumerate() {
            let at = half * VECTOR_BYTES;
            let lanes = _mm256_sllv_epi32(_mm256_set1_epi32((quads >> at) as i32), to_top_bit);
            // SAFETY: guaranteed by the caller.
            unsafe { _mm256_maskstore_epi32(line.add(at).cast(), lanes, _mm256_setr_epi64x(a, b, c, d)) };
        }
        let value_at = |at: usize| words[at / WORD_BYTES] >> (at % WORD_BYTES * 8);
        for at in bits(pairs & !(quads * 0b1111)) {
            // SAFETY: guaranteed by the caller.
            unsafe { store(line.add(at), value_at(at) as u16) };
        }
        for at in bits(mask & !(pairs * 0b11)) {
            // SAFETY: guaranteed by the caller.
            unsafe { store(line.add(at), value_at(at) as u8) };
        }
    }
}

/// Handles a line with a few instructions, regardless of how many of its bytes changed.
#[cfg(target_arch = "x86_64")]
mod avx512 {
    use std::arch::x86_64::{
        __m512i, _mm512_cmpneq_epi8_mask, _mm512_loadu_epi8, _mm512_mask_storeu_epi8,
        _mm512_maskz_compress_epi8, _mm512_maskz_expandloadu_epi8, _mm512_storeu_epi8,
    };

    use super::{Diff, LINE_BYTES, Line, encode};

    pub(super) fn is_available() -> bool {
        is_x86_feature_detected!("avx512bw")
            && is_x86_feature_detected!("avx512vbmi2")
            && is_x86_feature_detected!("popcnt")
    }

    #[derive(Clone, Copy)]
    #[repr(C, packed)]
    struct Unaligned(__m512i);

    /// # Safety
    /// As for the portable version.
    #[target_feature(enable = "avx512bw,avx512vbmi2,popcnt")]
    pub(super) unsafe fn take(twin: &mut [[u8; LINE_BYTES]], page: *const u8, unit: u8) -> Option<Diff> {
        // SAFETY: guaranteed by the caller for the page, and `old` has the size of a vector.
        let refresh = |index: usize, old: &mut [u8; LINE_BYTES]| unsafe {
            let new = page.add(index * LINE_BYTES).cast::<Unaligned>().read_volatile().0;
            let mask = _mm512_cmpneq_epi8_mask(new, _mm512_loadu_epi8(old.as_ptr().cast()));
            if mask != 0 {
                _mm512_storeu_epi8(old.as_mut_ptr().cast(), new);
            }
            mask
        };
        // SAFETY: both arrays have the size of a vector.
        let pack = |mask, line: &[u8; LINE_BYTES], values: &mut [u8; LINE_BYTES]| unsafe {
            let packed = _mm512_maskz_compress_epi8(mask, _mm512_loadu_epi8(line.as_ptr().cast()));
            _mm512_storeu_epi8(values.as_mut_ptr().cast(), packed);
        };
        encode(twin, unit, refresh, pack)
    }

    /// # Safety
    /// As for the portable version.
    #[target_feature(enable = "avx512bw,avx512vbmi2,popcnt")]
    pub(super) unsafe fn apply<'a>(lines: impl Iterator<Item = Line<'a>>, page: *mut u8) {
        for (index, mask, values) in lines {
            // SAFETY: guaranteed by the caller for the page. The load reads one value for each bit of the
            // mask.
            unsafe {
                let line = _mm512_maskz_expandloadu_epi8(mask, values.as_ptr().cast());
                _mm512_mask_storeu_epi8(page.add(index * LINE_BYTES).cast(), mask, line);
            }
        }
    }
}

impl fmt::Debug for Diff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Diff")?;
        self.lines().try_for_each(|(index, mask, values)| write!(f, " {index}:{mask:#x}={values:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_union_has_exactly_the_bytes_of_two_disjoint_diffs() {
        let storing = |stores: &[(usize, u8)]| {
            let mut page = [7; PAGE_BYTES];
            for &(at, value) in stores {
                page[at] = value;
            }
            Diff::take(&mut [7; PAGE_BYTES], &page).unwrap()
        };
        let first = storing(&[(0, 0), (4095, 1)]);
        assert_eq!(
            first.disjoint_union(&storing(&[(1, 0xff)])),
            Some(storing(&[(0, 0), (1, 0xff), (4095, 1)]))
        );
        assert_eq!(first.disjoint_union(&storing(&[(1, 2), (4095, 1)])), None);
    }

    #[test]
    fn a_diff_stores_exactly_the_bytes_that_changed_on_any_cpu() {
        for (pattern, period) in (1..=255_usize).zip([200, 1, 3000].into_iter().cycle()) {
            let is_changed = |at: usize| pattern >> (at % 8) & 1 == 1 && at % period < 100;
            let page: [u8; PAGE_BYTES] =
                std::array::from_fn(|at| 7 ^ u8::from(is_changed(at)) << (at / 8 % 8));
            let mut twins = [[7; PAGE_BYTES]; 2];
            let diff = Diff::take(&mut twins[0], &page).unwrap();
            // SAFETY: the page is as long as the twin.
            let portable = unsafe { portable::take(twins[1].as_chunks_mut().0, page.as_ptr(), 1) };
            assert_eq!(portable.as_ref(), Some(&diff));
            assert_eq!(twins, [page; 2]);
            assert_eq!(Diff::take(&mut twins[0], &page), None);

            let mut others = [[100; PAGE_BYTES]; 2];
            Diff::from_bytes(diff.as_bytes()).unwrap().apply(&mut others[0]);
            // SAFETY: the target is a whole page.
            unsafe { portable::apply(diff.lines(), others[1].as_mut_ptr()) };
            assert_eq!(others, [std::array::from_fn(|at| if is_changed(at) { page[at] } else { 100 }); 2]);
        }
    }

    #[cfg(target_arch = "x86_64")]
    #[test]
    fn avx2_agrees_with_the_portable_code() {
        assert!(avx2::is_available(), "this test needs a CPU with AVX2");
        let mut state = 1_u64;
        let mut random = || {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            state ^ (state >> 32)
        };
        for unit in [1, 2, 4, 8].repeat(50) {
            let old: [u8; PAGE_BYTES] = std::array::from_fn(|_| random() as u8);
            let mut page = old;
            for (index, line) in page.chunks_mut(LINE_BYTES).enumerate() {
                let sparse = random() & random() & random();
                let masks = [0, u64::MAX, random(), sparse, !sparse, random() & 0x9999_9999_9999_9999];
                for at in bits(masks[(index + usize::from(old[0])) % masks.len()]) {
                    line[at] ^= random() as u8 | 1;
                }
            }
            let mut twins = [old; 2];
            let mut targets = [old.map(|byte| !byte); 2];
            // SAFETY: all buffers are whole pages, and the CPU has the instructions.
            unsafe {
                let diff = portable::take(twins[0].as_chunks_mut().0, page.as_ptr(), unit).unwrap();
                assert_eq!(avx2::take(twins[1].as_chunks_mut().0, page.as_ptr(), unit).as_ref(), Some(&diff));
                portable::apply(diff.lines(), targets[0].as_mut_ptr());
                avx2::apply(diff.lines(), targets[1].as_mut_ptr());
            }
            assert_eq!(twins, [page; 2]);
            assert_eq!(targets[0], targets[1]);
        }
    }

    #[test]
    fn a_unit_widens_changes_to_aligned_words() {
        let frame = crate::memory::Region::new("test", PAGE_BYTES as u64).unwrap().whole();
        frame.write_at(64 + 5, &[1]).unwrap();
        frame.write_at(64 + 58, &[1]).unwrap();
        let masks =
            [1, 2, 4, 8].map(|unit| Diff::take_from(&mut [0; PAGE_BYTES], &frame, unit).unwrap().masks()[1]);
        assert_eq!(masks, [0x04 << 56 | 0x20, 0x0c << 56 | 0x30, 0x0f << 56 | 0xf0, 0xff << 56 | 0xff]);
    }

    #[test]
    fn the_largest_diff_fits_and_other_lengths_are_rejected() {
        let diff = Diff::take(&mut [0; PAGE_BYTES], &[1; PAGE_BYTES]).unwrap();
        let bytes = [diff.as_bytes(), &[0]].concat();
        let valid: Vec<_> =
            (0..=bytes.len()).filter(|end| Diff::from_bytes(&bytes[..*end]).is_some()).collect();
        assert_eq!(valid, [Diff::BYTES_MAX]);
    }

    #[test]
    fn a_later_diff_hides_the_bytes_that_it_changes() {
        let diff = |bytes: [u8; 4]| {
            let page: [u8; LINE_BYTES] = std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
            Diff::take(&mut [0; LINE_BYTES], &page).unwrap()
        };
        let mut page = [9; LINE_BYTES];
        diff([1, 2, 0, 3]).without(&diff([0, 4, 4, 0])).apply(&mut page);
        assert_eq!(page[..4], [1, 9, 9, 3]);
    }
}
