//! Validates the rules of `--place`. The JVM of rank 0 applies them.

use super::error::JavaError;

#[derive(Clone, Debug)]
pub(crate) struct Rule {
    text: String,
    /// `None` spreads the threads.
    rank: Option<u32>,
}

impl Rule {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        // A thread's name may contain an equals sign.
        let Some((pattern, target)) = text.rsplit_once('=') else {
            return Err("use PATTERN=RANK or PATTERN=spread, such as 'worker-*=1'");
        };
        // The JVMs receive the rules as the lines of a system property.
        if pattern.is_empty() || pattern.contains(['\n', '\r']) {
            return Err("the pattern must be one line that matches the names of threads, such as worker-*");
        }
        let rank = match target.parse() {
            Ok(rank) if !target.starts_with('+') => Some(rank),
            _ if target == "spread" => None,
            _ => return Err("the pattern must be followed by the number of a rank, or by spread"),
        };
        Ok(Self { text: text.into(), rank })
    }
}

/// Returns the rules as they were given, unless one names a rank that the job does not have.
pub(crate) fn check(rules: &[Rule], size: u32) -> Result<Vec<String>, JavaError> {
    match rules.iter().find(|rule| rule.rank.is_some_and(|rank| rank >= size)) {
        Some(rule) => Err(JavaError::PlacementRank { rule: rule.text.clone(), size }),
        None => Ok(rules.iter().map(|rule| rule.text.clone()).collect()),
    }
}

/// Checks the variable that places the tasks of all pools.
pub(crate) fn check_task_mode() -> Result<(), JavaError> {
    match std::env::var_os("SCIFS_JVM_TASKS") {
        Some(mode) if mode != "spread" && mode != "remote" => Err(JavaError::TaskMode(mode)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rule_needs_a_pattern_and_a_target() {
        for text in ["worker", "=1", "worker=", "worker=-1", "worker=+1", "worker=all", "a\nb=0"] {
            assert!(Rule::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ranks_must_be_below_the_size_of_the_job() {
        let texts = ["pool-*=spread", "id=7 *=2"];
        let rules = texts.map(|text| Rule::parse(text).unwrap());
        assert_eq!(check(&rules, 3).unwrap(), texts);
        assert!(check(&rules, 2).unwrap_err().to_string().contains("id=7 *=2"));
    }
}
