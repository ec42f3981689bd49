//! Reads the results of single tests from the output of nextest, Maven Surefire and pytest.

#[derive(Clone, Copy)]
pub(super) enum Framework {
    /// A test is called `BINARY MODULE::FUNCTION`.
    Nextest,
    /// A test is called `PACKAGE.CLASS#METHOD`, and includes all its parameters. It is only `PACKAGE.CLASS`
    /// if the class has failed outside its tests.
    Junit,
    /// A test is called `FILE::FUNCTION`, or `FILE::FUNCTION[PARAMETERS]`.
    Pytest,
}

/// The result of one test.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TestResult {
    pub(super) test: String,
    pub(super) has_passed: bool,
}

impl Framework {
    /// Returns the arguments that make the framework name the tests that pass, too.
    pub(super) fn naming_all_tests(self) -> &'static [&'static str] {
        match self {
            Self::Nextest => &[],
            Self::Junit => &["-Dsurefire.reportFormat=plain"],
            Self::Pytest => &["-rpfE"],
        }
    }

    pub(super) fn parse(self, line: &str) -> Option<TestResult> {
        match self {
            Self::Nextest => parse_nextest(line),
            Self::Junit => parse_junit(line),
            Self::Pytest => parse_pytest(line),
        }
    }
}

/// Returns the name that the function or method of a test has in its source file.
pub(super) fn function_of(test: &str) -> &str {
    without_parameters(test).rsplit([' ', ':', '#']).next().unwrap_or(test)
}

/// Returns the name that selects a test with all its parameters.
pub(super) fn without_parameters(test: &str) -> &str {
    test.split('[').next().unwrap_or(test)
}

fn parse_nextest(line: &str) -> Option<TestResult> {
    let (status, rest) = line.trim_start().split_once(" [")?;
    let has_passed = match status {
        "PASS" | "LEAK" => true,
        "FAIL" | "FAIL + LEAK" | "LEAK-FAIL" | "TIMEOUT" => false,
        _ if status.starts_with("SIG") || status.starts_with("ABORT") => false,
        _ => return None,
    };
    let words: Vec<_> = rest.split_once("s] ")?.1.split_whitespace().collect();
    let [.., binary, function] = words[..] else { return None };
    Some(TestResult { test: format!("{binary} {function}"), has_passed })
}

fn parse_junit(line: &str) -> Option<TestResult> {
    let (name, rest) = line.split_once("] ")?.1.split_once(" -- Time elapsed: ")?;
    let name = name.split(['(', '[', ' ']).next()?;
    let test = match name.rsplit_once('.') {
        Some((class, method)) if method.starts_with(char::is_lowercase) => format!("{class}#{method}"),
        _ => name.to_owned(),
    };
    Some(TestResult { test, has_passed: !rest.contains("<<<") })
}

fn parse_pytest(line: &str) -> Option<TestResult> {
    let (status, rest) = line.split_once(' ')?;
    let has_passed = match status {
        "PASSED" => true,
        "FAILED" | "ERROR" => false,
        _ => return None,
    };
    // A message may follow the name, whose parameters may contain spaces and dashes.
    let first_word = rest.split(' ').next()?;
    let test = match rest.find("] - ") {
        _ if !first_word.contains('[') => first_word,
        Some(end) => &rest[..=end],
        None => rest,
    };
    test.contains(".py::").then(|| TestResult { test: test.into(), has_passed })
}

#[cfg(test)]
mod tests {
    use super::Framework::{Junit, Nextest, Pytest};
    use super::*;

    #[test]
    fn each_framework_names_its_failed_and_passed_tests() {
        for (framework, line, test, has_passed) in [
            (
                Nextest,
                "        PASS [   0.004s] ( 1/20) xtask::bin/xtask a::f",
                "xtask::bin/xtask a::f",
                true,
            ),
            (Nextest, "        FAIL [   1.250s] (2/3) scios a::f", "scios a::f", false),
            (Nextest, "     SIGSEGV [   1.250s] (2/3) scios f", "scios f", false),
            (Nextest, "     TIMEOUT [1800.002s] (2/3) scios f", "scios f", false),
            (Junit, "[INFO] a.BTest.f -- Time elapsed: 0.1 s", "a.BTest#f", true),
            (Junit, "[ERROR] a.BTest.f(Jdk, int)[2] -- Time elapsed: 1 s <<< FAILURE!", "a.BTest#f", false),
            (Pytest, "PASSED t/test_a.py::f[a b]", "t/test_a.py::f[a b]", true),
            (Pytest, "FAILED t/test_a.py::f - assert [1] - [2]", "t/test_a.py::f", false),
            (Pytest, "ERROR t/test_a.py::f[a - b] - OSError", "t/test_a.py::f[a - b]", false),
        ] {
            assert_eq!(framework.parse(line), Some(TestResult { test: test.into(), has_passed }), "{line}");
            assert_eq!(function_of(test), "f");
        }
        let class = Junit.parse("[ERROR] a.BTest -- Time elapsed: 1 s <<< ERROR!");
        assert_eq!(class, Some(TestResult { test: "a.BTest".into(), has_passed: false }));
    }

    #[test]
    fn other_lines_name_no_test() {
        for (framework, line) in [
            (Nextest, "        SLOW [> 60.000s] (───) scios f"),
            (Nextest, "     Summary [   1.2s] 9 tests run: 9 passed"),
            (Junit, "[ERROR] Tests run: 1, Failures: 1, Time elapsed: 1 s <<< FAILURE! -- in a.BTest"),
            (Pytest, "ERROR    asyncio:base_events.py:1758 Task was destroyed"),
        ] {
            assert_eq!(framework.parse(line), None, "{line}");
        }
    }
}
