//! The text of a site's file or a members file, which is kept so that later errors have a line.

use std::path::Path;

use federation_terminal::error::{Failure, Outcome};
use federation_terminal::input_file;
use serde::de::{DeserializeOwned, IgnoredAny};
use specs::jobfile::{Format, JobFileError, LARGE_FILE_BYTES_MAX, read_large_as};

pub(crate) struct SourceFile {
    name: String,
    text: String,
    kind: &'static str,
}

impl SourceFile {
    /// `kind` is what the file has to state.
    pub(crate) fn read(path: &Path, kind: &'static str) -> Outcome<Self> {
        let text = input_file::read_text(path, LARGE_FILE_BYTES_MAX as u64)?;
        Ok(Self { name: input_file::name(path).into_owned(), text, kind })
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Outcome<T> {
        Ok(read_large_as(&self.text, Format::of(&self.name), &self.name, self.kind, Ok)?)
    }

    /// Adds the line of the error's field.
    pub(crate) fn locate(&self, error: JobFileError) -> Failure {
        let format = Format::of(&self.name);
        let located: Result<(), JobFileError> =
            read_large_as(&self.text, format, &self.name, self.kind, |_: IgnoredAny| {
                Err(error.clone())
            });
        located.err().unwrap_or(error).into()
    }
}
