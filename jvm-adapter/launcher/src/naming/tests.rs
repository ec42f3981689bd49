use scifs_heap::{DescribedType, Elements, TypeLayout};

use super::*;

const START: usize = 1 << 20;
const MANY_MOVES: u64 = 100_000;

fn object(name: &str, description: &str, size: u32, elements: Elements, length: u32) -> Object {
    let layout = TypeLayout { size, elements, ..TypeLayout::default() };
    let slot = START..START + scifs_heap::HEADER_BYTES + layout.body_bytes(length);
    let of = DescribedType { name: name.into(), layout, description: description.into() };
    Object { class: Class::new(&of), slot, length }
}

fn account(kind: &str) -> Object {
    let description = "bank.Account\n24 8 balance\n32 4 owner's ID\n36 1 isOpen";
    object(&format!("java {kind} 1f bank.Account"), description, 24, Elements::None, 0)
}

/// Names the written bytes, given as their starts and ends within the object.
fn written(object: &Object, ranges: &[(usize, usize)], moves: u64) -> String {
    let mut parts = Vec::new();
    for (start, end) in ranges {
        object.add_written(&(START + start..START + end), moves, &mut parts);
    }
    parts.iter().map(Part::to_string).collect::<Vec<_>>().join(", ")
}

#[test]
fn fields_and_monitors_are_named_once() {
    let instance = account("INSTANCE");
    assert_eq!(written(&instance, &[(24, 25), (31, 32)], 10), "bank.Account.balance");
    assert_eq!(written(&instance, &[(35, 37)], 10), "bank.Account.owner's ID, bank.Account.isOpen");
    assert_eq!(written(&instance, &[(8, 10), (20, 21)], 10), "monitor of bank.Account");
    assert_eq!(written(&instance, &[(16, 20)], 10), "bank.Account");
    assert_eq!(written(&instance, &[(16, 25)], 10), "bank.Account.balance");
    assert_eq!(written(&account("STATICS"), &[(24, 26)], 10), "static bank.Account.balance");
}

#[test]
fn creation_hides_the_fields_unless_the_page_moves_too_often() {
    let ranges = [(0, 1), (24, 26)];
    assert_eq!(written(&account("INSTANCE"), &ranges, 100), "new bank.Account");
    assert_eq!(written(&account("INSTANCE"), &ranges, MANY_MOVES), "bank.Account.balance");
}

#[test]
fn elements_count_from_the_data_and_merge() {
    let small = object("java ARRAY 0 [double", "double[]", 8, Elements::Bytes(8), 30);
    assert_eq!(written(&small, &[(106, 120), (126, 184)], 10), "double[] elements 10-19");
    assert_eq!(written(&small, &[(24, 25), (256, 300)], 10), "double[] element 0, double[] element 29");
    let large = object("java LARGE_ARRAY 0 [Foo", "Foo[]", 4080, Elements::References, 10_000);
    assert_eq!(written(&large, &[(8, 12), (4104, 4113)], 10), "monitor of Foo[], Foo[] elements 1-2");
}

#[test]
fn other_types_get_the_best_available_name() {
    let mut symbol = object("java SYMBOL 0 ", "", 8, Elements::Bytes(1), 10);
    symbol.class.name_symbol("class Main");
    let lambda = "Main$$Lambda$7/0x08\n24 4 arg$1";
    for (object, start, expected) in [
        (symbol, 8, "monitor of Main.class"),
        (object("java INSTANCE 1 (Main x", lambda, 16, Elements::None, 0), 24, "Main$$Lambda.arg$1"),
        (object("java LATIN1 0 ", "", 8, Elements::Bytes(1), 5), 24, "java.lang.String"),
        (object("java MEMORY 0 ", "", 8, Elements::Bytes(1024), 1), 100, "raw memory"),
        (object("java CHANGE_LOG 0 ", "", 16, Elements::Bytes(1024), 1), 32, "the log of changes"),
        (object("java INSTANCE 1 Undescribed", "", 16, Elements::None, 0), 24, "Undescribed"),
        (object("cell", "", 16, Elements::None, 0), 8, "cell"),
        (object("\x1b[2J", "", 16, Elements::None, 0), 8, "\"\\u{1b}[2J\""),
    ] {
        assert_eq!(written(&object, &[(start, start + 1)], 10), expected);
    }
}

#[test]
fn adapter_is_blamed_only_where_the_application_writes_nothing() {
    let field = |name: &str| Part { kind: Kind::Field, name: name.into(), object: 0, elements: None };
    let adapter = field("scifs.jvm.job.Node.first");
    let written = vec![adapter.clone(), field("Worker.sum")];
    let blamed = |written: &[Part], overlap: &[Part]| {
        let suspects = Suspects::new(written.to_vec(), overlap.to_vec(), Sharing::True);
        (suspects.parts, suspects.sharing)
    };
    assert_eq!(blamed(&written, &written), (vec![field("Worker.sum")], Sharing::True));
    assert_eq!(blamed(&written, &written[..1]), (vec![field("Worker.sum")], Sharing::False));
    let written = [adapter.clone(), field("java.util.ArrayList.size")];
    assert_eq!(blamed(&written, &written[..1]), (vec![adapter], Sharing::True));
}
