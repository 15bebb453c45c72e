//! Converts the template of a workload to a job, and traces the job's errors back to the file.

use std::collections::BTreeMap;

use specs::job::JobSpec;
use specs::jobfile::{
    API_VERSION, JobFileError, KIND, RawArray, RawJobFile, RawMetadata, RawSpec, Step,
};

use crate::field::{Field, Location};
use crate::file::IMAGE_HINT;
use crate::findings::{Findings, Problem};
use crate::template::Template;
use crate::{metadata, workload};

/// Most conversions of one file in search of further errors.
const ROUNDS_MAX: usize = 32;
/// A valid name and image.
const STAND_IN: &str = "job";

#[derive(Debug, Default)]
pub(crate) struct Conversion {
    pub(crate) spec: Option<JobSpec>,
    pub(crate) flag_error: Option<JobFileError>,
}

pub(crate) fn to_job(
    workload: &Field<'_>,
    mut template: Template,
    convert: &impl Fn(RawJobFile) -> Result<JobSpec, JobFileError>,
    findings: &mut Findings,
) -> Conversion {
    let name = metadata::name_field(workload);
    findings.required_text(&name);
    template.set_origin("metadata.name", &name);
    template.set_origin("metadata.labels", &workload.at("metadata.labels"));
    template.labels.extend(metadata::read(&workload.get("metadata"), findings));
    let Template { mut spec, options, labels, origins, .. } = template;
    // The site decides about Secrets, because the account may have them.
    if options.passed.is_some() || findings.home_fields.iter().any(|field| !field.is_secret) {
        spec.placement.spill = Some(false);
    }
    // A missing image has been reported, and would cause other errors.
    spec.run.image.get_or_insert_with(|| STAND_IN.into());
    let file = RawJobFile {
        api_version: API_VERSION.into(),
        kind: KIND.into(),
        metadata: RawMetadata { name: metadata::name(workload), labels },
        spec: RawSpec { kubernetes: Some(options), ..spec },
        warnings: None,
    };
    let first = match workload::apply_flags(&file, workload, convert, findings) {
        Ok(spec) => {
            return Conversion {
                spec: findings.errors.is_empty().then_some(spec),
                flag_error: None,
            };
        }
        Err(error) => error,
    };
    let own = all_errors(file.clone(), &JobSpec::try_from);
    let mut errors = all_errors(file, convert);
    if errors.is_empty() {
        errors.push(first);
    }
    let flag_error = errors.iter().find(|error| !own.contains(error)).cloned();
    let problems = errors
        .iter()
        .filter(|error| own.contains(error))
        .map(|error| traced(error, &origins, workload));
    // A value that could not be read would be reported a second time.
    let problems: Vec<Problem> =
        problems.filter(|problem| !has_error_in(&problem.location, findings)).collect();
    findings
        .errors
        .extend(problems.into_iter().flat_map(|problem| in_all_roles(problem, workload)));
    Conversion { spec: None, flag_error }
}

/// A conversion stops at its first error, so it is repeated without each invalid value.
fn all_errors(
    mut file: RawJobFile,
    convert: &impl Fn(RawJobFile) -> Result<JobSpec, JobFileError>,
) -> Vec<JobFileError> {
    let mut errors = Vec::new();
    while errors.len() < ROUNDS_MAX
        && let Err(error) = convert(file.clone())
        && !errors.contains(&error)
    {
        remove_value(&mut file, error.path().steps());
        errors.push(error);
    }
    errors
}

fn remove_value(file: &mut RawJobFile, steps: &[Step]) {
    let keys = steps.iter().filter_map(|step| match step {
        Step::Key(key) => Some(key.as_str()),
        Step::Index(_) => None,
    });
    let spec = &mut file.spec;
    let options = spec.kubernetes.get_or_insert_default();
    match keys.collect::<Vec<_>>()[..] {
        ["metadata", "name"] => file.metadata.name = STAND_IN.into(),
        ["metadata", "labels", ..] => file.metadata.labels.clear(),
        ["spec", "array", ..] => spec.array = RawArray::default(),
        ["spec", "replicas", "nodes"] => spec.replicas.nodes = None,
        ["spec", "resources", "cpus"] => spec.resources.cpus = None,
        ["spec", "resources", "memory"] => spec.resources.memory = None,
        ["spec", "resources", "disk"] => spec.resources.disk = None,
        ["spec", "resources", "gpus", "count"] => spec.resources.gpus.count = None,
        ["spec", "resources", "gpus", "model"] => spec.resources.gpus.model = None,
        ["spec", "run", "image"] => spec.run.image = Some(STAND_IN.into()),
        ["spec", "run", "command"] => spec.run.command = None,
        ["spec", "run", "workdir"] => spec.run.workdir.clear(),
        ["spec", "run", "env", name] => spec.run.env.retain(|other, _| other != name),
        ["spec", "run", "env"] => spec.run.env.clear(),
        ["spec", "time", "grace"] => spec.time.grace = None,
        ["spec", "time", "limit"] => spec.time.limit = None,
        ["spec", "kubernetes", "env"] => options.env.clear(),
        ["spec", "kubernetes", "volumes"] => options.volumes.clear(),
        ["spec", "kubernetes", "host"] => options.host = None,
        ["spec", "kubernetes", "resources", ..] => options.resources = None,
        ["spec", "kubernetes", "configMaps", ..] => options.config_maps.clear(),
        ["spec", "kubernetes", "gang" | "mpi", ..] => {
            options.gang = None;
            options.mpi = None;
            options.host = None;
        }
        ["spec", "kubernetes", "passed"] => options.passed = None,
        _ => {}
    }
}

/// Places an error of the job at the field of the file that is most specific to it.
fn traced(
    error: &JobFileError,
    origins: &BTreeMap<String, Location>,
    workload: &Field<'_>,
) -> Problem {
    let path = error.path().to_string();
    let origin = origins.iter().rfind(|(field, _)| path.starts_with(field.as_str()));
    let subject = ["spec.run.env.", "metadata.labels."].iter().find_map(|it| path.strip_prefix(it));
    let reason = match subject.or(origin.is_none().then_some(path.as_str())) {
        Some(subject) => format!("`{}` {}", subject.escape_debug(), error.reason()),
        None => error.reason().into(),
    };
    let location = origin.map_or_else(|| workload.get("spec").location, |(_, it)| it.clone());
    let hint = if path == "spec.run.image" { IMAGE_HINT } else { error.hint() };
    Problem { location, reason, hint: hint.into() }
}

/// Repeats the error of an image wherever the workload names the same image.
fn in_all_roles(problem: Problem, workload: &Field<'_>) -> Vec<Problem> {
    let field = workload.follow(problem.location.path.steps());
    if field.key() != "image" || !field.value.is_string() {
        return vec![problem];
    }
    let all = workload.get("spec").leaves().into_iter();
    let same = all.filter(|other| other.key() == "image" && other.value == field.value);
    same.map(|other| Problem { location: other.location, ..problem.clone() }).collect()
}

fn has_error_in(location: &Location, findings: &Findings) -> bool {
    findings.errors.iter().any(|error| error.location.steps_from(location).is_some())
}
