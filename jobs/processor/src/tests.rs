//! Tests with the CPUID values of many generations, as far as they concern instructions and registers.

use super::*;

const INTEL: &str = "GenuineIntel";
const AMD: &str = "AuthenticAMD";

struct Generation {
    name: &'static str,
    vendor: &'static str,
    /// ECX of leaf 1; EBX, ECX and EDX of leaf 7; EAX of its subleaf 1; and ECX of leaf 0x8000_0001.
    words: [u32; 6],
    /// EAX of subleaf 1 of the XSAVE leaf.
    xsave_variants: u32,
    enabled: u64,
}

const fn generation(
    name: &'static str,
    vendor: &'static str,
    words: [u32; 6],
    xsave_variants: u32,
    enabled: u64,
) -> Generation {
    Generation { name, vendor, words, xsave_variants, enabled }
}

#[rustfmt::skip]
const BEFORE_V3: [Generation; 4] = [
    generation("Nehalem", INTEL, [0x009c_e3bd, 0, 0, 0, 0, 0x1], 0, 0),
    generation("Sandy Bridge", INTEL, [0x1fbe_e3ff, 0, 0, 0, 0, 0x1], 0x1, 0x7),
    generation("Ivy Bridge", INTEL, [0x7fbe_e3ff, 0x281, 0, 0, 0, 0x1], 0x1, 0x7),
    generation("Tremont", INTEL, [0x4ff8_ebbf, 0x2394_a2c3, 0x1840_0124, 0xfc00_0400, 0, 0x101], 0xf, 0x3),
];

#[rustfmt::skip]
const V3: [Generation; 13] = [
    generation("Haswell", INTEL, [0x7ffe_fbff, 0x37ab, 0, 0, 0, 0x21], 0x1, 0x7),
    generation("Broadwell", INTEL, [0x7ffe_fbff, 0x021c_bfbb, 0, 0, 0, 0x121], 0x1, 0x7),
    generation("Skylake", INTEL, [0x7ffa_fbff, 0x029c_6fbf, 0, 0, 0, 0x121], 0xf, 0x1f),
    generation("Skylake-SP", INTEL, [0x7ffe_fbff, 0xd39f_fffb, 0x18, 0, 0, 0x121], 0xf, 0x2ff),
    generation("Ice Lake", INTEL, [0x7ffe_fbff, 0xf3bf_bfff, 0x4041_7f5e, 0xbc04_0412, 0, 0x121], 0xf, 0x2e7),
    generation("Alder Lake", INTEL, [0x7ffa_fbff, 0x239c_a7eb, 0x98c0_27bc, 0xfc1c_c410, 0x40_0810, 0x121], 0xf, 0x207),
    generation("Sapphire Rapids", INTEL, [0x7ffe_fbff, 0xf3bf_bffb, 0xbb41_7ffe, 0xffdd_4430, 0x1c30, 0x121], 0x1f, 0x6_02e7),
    generation("Excavator", AMD, [0x7ed8_320b, 0x1a9, 0, 0, 0, 0x2fab_bfff], 0x1, 0x7),
    generation("Zen", AMD, [0x7ed8_320b, 0x209c_01a9, 0, 0, 0, 0x35c2_33ff], 0xf, 0x7),
    generation("Zen 2", AMD, [0x7ed8_320b, 0x219c_91a9, 0x40_0004, 0, 0, 0x75c2_37ff], 0xf, 0x7),
    generation("Zen 3", AMD, [0x7eda_320b, 0x219c_97a9, 0x40_069c, 0x10, 0, 0x75c2_37ff], 0xf, 0x207),
    generation("Zen 4", AMD, [0x7efa_320b, 0xf1bf_97a9, 0x41_5fde, 0x1000_0010, 0x20, 0x75c2_37ff], 0xf, 0x2e7),
    generation("Zen 5", AMD, [0x7efa_320b, 0xf1bf_97ab, 0x1941_5fde, 0x1000_0110, 0x30, 0x75c2_37ff], 0xf, 0x2e7),
];

impl Generation {
    fn named(name: &str) -> &'static Self {
        V3.iter().chain(&BEFORE_V3).find(|generation| generation.name == name).unwrap()
    }

    /// Returns the size and the offset of a component. AMD leaves no room for those of MPX.
    fn component(&self, number: u32) -> [u32; 2] {
        let [bytes, at_intel, at_amd] = match number {
            2 => [256, 576, 576],
            3 => [64, 960, 0],
            4 => [64, 1024, 0],
            5 => [64, 1088, 832],
            6 => [512, 1152, 896],
            7 => [1024, 1664, 1408],
            9 => [8, 2688, 2432],
            17 => [64, 2752, 0],
            18 => [8192, 2816, 0],
            _ => [0; 3],
        };
        [bytes, if self.vendor == INTEL { at_intel } else { at_amd }]
    }

    fn cpuid(&self, leaf: u32, subleaf: u32) -> Answer {
        let [basic, ebx, ecx, edx, later, extended] = self.words;
        let vendor = |index: usize| u32::from_le_bytes(self.vendor.as_bytes().as_chunks().0[index]);
        match (leaf, subleaf) {
            (0, _) => [XSAVE_LEAF, vendor(0), vendor(2), vendor(1)],
            (1, _) => [0x306f2, 0, basic, 0xbfeb_fbff],
            (7, 0) => [1, ebx, ecx, edx],
            (7, 1) => [later, 0, 0, 0],
            (XSAVE_LEAF, 1) => [self.xsave_variants, 0, 0, 0],
            (XSAVE_LEAF, 2..) => [self.component(subleaf)[0], self.component(subleaf)[1], 0, 0],
            (0x8000_0000, _) => [0x8000_0008, 0, 0, 0],
            (0x8000_0001, _) => [0, 0, extended, 0x2c10_0800],
            _ => [0; 4],
        }
    }

    fn processor(&self) -> Processor {
        Processor::describe(|leaf, subleaf| self.cpuid(leaf, subleaf), self.enabled)
    }

    /// Returns the features that a program finds if it starts here, and may also run on `other`.
    fn features_beside(&self, other: &Self) -> Vec<&'static str> {
        let common = Common::of(&self.processor(), &[&other.processor()]).unwrap();
        Features::describe(|leaf, subleaf| common.answer(leaf, subleaf, self.cpuid(leaf, subleaf)))
            .names()
            .collect()
    }

    /// Returns the registers in a signal frame, in which each byte of the `filled` components has its number.
    fn frame(&self, filled: u64) -> Vec<u8> {
        let components = self.enabled & !(1 << 18);
        let mut frame = vec![0; 576];
        frame[..464].fill(1);
        for number in (2..32).filter(|number| components >> number & 1 == 1) {
            let [bytes, offset] = self.component(number).map(|value| value as usize);
            frame.resize(offset, 0);
            frame.resize(offset + bytes, if filled >> number & 1 == 1 { number as u8 } else { 0 });
        }
        let state_bytes = frame.len() as u32;
        let description = [0x4650_5853, state_bytes + 4, components as u32, 0, state_bytes];
        frame[464..484].copy_from_slice(description.map(u32::to_le_bytes).as_flattened());
        frame[512..520].copy_from_slice(&(filled | 0b11).to_le_bytes());
        frame.extend(0x4650_5845_u32.to_le_bytes());
        frame
    }

    fn translate(&self, frame: &[u8], target: &Self) -> Option<Vec<u8>> {
        self.processor().layout.translate(frame, &target.processor().layout)
    }
}

fn pairs() -> impl Iterator<Item = (&'static Generation, &'static Generation)> {
    let all = V3.iter().flat_map(|first| V3.iter().map(move |other| (first, other)));
    all.filter(|(first, other)| first.name != other.name)
}

#[test]
fn features_agree_with_those_that_the_standard_library_detects() {
    let features: Vec<_> = Processor::describe(cpuid, enabled_components()).features.names().collect();
    macro_rules! check {
        ($($ours:literal = $theirs:tt),*) => {$(
            assert_eq!(features.contains(&$ours), is_x86_feature_detected!($theirs), $ours);
        )*};
    }
    check!("lzcnt" = "lzcnt", "bmi2" = "bmi2", "rdrand" = "rdrand", "f16c" = "f16c", "sha_ni" = "sha");
    check!("avx512vl" = "avx512vl", "avx512_vpopcntdq" = "avx512vpopcntdq", "tbm" = "tbm", "adx" = "adx");
    check!("avx512_fp16" = "avx512fp16", "avx_vnni" = "avxvnni", "sse4a" = "sse4a", "xsavec" = "xsavec");
    check!("xsave" = "xsave", "movbe" = "movbe", "avx2" = "avx2", "fma" = "fma");
}

#[test]
fn all_generations_of_a_vendor_work_together_and_other_vendors_need_the_option() {
    for (first, other) in pairs() {
        let check = |vendors| other.processor().check_beside(&first.processor(), vendors);
        let obstacle = Obstacle::Vendor { own: other.vendor.into(), first: first.vendor.into() };
        let expected = if first.vendor == other.vendor { Ok(()) } else { Err(obstacle) };
        assert_eq!(check(Vendors::One), expected, "{} beside {}", other.name, first.name);
        assert_eq!(check(Vendors::Mixed), Ok(()), "{} beside {}", other.name, first.name);
    }
}

#[test]
fn a_processor_before_x86_64_v3_works_only_with_its_like() {
    for (old, new) in BEFORE_V3.iter().flat_map(|old| V3.iter().map(move |new| (old, new))) {
        let (old, new) = (old.processor(), new.processor());
        assert!(matches!(old.check_beside(&new, Vendors::Mixed), Err(Obstacle::TooOld(_))));
        assert!(matches!(new.check_beside(&old, Vendors::Mixed), Err(Obstacle::FirstTooOld(_))));
    }
    let beside_itself = |name| {
        let processor = Generation::named(name).processor();
        processor.check_beside(&processor, Vendors::One)
    };
    assert_eq!(beside_itself("Ivy Bridge"), Ok(()));
    assert_eq!(beside_itself("Nehalem"), Err(Obstacle::TooOld("xsave, fsgsbase".into())));
}

#[test]
fn equal_processors_are_shown_as_they_are() {
    for processor in V3.iter().map(Generation::processor) {
        assert!(Common::of(&processor, &[&processor, &processor]).is_none());
    }
}

#[test]
fn a_program_finds_x86_64_v3_and_nothing_that_one_of_the_processors_lacks() {
    for (first, other) in pairs() {
        let found = first.features_beside(other);
        assert_eq!(found, other.features_beside(first));
        assert!(found.iter().all(|name| other.processor().features.lacking(name).is_none()), "{found:?}");
        assert!(BASELINE_FEATURES.split(' ').all(|name| found.contains(&name)), "{found:?}");
    }
}

#[test]
fn avx512_is_shown_only_if_all_save_its_registers_at_the_same_place() {
    let has_avx512 = |first, other| {
        let found = Generation::named(first).features_beside(Generation::named(other));
        found.iter().any(|name| name.starts_with("avx512"))
    };
    assert!(has_avx512("Sapphire Rapids", "Skylake-SP") && has_avx512("Zen 4", "Zen 5"));
    assert!(!has_avx512("Ice Lake", "Alder Lake") && !has_avx512("Ice Lake", "Zen 4"));

    let ice_lake = Generation::named("Ice Lake");
    let disabled = Generation { enabled: 0x207, ..*ice_lake };
    assert!(!ice_lake.features_beside(&disabled).contains(&"avx512f"));
}

#[test]
fn a_program_saves_registers_in_the_standard_format_and_with_room_for_the_largest() {
    for (first, other) in pairs() {
        let common = Common::of(&first.processor(), &[&other.processor()]).unwrap();
        let [_, bytes, ..] = common.answer(XSAVE_LEAF, 0, [0; 4]);
        for generation in [first, other] {
            let [last_bytes, last_offset] = generation.component(generation.enabled.ilog2());
            assert!(bytes >= last_offset + last_bytes, "{} beside {}", other.name, first.name);
        }
        assert!(!first.features_beside(other).contains(&"xsavec"));
    }
}

#[test]
fn a_leaf_without_subleaves_is_restricted_whatever_ecx_holds() {
    let [first, other] = ["Zen", "Excavator"].map(|name| Generation::named(name).processor());
    let common = Common::of(&first, &[&other]).unwrap();
    for leaf in [1, 0x8000_0001] {
        assert_eq!(common.answer(leaf, 77, [!0; 4]), common.answer(leaf, 0, [!0; 4]));
    }
}

#[test]
fn registers_that_both_machines_have_keep_their_values() {
    for (from, to) in pairs() {
        let filled = from.enabled & to.enabled & !(1 << 18);
        assert_eq!(from.translate(&from.frame(filled), to), Some(to.frame(filled)));
    }
}

#[test]
fn a_value_in_a_register_that_the_target_lacks_prevents_the_translation() {
    let [new, old] = ["Skylake-SP", "Haswell"].map(Generation::named);
    for component in [5, 6, 7] {
        assert_eq!(new.translate(&new.frame(layout::AVX | 1 << component), old), None);
    }
    let mut zeroed = new.frame(layout::AVX | layout::MPX | layout::PKRU);
    zeroed[512] |= layout::AVX512 as u8;
    assert_eq!(new.translate(&zeroed, old), Some(old.frame(layout::AVX)));
}

#[test]
fn a_frame_in_another_format_is_not_translated() {
    let [new, old] = ["Zen 4", "Zen 2"].map(Generation::named);
    for frame in [Vec::new(), vec![0; 512], old.frame(0), [new.frame(0), vec![0]].concat()] {
        assert_eq!(new.translate(&frame, old), None);
    }
}
