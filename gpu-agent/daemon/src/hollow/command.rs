//! The command of a job on a hollow node. It is not run; its statements give a duration, an exit
//! code and output:
//!
//! | statement | meaning |
//! | --- | --- |
//! | `sleep DURATION` | it runs that much longer |
//! | `exit CODE`, `false` | it ends with that code, or with 1 |
//! | `echo TEXT` | it writes a line |

use std::time::Duration;

use specs::unit::Millis;

/// The wrapper of a submitted script file sets this variable. The script is its second argument.
const SCRIPT_FILE_WRAPPER: &str = "SPILLWAY_SCRIPT=";

/// The behaviour of a command.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HollowCommand {
    pub(super) duration: Millis,
    pub(super) exit_code: i32,
    pub(super) output: String,
}

impl HollowCommand {
    pub(super) fn parse(command: &[String]) -> Self {
        let mut parsed = Self::default();
        let script = script_of(command);
        let lines = script.lines().filter(|line| !line.trim_start().starts_with('#'));
        let lines = lines.map(|line| line.split_once(" #").map_or(line, |(code, _)| code));
        for statement in lines.flat_map(|line| line.split([';', '&'])).map(str::trim) {
            let (program, argument) = statement.split_once(' ').unwrap_or((statement, ""));
            match program.rsplit('/').next().unwrap_or(program) {
                "sleep" => parsed.duration = parsed.duration.plus(parse_duration(argument.trim())),
                "echo" => parsed.output += &format!("{}\n", argument.trim_matches(['\'', '"'])),
                "false" => return Self { exit_code: 1, ..parsed },
                "exit" => return Self { exit_code: argument.parse().unwrap_or(0), ..parsed },
                _ => {}
            }
        }
        parsed
    }
}

/// The text that a shell is given, or else the words of the command.
fn script_of(command: &[String]) -> String {
    let flag = command.iter().position(|word| word.starts_with('-') && word.ends_with('c'));
    match flag.map(|flag| &command[flag + 1..]) {
        Some([wrapper, _name, script, ..]) if wrapper.contains(SCRIPT_FILE_WRAPPER) => {
            script.clone()
        }
        Some([script, ..]) => script.clone(),
        Some([]) | None => command.join(" "),
    }
}

/// Reads a number with one of the suffixes of `sleep`.
fn parse_duration(text: &str) -> Millis {
    let unit = match text.chars().last() {
        Some('m') => 60.0,
        Some('h') => 3_600.0,
        Some('d') => 86_400.0,
        _ => 1.0,
    };
    let number = text.trim_end_matches(['s', 'm', 'h', 'd']).parse().unwrap_or(0.0_f64).max(0.0);
    let duration = Duration::try_from_secs_f64(number * unit).unwrap_or(Duration::MAX);
    Millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> HollowCommand {
        HollowCommand::parse(&words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn command_gives_duration_exit_code_and_output() {
        let script = parse(&["/bin/sh", "-c", "echo 'a b'; sleep 1.5 && sleep 1\nexit 3; echo c"]);
        let output = "a b\n".to_owned();
        assert_eq!(script, HollowCommand { duration: Millis(2_500), exit_code: 3, output });
        assert_eq!(parse(&["sleep", "infinity"]).duration, Millis(u64::MAX));
        assert_eq!(parse(&["/bin/sleep", "2m"]).duration, Millis(120_000));
        assert_eq!(parse(&["/usr/bin/env", "bash", "-eu", "-c", "false"]).exit_code, 1);
        assert_eq!(parse(&["sh", "-c", "# a; exit 9\nexit 2 # b"]).exit_code, 2);
        assert_eq!(parse(&["python", "train.py"]), HollowCommand::default());
    }
}
