//! Job files that are submitted together and depend on each other. A name refers to the job of an
//! earlier file, and otherwise to a job of the site.

use std::collections::BTreeMap;

use federation_client::{ClientError, ClientResult};
use specs::job::dependency::name_of;
use specs::job::{DATA_MAX, DataNeed, JobSpec};

use super::input::Input;

/// The files of one command.
struct Pipeline<'a> {
    inputs: &'a [Input],
    /// The positions of the files, by the names of their jobs.
    positions: BTreeMap<&'a str, Vec<usize>>,
    /// The results of [`detach`] so far.
    detached: Vec<ClientResult<JobSpec>>,
}

/// Checks the references between the files. Returns each job without them, so that a site can check
/// it before the others exist.
pub(crate) fn detach(inputs: &[Input]) -> Vec<ClientResult<JobSpec>> {
    let mut pipeline = Pipeline { inputs, positions: BTreeMap::new(), detached: Vec::new() };
    for (position, input) in inputs.iter().enumerate() {
        pipeline.positions.entry(input.spec.name()).or_default().push(position);
    }
    for position in 0..inputs.len() {
        let spec = pipeline.detach(position);
        pipeline.detached.push(spec);
    }
    pipeline.detached
}

impl Pipeline<'_> {
    fn detach(&self, position: usize) -> ClientResult<JobSpec> {
        let mut spec = self.inputs[position].spec.clone();
        for dependency in std::mem::take(&mut spec.after.0.all) {
            if self.earlier_file(position, &dependency.job)?.is_none() {
                spec.after.0.all.push(dependency);
            }
        }
        let Some(mut files) = spec.files.take() else { return Ok(spec) };
        for input in std::mem::take(&mut files.job_inputs) {
            let Some(source) = self.earlier_file(position, &input.job)? else {
                files.job_inputs.push(input);
                continue;
            };
            input.check_source(self.inputs[source].spec.files.as_deref())?;
            if let Ok(source) = &self.detached[source] {
                inherit_restrictions(source, &mut spec);
            }
        }
        spec.files = Some(files);
        Ok(spec)
    }

    /// The position of the file that a reference in the file at `position` names.
    fn earlier_file(&self, position: usize, reference: &str) -> ClientResult<Option<usize>> {
        let name = name_of(reference);
        let Some(named) = self.positions.get(name) else { return Ok(None) };
        let file = self.inputs[position].file.display();
        let first = &self.inputs[named[0]];
        match named.partition_point(|other| *other < position) {
            0 if named[0] == position => Ok(None),
            0 => Err(ClientError::usage(format!(
                "{file} starts after `{name}`, which is submitted later by {}",
                first.file.display()
            ))
            .with_hint("list each file after the files that it depends on")),
            1 => check_elements(reference, &first.spec).map(|()| Some(named[0])),
            count => Err(ClientError::usage(format!(
                "{file} starts after `{name}`, which is the name of {count} earlier files' jobs"
            ))
            .with_hint("give each job a name of its own")),
        }
    }
}

/// Refuses a range that has no element of the job.
fn check_elements(reference: &str, source: &JobSpec) -> ClientResult<()> {
    let name = source.name();
    let Some((_, range)) = reference.split_once('[') else { return Ok(()) };
    let bounds = range.strip_suffix(']').unwrap_or_default();
    let (first, last) = bounds.split_once('-').unwrap_or((bounds, bounds));
    let indexes = first.parse::<u32>().ok().zip(last.parse::<u32>().ok());
    let has_element = indexes.is_some_and(|(first, last)| first <= last && first < source.array);
    if bounds == "*" || (source.array > 1 && has_element) {
        return Ok(());
    }
    let hint = match source.array {
        1 => format!("it is not an array; write `{name}`"),
        length => format!("its elements are `{name}[0]` to `{name}[{}]`", length - 1),
    };
    Err(ClientError::usage(format!("`{reference}` names no element of `{name}`")).with_hint(hint))
}

/// Adds restrictions that the site will add, because the job reads the results of `source`.
fn inherit_restrictions(source: &JobSpec, spec: &mut JobSpec) {
    if spec.placement.residency.is_empty() {
        spec.placement.residency.clone_from(&source.placement.residency);
    }
    // The job's own account may have no access to another account's data sets.
    if source.account != spec.account {
        return;
    }
    for DataNeed { name, .. } in &source.data {
        if spec.data.len() < DATA_MAX && spec.data.iter().all(|own| own.name != *name) {
            spec.data.push(DataNeed { name: name.clone(), bytes: 0 });
        }
    }
}
