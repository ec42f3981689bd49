//! Finds the test functions in a source file. It needs no parser, because all sources are formatted.

use std::path::Path;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TestFunction {
    pub(super) name: String,
    source: String,
}

pub(super) fn find(path: &Path, text: &str) -> Vec<TestFunction> {
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("rs") => in_braces(text, &["#[test]"], "fn "),
        Some("java") => in_braces(text, &["@Test", "@ParameterizedTest", "@RepeatedTest"], "void "),
        // Two empty lines separate the definitions of a Python module.
        Some("py") => {
            let definitions = text.split("\n\n\n").filter_map(|source| named(source.trim_end(), "def "));
            definitions.filter(|function| function.name.starts_with("test_")).collect()
        }
        _ => Vec::new(),
    }
}

/// Finds the functions that begin with one of the markers, and end with a brace of the same indentation.
fn in_braces(text: &str, markers: &[&str], keyword: &str) -> Vec<TestFunction> {
    let lines: Vec<_> = text.lines().collect();
    let mut functions = Vec::new();
    for (first, line) in lines.iter().enumerate() {
        let (indentation, code) = line.split_at(line.len() - line.trim_start().len());
        if !markers.contains(&code.split('(').next().unwrap_or(code)) {
            continue;
        }
        let is_end = |line: &&str| line.strip_prefix(indentation) == Some("}");
        let source: Vec<_> = lines[first..].iter().copied().take_while(|line| !is_end(line)).collect();
        functions.extend(named(&source.join("\n"), keyword));
    }
    functions
}

/// Takes the name from the first line that starts with `keyword`.
fn named(source: &str, keyword: &str) -> Option<TestFunction> {
    let declaration = source.lines().find_map(|line| line.trim_start().strip_prefix(keyword))?;
    let (name, _) = declaration.split_once('(')?;
    // A macro generates the tests that have such a name.
    (!name.starts_with('$')).then(|| TestFunction { name: name.into(), source: source.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_edit_within_a_test_changes_it() {
        for (path, text) in [
            (
                "a.rs",
                "mod a {\n    #[test]\n    #[ignore]\n    fn test_a() {\n        IN\n    }\n    fn b() { OUT }\n}",
            ),
            ("A.java", "  @ParameterizedTest(name = IN)\n  void test_a(int a) {\n  }\n  void b() { OUT }"),
            ("a.py", "def b():\n    OUT\n\n\n@mark\ndef test_a(a):\n    a\n\n    IN\n\n\nOUT\n"),
        ] {
            let find = |text: &str| find(Path::new(path), text);
            assert_eq!(find(text).iter().map(|test| &test.name).collect::<Vec<_>>(), ["test_a"]);
            assert_eq!(find(text), find(&text.replace("OUT", "other")), "{path}");
            assert_ne!(find(text), find(&text.replace("IN", "other")), "{path}");
        }
    }
}
