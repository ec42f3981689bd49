//! The bits of CPUID that say which instructions a processor has.

use serde::{Deserialize, Serialize};

use crate::Answer;
use crate::layout::{AMX, APX, AVX, AVX512, MPX, PKRU};

const EAX: usize = 0;
const EBX: usize = 1;
const ECX: usize = 2;
const EDX: usize = 3;

/// A register of a leaf of CPUID.
struct Word {
    leaf: u32,
    /// This is `None` if the leaf ignores ECX, which callers then leave undefined.
    subleaf: Option<u32>,
    register: usize,
    /// The names of its bits, from the lowest. A dash stands for one that makes no difference to a program.
    names: &'static str,
}

const WORDS: [Word; 9] = [
    Word {
        leaf: 1,
        subleaf: None,
        register: ECX,
        names: "sse3 pclmulqdq - - - - - - - ssse3 - - fma cx16 - - - - - sse4_1 sse4_2 - movbe popcnt - \
                aes xsave - avx f16c rdrand",
    },
    Word {
        leaf: 7,
        subleaf: Some(0),
        register: EBX,
        names: "fsgsbase - - bmi1 - avx2 - - bmi2 - - rtm - - mpx - avx512f avx512dq rdseed adx - \
                avx512ifma - clflushopt clwb - avx512pf avx512er avx512cd sha_ni avx512bw avx512vl",
    },
    Word {
        leaf: 7,
        subleaf: Some(0),
        register: ECX,
        names: "- avx512vbmi - - ospke waitpkg avx512_vbmi2 - gfni vaes vpclmulqdq avx512_vnni \
                avx512_bitalg - avx512_vpopcntdq - - - - - - - rdpid - - - - movdiri movdir64b",
    },
    Word {
        leaf: 7,
        subleaf: Some(0),
        register: EDX,
        names: "- - avx512_4vnniw avx512_4fmaps - - - - avx512_vp2intersect - - - - - serialize - tsxldtrk \
                - - - - - amx_bf16 avx512_fp16 amx_tile amx_int8",
    },
    Word {
        leaf: 7,
        subleaf: Some(1),
        register: EAX,
        names: "sha512 sm3 sm4 rao_int avx_vnni avx512_bf16 - cmpccxadd - - - - - - - - - - - - - amx_fp16 \
                - avx_ifma - - - - - - - movrs",
    },
    Word {
        leaf: 7,
        subleaf: Some(1),
        register: EDX,
        names: "- - - - avx_vnni_int8 avx_ne_convert - - amx_complex - avx_vnni_int16 - - - - - - - - \
                avx10 - apx",
    },
    Word { leaf: 0xd, subleaf: Some(1), register: EAX, names: "xsaveopt xsavec xgetbv1 xsaves" },
    Word {
        leaf: 0x8000_0001,
        subleaf: None,
        register: ECX,
        names: "lahf_lm - - - - lzcnt sse4a misalignsse prefetchw - - xop - - - - fma4 - - - - tbm - - - - \
                - - - mwaitx",
    },
    Word {
        leaf: 0x8000_0001,
        subleaf: None,
        register: EDX,
        names: "- - - - - - - - - - - - - - - - - - - - - - - - - - - rdtscp",
    },
];

impl Word {
    fn named_bits(&self) -> impl Iterator<Item = (u32, &'static str)> {
        let bits = self.names.split_whitespace().enumerate().map(|(index, name)| (1 << index, name));
        bits.filter(|(_, name)| *name != "-")
    }
}

/// The starts of the names of features, and the components of the state that hold their registers.
const REGISTERS: [(&str, u64); 7] = [
    ("avx", AVX),
    ("avx512", AVX512),
    ("avx10", AVX512),
    ("mpx", MPX),
    ("ospke", PKRU),
    ("amx", AMX),
    ("apx", APX),
];

/// The value of each of the [`WORDS`]. It includes the bits without a name, so an intersection also covers
/// features that are newer than this table.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Features([u32; WORDS.len()]);

impl Features {
    pub(crate) fn describe(cpuid: impl Fn(u32, u32) -> Answer) -> Self {
        Self(WORDS.map(|word| cpuid(word.leaf, word.subleaf.unwrap_or(0))[word.register]))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        WORDS.iter().zip(self.0).flat_map(|(word, value)| {
            word.named_bits().filter(move |(bit, _)| value & bit != 0).map(|(_, name)| name)
        })
    }

    /// Lists those of some features that are missing, if any are.
    pub(crate) fn lacking(&self, wanted: &str) -> Option<String> {
        let missing: Vec<_> = wanted.split(' ').filter(|name| self.names().all(|own| own != *name)).collect();
        (!missing.is_empty()).then(|| missing.join(", "))
    }

    pub(crate) fn remove(&mut self, is_removed: impl Fn(&str) -> bool) {
        for (word, value) in WORDS.iter().zip(&mut self.0) {
            for (bit, _) in word.named_bits().filter(|(_, name)| is_removed(name)) {
                *value &= !bit;
            }
        }
    }

    /// Removes the features that need other components of the state than these.
    pub(crate) fn remove_those_without_registers(&mut self, components: u64) {
        for (prefix, _) in REGISTERS.into_iter().filter(|(_, needed)| needed & !components != 0) {
            self.remove(|name| name.starts_with(prefix));
        }
    }

    pub(crate) fn intersect(&mut self, other: &Self) {
        for (own, other) in self.0.iter_mut().zip(other.0) {
            *own &= other;
        }
    }

    /// Removes all other features from an answer to CPUID.
    pub(crate) fn restrict(&self, leaf: u32, subleaf: u32, mut answer: Answer) -> Answer {
        for (word, value) in WORDS.iter().zip(self.0) {
            if word.leaf == leaf && word.subleaf.is_none_or(|own| own == subleaf) {
                answer[word.register] &= value;
            }
        }
        answer
    }
}
