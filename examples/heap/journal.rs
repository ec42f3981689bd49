//! A journal of garbage-collected entries that processes on any node append to, without a lock.
//!
//! `journal HEAP TEXT...` appends entries and prints the journal, newest first. `journal HEAP --clear` drops
//! all entries and reports what the collector freed.

use scifs_heap::{Elements, Error, Heap, Runtime, TypeLayout};

/// The offset of the reference to the next entry, in the journal's head and in each entry.
const NEXT: usize = 0;
/// The offset of an entry's text, which follows its fixed fields.
const TEXT: usize = 8;

fn run(path: &str, arguments: &[String]) -> Result<(), Error> {
    let heap = Heap::open(path, 1 << 30)?;
    let layout = TypeLayout {
        size: TEXT as u32,
        references: vec![NEXT as u32],
        elements: Elements::Bytes(1),
        is_immutable: false,
    };
    let entry_type = heap.define_type("journal entry", &layout)?;
    let runtime = Runtime::attach(&heap)?;
    let mutator = runtime.mutator()?;
    match mutator.bind_new("journal", &mutator.allocate(entry_type, 0)?) {
        Ok(()) | Err(Error::Bound { .. }) => {}
        Err(error) => return Err(error),
    }
    let head = mutator.lookup("journal")?.expect("the name was just bound");

    if arguments == ["--clear"] {
        head.set(NEXT, None)?;
        println!("freed {} objects", runtime.collect()?.freed_objects);
        return Ok(());
    }
    for text in arguments {
        let entry = mutator.allocate(entry_type, text.len() as u32)?;
        entry.write(TEXT, text.as_bytes())?;
        loop {
            let newest = head.get(NEXT)?;
            entry.set(NEXT, newest.as_ref())?;
            if head.compare_and_set(NEXT, newest.as_ref(), Some(&entry))? {
                break;
            }
        }
    }
    let mut next = head.get(NEXT)?;
    while let Some(entry) = next {
        let mut text = vec![0; entry.length() as usize];
        entry.read(TEXT, &mut text)?;
        println!("{}", String::from_utf8_lossy(&text));
        next = entry.get(NEXT)?;
    }
    Ok(())
}

fn main() -> Result<(), String> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (path, arguments) = arguments.split_first().ok_or("usage: journal HEAP [TEXT... | --clear]")?;
    run(path, arguments).map_err(|error| error.to_string())
}
