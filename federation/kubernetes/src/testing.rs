//! Reads files for the tests of all modules.

use specs::job::JobSpec;

use crate::reading::{self, ManifestReading};

pub(crate) fn read(text: &str) -> ManifestReading {
    let reading = reading::read(text, "job.yaml", JobSpec::try_from);
    assert_eq!(reading.flag_error, None);
    assert_eq!(reading.spec.is_some(), reading.errors.is_empty(), "{text}");
    reading
}

/// A Job with `settings` on line 5, `pod` on line 8 and `container` on line 11.
pub(crate) fn job_text(settings: &str, pod: &str, container: &str) -> String {
    format!(
        "apiVersion: batch/v1\nkind: Job\nmetadata: {{generateName: train-, namespace: ml}}\nspec:\n  \
         {settings}\n  template:\n    spec:\n      {pod}\n      containers:\n      - image: busybox\n        \
         {container}\n"
    )
}

/// Reads [`job_text`].
pub(crate) fn job(settings: &str, pod: &str, container: &str) -> ManifestReading {
    read(&job_text(settings, pod, container))
}
