//! Size classes. A small object occupies a slot in a block that holds only objects of its class.

/// The unit of allocation and alignment. Bitmaps have one bit per granule.
pub(crate) const GRANULE_BYTES: usize = 16;
/// The memory that one word of a bitmap describes.
pub(crate) const STRIPE_BYTES: usize = 64 * GRANULE_BYTES;
pub(crate) const BLOCK_BYTES: usize = 16 << 10;
pub(crate) const BLOCK_STRIPES: usize = BLOCK_BYTES / STRIPE_BYTES;

/// From 1 KiB on, each is the largest size that fits its number of slots. From 4 KiB on, objects are
/// page-aligned.
pub(crate) const SIZES: [usize; CLASSES] = [
    16, 32, 48, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384, 448, 512, 640, 768, 896, 1024, 1168,
    1360, 1632, 1808, 2048, 2336, 2720, 3264, 4096, 8192,
];
pub(crate) const CLASSES: usize = 30;
const SMALL_BYTES_MAX: usize = SIZES[CLASSES - 1];

/// Maps a size in granules to its class.
static CLASS_OF: [u8; SMALL_BYTES_MAX / GRANULE_BYTES + 1] = {
    let mut table = [0; _];
    let mut granules = 0;
    let mut class = 0;
    while granules * GRANULE_BYTES <= SMALL_BYTES_MAX {
        class += (granules * GRANULE_BYTES > SIZES[class]) as usize;
        table[granules] = class as u8;
        granules += 1;
    }
    table
};

/// For each class, a bitmap of the granules at which slots start.
pub(crate) static SLOTS: [[u64; BLOCK_STRIPES]; CLASSES] = {
    let mut table = [[0; BLOCK_STRIPES]; CLASSES];
    let mut class = 0;
    while class < CLASSES {
        let mut offset = 0;
        while offset + SIZES[class] <= BLOCK_BYTES {
            table[class][offset / STRIPE_BYTES] |= 1 << (offset % STRIPE_BYTES / GRANULE_BYTES);
            offset += SIZES[class];
        }
        class += 1;
    }
    table
};

/// Returns the class of a small object, or `None` for a large one.
#[inline]
pub(crate) fn class_of(size: usize) -> Option<usize> {
    CLASS_OF.get(size.div_ceil(GRANULE_BYTES)).map(|class| usize::from(*class))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_size_gets_the_smallest_class_that_holds_it() {
        for size in 0..=SMALL_BYTES_MAX + 1 {
            assert_eq!(class_of(size), SIZES.iter().position(|class| *class >= size), "{size}");
        }
        for (size, slots) in SIZES.iter().zip(&SLOTS) {
            assert_eq!(
                slots.iter().map(|word| word.count_ones() as usize).sum::<usize>(),
                BLOCK_BYTES / size
            );
        }
    }
}
