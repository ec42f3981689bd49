//! Splits `-o` arguments into names and values.

use super::OptionsError;

/// One option, not yet validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub name: String,
    pub value: Option<String>,
}

/// Splits all `-o` arguments, preserving their order.
pub(super) fn split_all(lists: &[impl AsRef<str>]) -> Result<Vec<Entry>, OptionsError> {
    let mut entries = Vec::new();
    for list in lists {
        split(list.as_ref(), &mut entries)?;
    }
    Ok(entries)
}

/// Splits at commas, except those escaped with a backslash (as in libfuse) or inside double quotes (as in
/// mount(8)). Empty entries are skipped.
fn split(list: &str, into: &mut Vec<Entry>) -> Result<(), OptionsError> {
    let mut item = String::new();
    let mut quoted = false;
    let mut chars = list.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => item.extend(chars.next()),
            '"' => quoted = !quoted,
            ',' if !quoted => finish(&mut item, into),
            c => item.push(c),
        }
    }
    if quoted {
        return Err(OptionsError::Quote { list: list.into() });
    }
    finish(&mut item, into);
    Ok(())
}

fn finish(item: &mut String, into: &mut Vec<Entry>) {
    let item = std::mem::take(item);
    if item.is_empty() {
        return;
    }
    into.push(match item.split_once('=') {
        Some((name, value)) => Entry { name: name.into(), value: Some(value.into()) },
        None => Entry { name: item, value: None },
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_unless_escaped_or_quoted() {
        for (list, expected) in [
            ("", &[][..]),
            (",,", &[]),
            ("rw,dev", &[("rw", None), ("dev", None)]),
            ("name=n1,", &[("name", Some("n1"))]),
            ("secret=a=b", &[("secret", Some("a=b"))]),
            ("name=", &[("name", Some(""))]),
            (r"secret=/a\,b,ro", &[("secret", Some("/a,b")), ("ro", None)]),
            (r"secret=/a\\b", &[("secret", Some(r"/a\b"))]),
            (r#"secret="/a,b",ro"#, &[("secret", Some("/a,b")), ("ro", None)]),
            (r"ro\", &[("ro", None)]),
        ] {
            let entries = split_all(&[list]).unwrap();
            let entries: Vec<_> = entries.iter().map(|e| (e.name.as_str(), e.value.as_deref())).collect();
            assert_eq!(entries, expected, "{list:?}");
        }
    }

    #[test]
    fn rejects_an_unterminated_quote() {
        assert!(matches!(split_all(&[r#"secret="/a,ro"#]), Err(OptionsError::Quote { .. })));
    }
}
