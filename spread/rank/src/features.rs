//! Compares the processors of two ranks.
//!
//! A program chooses its code by CPUID on one rank, and runs it on any. A missing feature does not always
//! fault: an older processor takes `lzcnt` for `bsr`, which has another result. Vendors also differ in
//! approximations such as `rcpps`. All ranks must therefore have the same vendor and instructions.

use std::arch::x86_64::{__cpuid_count, CpuidResult};
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use crate::cpu;

/// A register of a leaf of CPUID.
struct Word {
    leaf: [u32; 2],
    register: fn(CpuidResult) -> u32,
    /// The names of its bits, from the lowest. A dash stands for one that makes no difference to a program.
    names: &'static str,
}

const WORDS: [Word; 9] = [
    Word {
        leaf: [1, 0],
        register: |it| it.ecx,
        names: "sse3 pclmulqdq - - - - - - - ssse3 - - fma cx16 - - - - - sse4_1 sse4_2 - movbe popcnt - \
                aes - - avx f16c rdrand",
    },
    Word {
        leaf: [7, 0],
        register: |it| it.ebx,
        names: "- - - bmi1 - avx2 - - bmi2 - - rtm - - - - avx512f avx512dq rdseed adx - avx512ifma - \
                clflushopt clwb - avx512pf avx512er avx512cd sha_ni avx512bw avx512vl",
    },
    Word {
        leaf: [7, 0],
        register: |it| it.ecx,
        names: "- avx512vbmi - - ospke waitpkg avx512_vbmi2 - gfni vaes vpclmulqdq avx512_vnni \
                avx512_bitalg - avx512_vpopcntdq - - - - - - - rdpid - - - - movdiri movdir64b",
    },
    Word {
        leaf: [7, 0],
        register: |it| it.edx,
        names: "- - avx512_4vnniw avx512_4fmaps - - - - avx512_vp2intersect - - - - - serialize - tsxldtrk \
                - - - - - amx_bf16 avx512_fp16 amx_tile amx_int8",
    },
    Word {
        leaf: [7, 1],
        register: |it| it.eax,
        names: "sha512 sm3 sm4 rao_int avx_vnni avx512_bf16 - cmpccxadd - - - - - - - - - - - - - amx_fp16 \
                - avx_ifma - - - - - - - movrs",
    },
    Word {
        leaf: [7, 1],
        register: |it| it.edx,
        names: "- - - - avx_vnni_int8 avx_ne_convert - - amx_complex - avx_vnni_int16 - - - - - - - - \
                avx10 - apx",
    },
    Word { leaf: [0xd, 1], register: |it| it.eax, names: "xsaveopt xsavec xgetbv1" },
    Word {
        leaf: [0x8000_0001, 0],
        register: |it| it.ecx,
        names: "lahf_lm - - - - lzcnt sse4a misalignsse prefetchw - - xop - - - - fma4 - - - - tbm - - - - \
                - - - mwaitx",
    },
    Word {
        leaf: [0x8000_0001, 0],
        register: |it| it.edx,
        names: "- - - - - - - - - - - - - - - - - - - - - - - - - - - rdtscp",
    },
];

fn cpuid([leaf, subleaf]: [u32; 2]) -> CpuidResult {
    let is_known = leaf <= __cpuid_count(leaf & 0x8000_0000, 0).eax;
    if is_known { __cpuid_count(leaf, subleaf) } else { CpuidResult { eax: 0, ebx: 0, ecx: 0, edx: 0 } }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Processor {
    vendor: String,
    features: Vec<String>,
    /// The kinds of registers and their total size, which determine the format of a thread's state.
    registers: [u32; 2],
}

impl Processor {
    /// A virtual machine traps CPUID, so the result is kept.
    pub(crate) fn of_this_rank() -> &'static Self {
        static OWN: OnceLock<Processor> = OnceLock::new();
        OWN.get_or_init(Self::examine)
    }

    fn examine() -> Self {
        let mut features = Vec::new();
        for word in WORDS {
            let bits = (word.register)(cpuid(word.leaf));
            let names = word.names.split_whitespace().enumerate();
            features.extend(
                names.filter(|(bit, name)| bits >> bit & 1 == 1 && *name != "-").map(|it| it.1.into()),
            );
        }
        let CpuidResult { ebx, ecx, edx, .. } = cpuid([0, 0]);
        let vendor = String::from_utf8_lossy([ebx, edx, ecx].map(u32::to_le_bytes).as_flattened()).into();
        Self { vendor, features, registers: [cpu::enabled_registers(), cpuid([0xd, 0]).ebx] }
    }

    /// Says how this processor differs from another, if a program could tell.
    pub(crate) fn difference_from(&self, other: &Self) -> Option<String> {
        let only_in = |first: &Self, second: &Self| {
            let names = first.features.iter().filter(|name| !second.features.contains(name));
            Some(names.map(String::as_str).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
        };
        if self.vendor != other.vendor {
            Some(format!("is from {} instead of {}", self.vendor, other.vendor))
        } else if let Some(names) = only_in(other, self) {
            Some(format!("lacks {names}"))
        } else if let Some(names) = only_in(self, other) {
            Some(format!("also has {names}"))
        } else {
            (self.registers != other.registers).then(|| "has other vector registers".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_agree_with_those_that_the_standard_library_detects() {
        let features = Processor::examine().features;
        macro_rules! check {
            ($($ours:literal = $theirs:tt),*) => {$(
                assert_eq!(features.contains(&$ours.into()), is_x86_feature_detected!($theirs), $ours);
            )*};
        }
        check!("lzcnt" = "lzcnt", "bmi2" = "bmi2", "rdrand" = "rdrand", "f16c" = "f16c", "sha_ni" = "sha");
        check!("avx512vl" = "avx512vl", "avx512_vpopcntdq" = "avx512vpopcntdq", "tbm" = "tbm", "adx" = "adx");
        check!("avx512_fp16" = "avx512fp16", "avx_vnni" = "avxvnni", "sse4a" = "sse4a", "xsavec" = "xsavec");
        assert!(WORDS.iter().all(|word| word.names.split_whitespace().count() <= 32));
    }

    #[test]
    fn any_other_instruction_or_vendor_is_a_difference() {
        let own = Processor::examine();
        assert_eq!(own.difference_from(&own), None);
        let mut older = own.clone();
        older.features.retain(|name| name != "popcnt");
        assert_eq!(older.difference_from(&own).unwrap(), "lacks popcnt");
        assert_eq!(own.difference_from(&older).unwrap(), "also has popcnt");
        let foreign = Processor { vendor: "Other".into(), ..own.clone() };
        assert!(foreign.difference_from(&own).unwrap().starts_with("is from Other"));
    }
}
