//! What a command receives from its process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;

use jiff::tz::TimeZone;
use specs::unit::Timestamp;

use super::times::Calendar;

pub struct Invocation {
    arguments: Vec<OsString>,
    /// The variables that are valid UTF-8.
    pub(super) environment: BTreeMap<String, String>,
    pub(super) now: Timestamp,
    pub(super) random: u64,
}

impl Invocation {
    /// `arguments` exclude the program's name. `random` makes the id of a submission unique.
    pub fn of_process(
        arguments: impl Iterator<Item = OsString>,
        now: Timestamp,
        random: u64,
    ) -> Self {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Self { arguments: arguments.collect(), environment: variables.collect(), now, random }
    }

    pub(super) fn words(&self) -> Result<Vec<String>, String> {
        let words: Result<_, _> =
            self.arguments.iter().cloned().map(OsString::into_string).collect();
        words.map_err(|word| format!("the argument `{}` is not valid UTF-8", word.display()))
    }

    /// None if the variable is unset or empty.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn calendar(&self) -> Calendar {
        let format = self.variable("SLURM_TIME_FORMAT").filter(|format| format.contains('%'));
        Calendar { now: self.now, zone: TimeZone::system(), format: format.map(String::from) }
    }

    /// True for the name or the number of the process's Unix user. The site may know the caller by
    /// another name.
    pub(super) fn is_local_user(&self, user: &str) -> bool {
        if self.variable("USER") == Some(user) {
            return true;
        }
        // `id` also finds the users of a directory service, which a static program cannot.
        let option = if user.parse::<u32>().is_ok() { "-u" } else { "-un" };
        let output = Command::new("id").arg(option).output();
        output.is_ok_and(|output| output.stdout.trim_ascii() == user.as_bytes())
    }
}
