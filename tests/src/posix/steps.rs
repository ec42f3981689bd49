//! Generates random file operations. Every step is valid in every state, so any subsequence can be run.

use crate::model::random::Random;

pub const PAGE: u64 = 4096;
/// Choices for the maximum file size. The largest leaves room for holes that span whole extents.
const SIZES_MAX: [u64; 3] = [16 * PAGE, 75 * PAGE, 1600 * PAGE];
const LENGTH_MAX: u64 = 16 * PAGE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// pread; `Write` is pwrite.
    Read,
    Write,
    /// Loads through the mapping, clipped at EOF; `MapWrite` stores likewise.
    MapRead,
    MapWrite,
    /// write with O_APPEND
    Append,
    /// ftruncate to `at`
    Resize,
    /// open with O_TRUNC
    OpenTruncate,
    Punch,
    Allocate,
    AllocateKeepingSize,
    Fsync,
    Msync,
    /// Closes the writable descriptors and mapping. The next write on this node reopens them.
    CloseWriter,
    /// Reopens the writable descriptor; `ReopenDirect` adds O_DIRECT.
    Reopen,
    ReopenDirect,
    SeekData,
    SeekHole,
}

impl Op {
    /// Relative frequency of each operation.
    const WEIGHTS: [(Op, u64); 17] = [
        (Op::Read, 150),
        (Op::Write, 170),
        (Op::MapRead, 150),
        (Op::MapWrite, 170),
        (Op::Append, 60),
        (Op::Resize, 70),
        (Op::OpenTruncate, 10),
        (Op::Punch, 60),
        (Op::Allocate, 25),
        (Op::AllocateKeepingSize, 15),
        (Op::Fsync, 20),
        (Op::Msync, 20),
        (Op::CloseWriter, 60),
        (Op::Reopen, 20),
        (Op::ReopenDirect, 10),
        (Op::SeekData, 25),
        (Op::SeekHole, 25),
    ];

    /// Returns the operations that a sequence may have.
    pub fn all(maps: bool) -> Vec<Self> {
        Self::WEIGHTS.into_iter().map(|(op, _)| op).filter(|op| maps || !op.maps()).collect()
    }

    fn maps(self) -> bool {
        matches!(self, Op::MapRead | Op::MapWrite | Op::Msync)
    }

    fn any(random: &mut Random) -> Self {
        let mut left = random.between(0, Self::WEIGHTS.iter().map(|(_, weight)| weight).sum());
        for (op, weight) in Self::WEIGHTS {
            match left.checked_sub(weight) {
                None => return op,
                Some(less) => left = less,
            }
        }
        Op::Read
    }
}

/// An operation on `node`, whose effect is then verified from the `witness` node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Position in the original sequence. Determines the data written.
    pub index: usize,
    pub node: usize,
    pub op: Op,
    pub at: u64,
    pub bytes: u64,
    pub witness: usize,
    pub witness_maps: bool,
}

impl Step {
    /// Returns the byte that this step writes at `position`. It is never zero, to tell data from holes.
    pub fn byte(&self, position: u64) -> u8 {
        (1 + (self.index as u64 * 41 + position * 7 + position / PAGE) % 255) as u8
    }

    pub fn end(&self) -> u64 {
        self.at + self.bytes
    }
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Step { index, node, op, at, bytes, witness, witness_maps } = self;
        let by = if *witness_maps { "mapping" } else { "read" };
        write!(
            f,
            "{index}: node {node} {op:?} at {at:#x} bytes {bytes:#x}, checked on node {witness} by {by}"
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Steps {
    pub size_max: u64,
    pub steps: Vec<Step>,
}

impl Steps {
    /// Generates a sequence deterministically from the arguments.
    pub fn new(seed: u64, count: usize, nodes: usize, maps: bool) -> Self {
        let mut random = Random::new(seed);
        let size_max = *random.pick(&SIZES_MAX);
        let mut steps = Vec::with_capacity(count);
        while steps.len() < count {
            let step = Self::step(&mut random, steps.len(), nodes, size_max);
            if maps || !step.op.maps() {
                steps.push(Step { witness_maps: maps && step.witness_maps, ..step });
            }
        }
        Self { size_max, steps }
    }

    fn step(random: &mut Random, index: usize, nodes: usize, size_max: u64) -> Step {
        let op = Op::any(random);
        let at = Self::position(random, size_max);
        // Punch and Allocate may span the whole file. Other ranges are moderate and often tiny.
        let length_max = match random.between(0, 4) {
            0 => 16,
            1 if matches!(op, Op::Punch | Op::Allocate) => size_max,
            _ => LENGTH_MAX,
        };
        let end = Self::position(random, size_max).clamp(at + 1, at + length_max).min(size_max);
        let mut node = || random.between(0, nodes as u64) as usize;
        let (node, witness) = (node(), node());
        Step { index, node, op, at, bytes: end - at, witness, witness_maps: random.percent(50) }
    }

    /// Picks an offset below `size_max`, biased towards page boundaries.
    fn position(random: &mut Random, size_max: u64) -> u64 {
        let anywhere = random.between(0, size_max);
        let boundary = anywhere / PAGE * PAGE;
        let position = match random.between(0, 4) {
            0 => boundary,
            1 => (boundary + random.between(0, 5)).saturating_sub(2),
            _ => anywhere,
        };
        position.min(size_max - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_stays_inside_the_largest_file() {
        for seed in 0..50 {
            let steps = Steps::new(seed, 500, 3, seed % 2 == 0);
            assert_eq!(steps, Steps::new(seed, 500, 3, seed % 2 == 0));
            for step in steps.steps {
                assert!(step.bytes > 0 && step.end() <= steps.size_max, "{step}");
                assert!(step.node < 3 && step.witness < 3 && (seed % 2 == 0 || !step.op.maps()), "{step}");
            }
        }
    }
}
