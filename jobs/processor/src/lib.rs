//! Decides which processors can run the threads of one program, and what they have in common.
//!
//! A program chooses its code by CPUID on one machine, and `scifs spread` runs that code on any. The program is
//! therefore shown a [`Common`] processor. See "Different processors" in `spread/DESIGN.md`.

mod features;
mod layout;
#[cfg(test)]
mod tests;

use std::arch::x86_64::{__cpuid_count, _xgetbv, CpuidResult};
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

use features::Features;
pub use layout::Layout;

/// The leaf of CPUID that describes the area in which XSAVE stores the registers.
const XSAVE_LEAF: u32 = 0xd;

/// Every processor that runs threads needs these, because the runtime uses them itself.
const RUNTIME_FEATURES: &str = "xsave fsgsbase";
/// The features of x86-64-v3. An older processor does not always fault on an instruction that it lacks: it takes
/// `lzcnt` for `bsr` and `tzcnt` for `bsf`, which have other results. Later additions either fault or are hints.
const BASELINE_FEATURES: &str =
    "sse3 ssse3 sse4_1 sse4_2 popcnt cx16 lahf_lm avx avx2 bmi1 bmi2 f16c fma lzcnt movbe";

/// Debug builds pretend to have another processor if this variable has words such as `no-avx2` and `vendor=NAME`.
const PRETENCE_VARIABLE: &str = "SCIFS_PRETENDED_PROCESSOR";

/// The registers EAX, EBX, ECX and EDX after CPUID.
pub type Answer = [u32; 4];

/// Executes CPUID.
pub fn cpuid(leaf: u32, subleaf: u32) -> Answer {
    let CpuidResult { eax, ebx, ecx, edx } = __cpuid_count(leaf, subleaf);
    [eax, ebx, ecx, edx]
}

/// Whether processors of different vendors may run the threads of one program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vendors {
    One,
    Mixed,
}

/// Why a machine cannot run the threads of a program that has started on another. The text has the form
/// "problem; remedy".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("its processor lacks {0}; if it is a virtual machine, give it the CPU model of its host")]
    TooOld(String),
    #[error(
        "its processor differs from that of the first host, which lacks {0}; start the job on a newer machine"
    )]
    FirstTooOld(String),
    #[error(
        "its processor is from {own}, and that of the first host from {first}; pass --mix-vendors to scifs \
         spread if the last digits of some results may vary"
    )]
    Vendor { own: String, first: String },
}

/// What a program can use of a processor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Processor {
    vendor: String,
    features: Features,
    layout: Layout,
}

impl Processor {
    /// A virtual machine traps CPUID, so the result is kept.
    pub fn of_this_machine() -> &'static Self {
        static OWN: OnceLock<Processor> = OnceLock::new();
        OWN.get_or_init(|| {
            const HWCAP2_FSGSBASE: usize = 2;
            let mut own = Self::describe(cpuid, enabled_components());
            if rustix::param::linux_hwcap().1 & HWCAP2_FSGSBASE == 0 {
                own.features.remove(|name| name == "fsgsbase");
            }
            if cfg!(debug_assertions) {
                own.pretend(&std::env::var(PRETENCE_VARIABLE).unwrap_or_default());
            }
            own
        })
    }

    /// Describes a processor, given its CPUID and the components of its state that the kernel has enabled.
    fn describe(cpuid: impl Fn(u32, u32) -> Answer, enabled: u64) -> Self {
        // Intel answers a leaf that it lacks with the values of its highest one.
        let cpuid = |leaf: u32, subleaf| {
            let [highest, ..] = cpuid(leaf & 0x8000_0000, 0);
            if leaf <= highest { cpuid(leaf, subleaf) } else { [0; 4] }
        };
        let [_, ebx, ecx, edx] = cpuid(0, 0);
        let vendor = String::from_utf8_lossy([ebx, edx, ecx].map(u32::to_le_bytes).as_flattened()).into();
        let layout = Layout::describe(|component| cpuid(XSAVE_LEAF, component), enabled);
        let mut features = Features::describe(cpuid);
        features.remove_those_without_registers(enabled);
        Self { vendor, features, layout }
    }

    fn pretend(&mut self, words: &str) {
        for word in words.split(',') {
            self.features.remove(|name| word.strip_prefix("no-") == Some(name));
            if let Some(vendor) = word.strip_prefix("vendor=") {
                self.vendor = vendor.into();
            }
        }
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Checks that this processor can run threads at all.
    pub fn check_alone(&self) -> Result<(), Obstacle> {
        self.features.lacking(RUNTIME_FEATURES).map_or(Ok(()), |names| Err(Obstacle::TooOld(names)))
    }

    /// Checks that this processor can run the threads of a program that has started on `first`.
    pub fn check_beside(&self, first: &Self, vendors: Vendors) -> Result<(), Obstacle> {
        self.check_alone()?;
        if self.is_like(first) {
            Ok(())
        } else if let Some(names) = self.features.lacking(BASELINE_FEATURES) {
            Err(Obstacle::TooOld(names))
        } else if let Some(names) = first.features.lacking(BASELINE_FEATURES) {
            Err(Obstacle::FirstTooOld(names))
        } else if self.vendor != first.vendor && vendors == Vendors::One {
            Err(Obstacle::Vendor { own: self.vendor.clone(), first: first.vendor.clone() })
        } else {
            Ok(())
        }
    }

    fn is_like(&self, other: &Self) -> bool {
        self.vendor == other.vendor
            && self.layout == other.layout
            && self.features.names().eq(other.features.names())
    }
}

/// Returns the register XCR0.
#[allow(unsafe_code)]
fn enabled_components() -> u64 {
    const OSXSAVE: u32 = 1 << 27;
    let [_, _, ecx, _] = cpuid(1, 0);
    // SAFETY: the bit says that the instruction is enabled.
    if ecx & OSXSAVE == 0 { 0 } else { unsafe { _xgetbv(0) } }
}

/// The processor that a program is shown when those of its machines differ.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Common {
    features: Features,
    /// The components of the state that all have at the same place.
    components: u64,
    /// The most that XSAVE writes on any of them.
    xsave_bytes: u32,
}

impl Common {
    /// Returns `None` if a program cannot tell the processors apart by what they can do.
    pub fn of(first: &Processor, others: &[&Processor]) -> Option<Self> {
        if others.iter().all(|other| other.is_like(first)) {
            return None;
        }
        let mut common = Self { features: first.features, components: !0, xsave_bytes: 0 };
        for processor in others.iter().chain([&first]) {
            common.features.intersect(&processor.features);
            common.components &= processor.layout.agreement_with(&first.layout);
            common.xsave_bytes = common.xsave_bytes.max(processor.layout.xsave_bytes());
        }
        common.features.remove_those_without_registers(common.components);
        // For the compact format, glibc adds up the components that the program can use, but XSAVEC may also
        // write others. AVX10 has versions, and the versions of a feature cannot be intersected bit by bit.
        common.features.remove(|name| ["xsaveopt", "xsavec", "xgetbv1", "xsaves", "avx10"].contains(&name));
        Some(common)
    }

    /// Turns the first processor's answer to CPUID into that of the common one.
    pub fn answer(&self, leaf: u32, subleaf: u32, real: Answer) -> Answer {
        if (leaf, subleaf) == (XSAVE_LEAF, 0) {
            let Self { components, xsave_bytes, .. } = *self;
            return [components as u32, xsave_bytes, xsave_bytes, (components >> u32::BITS) as u32];
        }
        self.features.restrict(leaf, subleaf, real)
    }
}
