//! Recognizes faults that go through memory in order, upwards or downwards, and says what to fetch ahead of
//! them.

const STREAMS_MAX: usize = 64;
/// A stream may skip one block, which may have stayed in memory.
const STEP_MAX: isize = 2;
/// Fewer faults in order happen by chance.
const ESTABLISHED_WINDOW: isize = 3;

/// Positions are numbers of blocks.
#[derive(Clone, Copy, Debug, Default)]
struct Stream {
    last: isize,
    /// This is zero until the second fault.
    direction: isize,
    /// How far it fetches ahead, and the last block that it has asked for.
    window: isize,
    frontier: isize,
    used_at: u64,
}

#[derive(Debug, Default)]
pub(super) struct Streams {
    streams: Vec<Stream>,
    faults: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Forecast {
    /// The fault belongs to a stream that has lasted for a while.
    pub(super) is_established: bool,
    pub(super) blocks: Vec<usize>,
}

impl Streams {
    /// Takes the block of a fault. The forecast reaches at most `window_max` blocks beyond it.
    pub(super) fn observe(&mut self, block: usize, window_max: usize) -> Forecast {
        let block = block.cast_signed();
        self.faults += 1;
        let Some(stream) = self.streams.iter_mut().find(|stream| stream.continues_at(block)) else {
            self.begin(block);
            return Forecast::default();
        };
        stream.used_at = self.faults;
        stream.advance(block, window_max.cast_signed())
    }

    fn begin(&mut self, block: isize) {
        let stream = Stream { last: block, frontier: block, used_at: self.faults, ..Stream::default() };
        if self.streams.len() < STREAMS_MAX {
            self.streams.push(stream);
        } else {
            *self.streams.iter_mut().min_by_key(|stream| stream.used_at).expect("there are streams") = stream;
        }
    }
}

impl Stream {
    fn continues_at(&self, block: isize) -> bool {
        let step = block - self.last;
        if self.direction == 0 { step.abs() == 1 } else { (1..=STEP_MAX).contains(&(step * self.direction)) }
    }

    fn advance(&mut self, block: isize, window_max: isize) -> Forecast {
        self.direction = (block - self.last).signum();
        self.last = block;
        self.window = window_max.min(self.window + 1);
        let lead = ((self.frontier - block) * self.direction).max(0);
        let mut forecast = Forecast { is_established: self.window >= ESTABLISHED_WINDOW, blocks: Vec::new() };
        // Several requests at once take fewer system calls.
        if lead <= self.window * 3 / 4 {
            for distance in lead + 1..=self.window {
                self.frontier = block + distance * self.direction;
                forecast.blocks.extend(usize::try_from(self.frontier));
            }
        }
        forecast
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the number of faults that no forecast has named, and the number of blocks named.
    fn follow(faults: impl Iterator<Item = usize>) -> (usize, usize) {
        let mut streams = Streams::default();
        let mut named = BTreeSet::new();
        let mut misses = 0;
        for block in faults {
            misses += usize::from(!named.contains(&block));
            for ahead in streams.observe(block, 8).blocks {
                assert!(ahead.abs_diff(block) <= 8);
                named.insert(ahead);
            }
        }
        (misses, named.len())
    }

    #[test]
    fn interleaved_streams_in_both_directions_miss_only_their_first_two_blocks() {
        let (misses, _) = follow((0..500).flat_map(|step| [1000 + step, 9000 - step, 20_000 + step]));
        assert_eq!(misses, 6);
    }

    #[test]
    fn scattered_faults_fetch_nothing_ahead() {
        assert_eq!(follow((0..500).map(|step| step * 37 % 10_007)), (500, 0));
    }
}
