//! Everything above the pod template: which document is the workload, how many pods it has, and
//! when it is retried or has ended.

mod choice;
mod combine;
mod flags;
mod job;
mod job_set;
mod kubeflow;
mod kueue;
mod limits;
mod mpi;
mod pods;
mod pytorch;
mod services;
mod waits;

use specs::job::pod::gang::GangKind;

use crate::field::Field;
use crate::findings::Findings;
use crate::template::{PodContext, Template};
use choice::WorkloadKind;
pub(crate) use choice::choose;
pub(crate) use flags::apply_flags;
use limits::{RETRIES_DEFAULT, Retries};

/// Reads the document that [`choose`] has returned. Returns none if it has no pod template.
pub(crate) fn read<'a>(
    workload: &Field<'a>,
    documents: &'a [Field<'a>],
    findings: &mut Findings,
) -> Option<Template> {
    let context = PodContext {
        documents,
        workload: workload.clone(),
        container_name: "",
        is_indexed: false,
        gang: None,
    };
    let mut template = match WorkloadKind::of(workload)? {
        WorkloadKind::Job => job::read(&context, findings),
        WorkloadKind::Pod => read_pod(&context, findings),
        WorkloadKind::JobSet => job_set::read(&context, findings)?,
        WorkloadKind::PyTorchJob => {
            let gang = Some(GangKind::PyTorch);
            pytorch::read(&PodContext { container_name: "pytorch", gang, ..context }, findings)?
        }
        WorkloadKind::MpiJob => {
            mpi::read(&PodContext { gang: Some(GangKind::Mpi), ..context }, findings)?
        }
    };
    kueue::read(workload, &mut template, findings);
    pods::check_host_names(workload, &template, findings);
    Some(template)
}

fn read_pod(context: &PodContext<'_>, findings: &mut Findings) -> Template {
    let field = context.workload.at("spec.restartPolicy");
    findings.mark_handled(&field);
    let policy = findings.one_of(&field, &["Always", "OnFailure", "Never"]).unwrap_or("Always");
    if policy == "Always" {
        findings.note("the job ends when its command succeeds; Kubernetes would restart this Pod");
    }
    let mut template = pods::read(&context.workload, context, findings);
    Retries::up_to(if policy == "Never" { 0 } else { RETRIES_DEFAULT }).apply(&mut template);
    template
}

#[cfg(test)]
mod tests;
