//! Values of the job fields for workflows.

use specs::id::JobId;
use specs::job::dependency::{Dependencies, Dependency, NameBinding};
use specs::job::output_files::OutputFiles;
use specs::wire::listing::VersionList;

use crate::golden::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    vec![
        sample(&dependency()),
        sample(&dependencies()),
        sample(&binding()),
        sample(&output_files()),
        sample(&resume()),
        sample(&VersionList { site_only: true }),
    ]
}

fn dependency() -> Dependency {
    "prepare:any".parse().unwrap()
}

pub(crate) fn dependencies() -> Dependencies {
    Dependencies { all: vec![dependency()], bindings: vec![binding()] }
}

fn binding() -> NameBinding {
    NameBinding { name: "prepare".into(), job: JobId(7) }
}

pub(crate) fn resume() -> specs::job::ResumePolicy {
    specs::job::ResumePolicy { at_any_site: true, min_run: specs::unit::Millis(600_000) }
}

pub(crate) fn output_files() -> OutputFiles {
    OutputFiles { stdout: "/logs/%j.out".into(), stderr: "/logs/%j.err".into() }
}
