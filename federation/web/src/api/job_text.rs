//! The text of a submission: a file, or a command as a person types it.

use std::path::Path;

use federation_client::jobs::source::{
    self, JobReading, JobSource, Problem, ReadError, has_directives, job_name,
};
use specs::unit::Timestamp;

use super::submit_options::RequestSettings;
use crate::error::{ApiError, ApiResult};

const BASH: &str = "#!/bin/bash";
const PYTHON: &str = "#!/usr/bin/env python3";
/// The script is stored outside the work folder, where Python would not find the uploaded modules.
const PYTHON_WITH_MODULES: &str = "#!/usr/bin/env -S PYTHONPATH=.:${PYTHONPATH} python3";

#[derive(Clone)]
pub(super) struct JobText {
    pub(super) name: String,
    pub(super) text: String,
    pub(super) arguments: Vec<String>,
    /// The text is for a shell, and is never read as a job file.
    pub(super) is_command: bool,
}

impl JobText {
    /// False for a job file and a Kubernetes file.
    pub(super) fn is_program(&self) -> bool {
        self.is_command
            || self.missing_line(false).is_some()
            || source::is_script(&self.text, &self.name)
    }

    pub(super) fn read(&self, settings: &RequestSettings, now: Timestamp) -> ApiResult<JobReading> {
        let reading = match self.missing_line(settings.has_archive) {
            Some(line) => self.read_below(line, settings, now),
            None if self.is_command && !self.text.starts_with("#!") => {
                return self.read_command(settings);
            }
            None => source::read(self.source(&self.text), settings, now),
        };
        reading.map_err(|error| ApiError::of_reading(error, &self.name))
    }

    /// The `#!` line of a script that has none.
    fn missing_line(&self, has_archive: bool) -> Option<&'static str> {
        if self.text.starts_with("#!") {
            return None;
        }
        let extension = Path::new(&self.name).extension().unwrap_or_default().to_ascii_lowercase();
        match extension.to_str()? {
            "py" if has_archive => Some(PYTHON_WITH_MODULES),
            "py" => Some(PYTHON),
            "sh" | "bash" | "sbatch" | "slurm" => Some(BASH),
            _ => (self.is_command && has_directives(&self.text)).then_some(BASH),
        }
    }

    /// Messages name the lines of the caller's text.
    fn read_below(
        &self,
        first_line: &str,
        settings: &RequestSettings,
        now: Timestamp,
    ) -> Result<JobReading, ReadError> {
        let text = format!("{first_line}\n{}", self.text.replace("\r\n", "\n"));
        let mut reading = source::read(self.source(&text), settings, now);
        if let Ok(JobReading { warnings: problems, .. }) | Err(ReadError::Script(problems)) =
            &mut reading
        {
            for Problem { line, .. } in problems {
                *line = line.filter(|line| *line > 1).map(|line| line - 1);
            }
        }
        reading
    }

    fn read_command(&self, settings: &RequestSettings) -> ApiResult<JobReading> {
        if !self.arguments.is_empty() {
            return Err(ApiError::invalid("only a script takes separate arguments")
                .with_hint("write them into the command"));
        }
        let Some(program) = self.text.split_whitespace().next() else {
            return Err(ApiError::invalid("the command is empty")
                .with_hint("write one, such as `python3 train.py`"));
        };
        let name = job_name(program.rsplit('/').next().unwrap_or_default());
        let command = ["/bin/sh".to_owned(), "-c".to_owned(), self.text.replace("\r\n", "\n")];
        let reading = source::read_command(&name, &command, settings);
        let mut reading = reading.map_err(|error| ApiError::of_reading(error, &self.name))?;
        let mut lines = (1..).zip(self.text.lines());
        reading.warnings.extend(lines.find_map(|(number, line)| language_warning(number, line)));
        Ok(reading)
    }

    fn source<'a>(&'a self, text: &'a str) -> JobSource<'a> {
        let name = &self.name;
        JobSource { name, path: Path::new(name), text, arguments: self.arguments.clone() }
    }
}

fn language_warning(number: usize, line: &str) -> Option<Problem> {
    let message = match line.split_whitespace().next()? {
        "source" | "[[" => "`/bin/sh` may not know this command; begin with the line `#!/bin/bash`",
        "import" | "from" if number == 1 => "this looks like Python, but `/bin/sh` runs it",
        _ => return None,
    };
    Some(Problem { line: Some(number), message: message.into(), hint: String::new() })
}
