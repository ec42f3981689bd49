//! Separates the options of `scifs java` from those of `java`, which clap cannot parse.

use std::ffi::OsString;

use clap::Args;

/// The options of `java` whose value is the next argument.
pub(crate) const OPTIONS_WITH_VALUE: [&str; 16] = [
    "-cp",
    "-classpath",
    "--class-path",
    "-p",
    "--module-path",
    "--upgrade-module-path",
    "--add-modules",
    "--limit-modules",
    "--add-exports",
    "--add-opens",
    "--add-reads",
    "--patch-module",
    "--enable-native-access",
    "--source",
    "-d",
    "--describe-module",
];

/// Rewrites `scifs java ARGUMENTS` as `scifs java OUR_OPTIONS -- JAVA_ARGUMENTS`. Other command lines are
/// returned unchanged.
pub fn separate(mut line: Vec<OsString>) -> Vec<OsString> {
    if line.len() < 3 || line[1] != "java" {
        return line;
    }
    let command = super::Args::augment_args(clap::Command::new("java"));
    let find_ours = |name: &str| {
        command.get_arguments().find(|it| {
            it.get_long().is_some_and(|long| name == format!("--{long}"))
                || it.get_short().is_some_and(|short| name == format!("-{short}"))
        })
    };
    let mut rest = line.split_off(2).into_iter();
    let mut java = Vec::new();
    while let Some(argument) = rest.next() {
        let text = argument.to_string_lossy().into_owned();
        let name = text.split('=').next().unwrap_or_default();
        match text.as_str() {
            "--" => break,
            "-h" | "--help" => line.push(argument),
            _ if let Some(option) = find_ours(name) => {
                line.push(argument);
                if name == text && option.get_action().takes_values() {
                    line.extend(rest.next());
                }
            }
            option if OPTIONS_WITH_VALUE.contains(&option) => {
                java.push(argument);
                java.extend(rest.next());
            }
            _ => {
                java.push(argument);
                // An argument file counts as the program too, because it may name the main class.
                if !name.starts_with('-') || matches!(name, "-jar" | "-m" | "--module") {
                    break;
                }
            }
        }
    }
    line.into_iter().chain(["--".into()]).chain(java).chain(rest).collect()
}

/// Returns the arguments of `java` for a rank other than 0, which need not have the application's jar.
///
/// With `-jar`, `java` opens the file before it starts the JVM. Without, it takes the file's name for that of
/// the main class, which only rank 0 loads.
pub(crate) fn without_jar_option(arguments: &[OsString]) -> Vec<OsString> {
    let mut arguments = arguments.to_vec();
    let mut index = 0;
    while let Some(option) = arguments.get(index).and_then(|argument| argument.to_str()) {
        if option == "-jar" {
            arguments.remove(index);
            break;
        }
        if !option.starts_with(['-', '@']) || option == "-m" || option.starts_with("--module=") {
            break;
        }
        index += if OPTIONS_WITH_VALUE.contains(&option) { 2 } else { 1 };
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_jar_option_of_java_itself_is_removed() {
        for (line, expected) in [
            ("-ea --add-opens a/b=c -jar app.jar -jar", "-ea --add-opens a/b=c app.jar -jar"),
            ("-cp lib Main -jar x", "-cp lib Main -jar x"),
            ("--module=app -jar x", "--module=app -jar x"),
        ] {
            let arguments: Vec<OsString> = line.split(' ').map(Into::into).collect();
            assert_eq!(without_jar_option(&arguments).join(" ".as_ref()), expected);
        }
    }

    #[test]
    fn options_are_recognized_only_before_the_program() {
        for (line, expected) in [
            ("java --nodes 2 -cp a Main --size 3 -h", "java --nodes 2 -- -cp a Main --size 3 -h"),
            (
                "java -ea -cp --rank --nodes=2 -o a=b -jar x -o",
                "java --nodes=2 -o a=b -- -ea -cp --rank -jar x -o",
            ),
            (
                "java --add-opens a/b=c --heap 1G --module=m --job",
                "java --heap 1G -- --add-opens a/b=c --module=m --job",
            ),
            ("java --mount /dsm @file --rank 1 --", "java --mount /dsm -- @file --rank 1 --"),
            ("java --trust-heap-writers Main --job", "java --trust-heap-writers -- Main --job"),
            ("java --nodes 1 -- --help", "java --nodes 1 -- --help"),
            ("exec java --nodes 2", "exec java --nodes 2"),
        ] {
            let line = separate(["scifs"].into_iter().chain(line.split(' ')).map(Into::into).collect());
            assert_eq!(line[1..].join(" ".as_ref()), expected);
        }
    }
}
