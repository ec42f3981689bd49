//! Names the bytes of a shared heap in the program's terms, for `scifs hot` and `--profile`.

mod class;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::File;
use std::ops::{Range, RangeInclusive};

use scifs_control::reports::hot::Sharing;
use scifs_heap::{Content, Place, Survey};
use serde::{Deserialize, Serialize};

use class::{CHANGE_LOG_PREFIX, Class, JAVA_PREFIX, Role};

pub const PAGE_BYTES: usize = 4096;

// The parts of an object's header, as in `Header.java`.
const TYPE_ID: Range<usize> = 0..4;
const MUTEX: Range<usize> = 8..16;
const HASH: Range<usize> = 16..20;
const WAITERS: Range<usize> = 20..24;

/// A page holds at most this many objects. A longer range is named only in part.
const PLACES_MAX: usize = 256;
const SYMBOL_BYTES_MAX: usize = 200;
/// The moves of a page that the creation of one object in it can plausibly cause.
const MOVES_PER_NEW_OBJECT: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Field,
    StaticField,
    Monitor,
    Elements,
    NewObjects,
    /// An object as a whole, because nothing more precise is known.
    Objects,
    Parking,
    RawMemory,
    /// The log through which the JVMs tell each other what they have changed.
    ChangeLog,
    Metadata,
    Unused,
}

/// Something in a heap. Field names are part of `scifs hot --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Part {
    pub kind: Kind,
    /// Such as `Counter.value`, `monitor of Bank` or `double[]`.
    pub name: String,
    /// The file offset of the object.
    pub object: usize,
    #[serde(flatten)]
    pub elements: Option<ElementRange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ElementRange {
    #[serde(rename = "elements")]
    pub indices: RangeInclusive<usize>,
    /// The length of the array.
    pub length: u32,
}

impl Part {
    pub(crate) fn is_of_adapter(&self) -> bool {
        self.name.contains("scifs.jvm.") || self.name.contains("$scifs$")
    }

    fn is_of_application(&self) -> bool {
        let is_of_jdk = self.name.split(' ').any(|word| word.starts_with("java."));
        matches!(self.kind, Kind::Field | Kind::StaticField | Kind::Monitor)
            && !is_of_jdk
            && !self.is_of_adapter()
    }
}

/// The parts that probably make a page move, and how they are shared.
#[derive(Debug, PartialEq, Eq)]
pub struct Suspects {
    pub parts: Vec<Part>,
    pub sharing: Sharing,
}

impl Suspects {
    /// Chooses among the parts that any node has written, and those that several have.
    ///
    /// The daemons know which bytes have changed, but not how often. The adapter changes its objects mostly
    /// while the job starts, so it is not blamed for a page in which the application changes its own.
    pub fn new(written: Vec<Part>, overlap: Vec<Part>, sharing: Sharing) -> Self {
        let mut suspects = if overlap.is_empty() {
            Self { parts: written, sharing }
        } else if overlap.iter().all(Part::is_of_adapter) && written.iter().any(Part::is_of_application) {
            Self { parts: written, sharing: Sharing::False }
        } else {
            Self { parts: overlap, sharing }
        };
        if suspects.parts.iter().any(Part::is_of_application) {
            suspects.parts.retain(|part| !part.is_of_adapter() && part.kind != Kind::Objects);
        }
        suspects
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.elements.as_ref().map(|elements| elements.indices.clone().into_inner()) {
            Some((first, last)) if first == last => write!(f, "{} element {first}", self.name),
            Some((first, last)) => write!(f, "{} elements {first}-{last}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

#[derive(Debug)]
pub struct Namer {
    survey: Survey,
    is_java: bool,
}

impl Namer {
    /// Returns `None` unless the file is a heap.
    pub fn open(file: File) -> Option<Self> {
        let mut survey = Survey::open(file)?;
        let is_java = survey.types().any(|of| of.name.starts_with(JAVA_PREFIX));
        Some(Self { survey, is_java })
    }

    pub fn is_java(&self) -> bool {
        self.is_java
    }

    /// Returns whether JVMs have used the heap before it had a log of changes. Their headers were shorter.
    pub(crate) fn has_old_java_objects(&mut self) -> bool {
        self.is_java && !self.survey.types().any(|of| of.name.starts_with(CHANGE_LOG_PREFIX))
    }

    pub(crate) fn refresh(&mut self) {
        self.survey.refresh();
    }

    /// Names the bytes that were written in pages that have each moved `moves` times. The ranges ascend.
    pub fn written(&mut self, ranges: &[Range<usize>], moves: u64) -> Vec<Part> {
        let mut parts = Vec::new();
        for range in ranges {
            for place in self.places(range) {
                match self.object_in(&place) {
                    Some(object) => object.add_written(range, moves, &mut parts),
                    None => add(&mut parts, self.untyped(&place)),
                }
            }
        }
        parts
    }

    /// Names everything in a range.
    pub fn contents(&mut self, range: &Range<usize>) -> Vec<Part> {
        let mut parts = Vec::new();
        for place in self.places(range) {
            let object = self.object_in(&place);
            add(&mut parts, object.map(|object| object.overview(range)).or_else(|| self.untyped(&place)));
        }
        if parts.is_empty() {
            parts.push(Part {
                kind: Kind::Unused,
                name: "unused memory".into(),
                object: range.start,
                elements: None,
            });
        }
        parts
    }

    fn places(&mut self, range: &Range<usize>) -> Vec<Place> {
        let mut places = Vec::new();
        let mut next = range.start;
        while next < range.end
            && places.len() < PLACES_MAX
            && let Some(place) = self.survey.find(next)
        {
            next = place.offsets.end;
            places.push(place);
        }
        places
    }

    fn object_in(&mut self, place: &Place) -> Option<Object> {
        let Content::Object { of, length } = &place.content else { return None };
        let mut class = Class::new(of);
        if class.role == Role::Symbol {
            let start = place.offsets.start + class.elements_start;
            let symbol = self.survey.read(start..start + SYMBOL_BYTES_MAX.min(*length as usize))?;
            class.name_symbol(&String::from_utf8_lossy(&symbol));
        }
        Some(Object { class, slot: place.offsets.clone(), length: *length })
    }

    fn untyped(&self, place: &Place) -> Option<Part> {
        let (kind, name) = match place.content {
            Content::Metadata(name) => (Kind::Metadata, format!("the heap's {name}")),
            // The JVMs allocate nothing else manually.
            Content::Manual if self.is_java => (Kind::Parking, "a thread's parking page".into()),
            Content::Manual => (Kind::RawMemory, "untyped memory".into()),
            Content::Object { .. } | Content::Unused => return None,
        };
        Some(Part { kind, name, object: place.offsets.start, elements: None })
    }
}

struct Object {
    class: Class,
    slot: Range<usize>,
    length: u32,
}

impl Object {
    fn part(&self, kind: Kind, name: String) -> Part {
        Part { kind, name, object: self.slot.start, elements: None }
    }

    fn overview(&self, range: &Range<usize>) -> Part {
        let name = &self.class.name;
        match self.class.role {
            Role::RawMemory => self.part(Kind::RawMemory, "raw memory".into()),
            Role::ChangeLog => self.part(Kind::ChangeLog, "the log of changes".into()),
            Role::Statics => self.part(Kind::Objects, format!("the static fields of {name}")),
            _ => self.elements(range).unwrap_or_else(|| self.part(Kind::Objects, name.clone())),
        }
    }

    fn add_written(&self, range: &Range<usize>, moves: u64, parts: &mut Vec<Part>) {
        let Class { name, role, fields, .. } = &self.class;
        let start = self.slot.start;
        let touches =
            |bytes: &Range<usize>| start + bytes.start < range.end && range.start < start + bytes.end;
        if matches!(role, Role::RawMemory | Role::ChangeLog) {
            return add(parts, Some(self.overview(range)));
        }
        // Creating an object writes all of it. Its fields matter only if the page has moved too often for that.
        let objects_per_page = PAGE_BYTES.div_ceil(self.slot.len()) as u64;
        if touches(&TYPE_ID) && moves <= MOVES_PER_NEW_OBJECT * objects_per_page {
            let name = if *role == Role::Statics { format!("static fields of {name}") } else { name.clone() };
            add(parts, Some(self.part(Kind::NewObjects, format!("new {name}"))));
        }
        if parts.last().is_some_and(|last| last.kind == Kind::NewObjects && last.object == start) {
            return;
        }
        // Ranges bridge small gaps, such as that between the identity hash and the first field.
        let has_waiters = touches(&WAITERS) && !touches(&HASH);
        if *role != Role::Foreign && !touches(&TYPE_ID) && (touches(&MUTEX) || has_waiters) {
            add(parts, Some(self.part(Kind::Monitor, format!("monitor of {name}"))));
        }
        for field in fields.iter().filter(|field| touches(&field.bytes)) {
            let part = match role {
                Role::Statics => self.part(Kind::StaticField, format!("static {name}.{}", field.name)),
                _ => self.part(Kind::Field, format!("{name}.{}", field.name)),
            };
            add(parts, Some(part));
        }
        add(parts, self.elements(range));
        if !touches(&TYPE_ID) && parts.last().is_none_or(|last| last.object != start) {
            add(parts, Some(self.overview(range)));
        }
    }

    fn elements(&self, range: &Range<usize>) -> Option<Part> {
        let bytes = self.class.element_bytes?;
        if self.class.role != Role::Foreign && !self.class.name.ends_with(']') {
            // Strings and symbols are arrays only in the heap.
            return None;
        }
        let start = self.slot.start + self.class.elements_start;
        let first = range.start.saturating_sub(start) / bytes;
        let end = range.end.saturating_sub(start).div_ceil(bytes).min(self.length as usize);
        let elements =
            (first < end).then(|| ElementRange { indices: first..=end - 1, length: self.length })?;
        Some(Part { elements: Some(elements), ..self.part(Kind::Elements, self.class.name.clone()) })
    }
}

/// Appends a part unless it is there already. Adjacent elements of an array become one part.
fn add(parts: &mut Vec<Part>, part: Option<Part>) {
    let Some(part) = part else { return };
    if let Some(Part { object, elements: Some(earlier), .. }) = parts.last_mut()
        && let Some(later) = &part.elements
        && *object == part.object
        && *later.indices.start() <= earlier.indices.end() + 1
    {
        earlier.indices = *earlier.indices.start()..=*later.indices.end();
    } else if !parts.contains(&part) {
        parts.push(part);
    }
}
