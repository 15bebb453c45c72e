//! What a job inherits from the running job that submits it (`specs/decisions/batch-scripts.md`).

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::{format, vec};

use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::job::files::{FileSpec, JobInput, SourceJob, is_within};
use specs::job::script_number::ScriptNumber;
use specs::job::{DataNeed, JobSpec};

use super::files::inputs::inherit_residency;
use super::residency::narrow_sites;
use crate::state::{Job, State};

/// Gives a successor the restrictions of its parent, and no access that the parent lacks.
///
/// # Errors
/// The successor is no plain batch script, could not run anywhere, or would lose its parent's work.
pub fn inherit_from_parent(state: &State, job: &Job, spec: &mut JobSpec) -> Result<(), Fault> {
    if spec.script.is_none() || spec.files.is_some() {
        let message = "a job submits only batch scripts that name no stored files";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    // It would receive the requests for any endpoint of the submitter.
    if spec.expose.is_some() {
        return Err(Fault::new(FaultCode::Forbidden, "a job submits no exposed jobs"));
    }
    let parent = job.whole_spec();
    spec.repeats = None;
    spec.account.clone_from(&parent.account);
    spec.labels.extend(parent.labels.clone());
    spec.pod.clone_from(&parent.pod);
    spec.config_maps.clone_from(&parent.config_maps);
    spec.container.clone_from(&parent.container);
    spec.secrets.clone_from(&parent.secrets);
    spec.env.retain(|name, _| !parent.secrets.sets_variable(name));
    spec.launch.0.has_host_network = parent.launch.has_host_network;
    spec.placement.spill &= parent.placement.spill;
    let has_site = narrow_sites(&mut spec.placement.sites, &parent.placement.sites);
    if !has_site || !inherit_residency(state, &parent, spec) {
        let message = "the sites and the residency of this job allow its successor no site";
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    if let Some(files) = job.spec.files().filter(|_| spec.workdir.is_empty()) {
        for mount in &files.data {
            if spec.data.iter().all(|need| need.name != mount.name) {
                spec.data.push(DataNeed { name: mount.name.clone(), bytes: 0 });
            }
        }
        spec.files = Some(Box::new(inherited_files(job, files, spec)?));
    }
    if let Some(script) = &mut spec.script {
        let of_parent = parent.script.as_deref().filter(|_| spec.files.is_some());
        script.upload_path = of_parent.map(|it| it.upload_path.clone()).unwrap_or_default();
        script.writes_back = of_parent.is_some_and(|it| it.writes_back);
    }
    spec.require_features();
    Ok(())
}

/// The parent's inputs and paths. A successor that waits for its parent also reads its results.
fn inherited_files(parent: &Job, mut files: FileSpec, spec: &JobSpec) -> Result<FileSpec, Fault> {
    files.continues.clear();
    files.from_checkpoint = 0;
    if parent.spec().array > 1 {
        files.export_as_element(parent.array_index);
    }
    let reads_results = !files.outputs.is_empty() && waits_for(spec, parent);
    if let Some(checkpoint) = &files.checkpoint
        && !(reads_results && files.outputs.iter().any(|it| is_within(&checkpoint.path, it)))
    {
        let message =
            format!("the new job would start without the checkpoint `{}`", checkpoint.path);
        return Err(Fault::new(FaultCode::InvalidArgument, message).with_hint(
            "use `scontrol requeue`, or name it in `--outputs` and add `--dependency=afterany:$SLURM_JOB_ID`",
        ));
    }
    if reads_results {
        // The parent's results replace those of its own parent.
        files
            .job_inputs
            .retain(|input| input.sources.first().is_none_or(|it| *input != all_results(it.job)));
        files.job_inputs.push(all_results(parent.id));
    }
    Ok(files)
}

fn waits_for(spec: &JobSpec, parent: &Job) -> bool {
    let mut named = spec.after.all.iter().filter_map(|it| ScriptNumber::parse(&it.job));
    named.any(|it| it.index.is_none() && Some(it.number) == parent.script_number())
}

fn all_results(job: JobId) -> JobInput {
    let sources = vec![SourceJob { job, array_index: None }];
    JobInput { job: job.to_string(), from: String::new(), to: String::new(), sources }
}
