//! What all kinds do with a pod template, and the host names of their pods.

use specs::job::pod::gang::GangKind;
use specs::jobfile::RawPodGang;

use super::limits::read_deadline;
use crate::field::Field;
use crate::findings::Findings;
pub(super) use crate::gang::host_stem;
use crate::gang::namespace;
use crate::gang::ports::has_fixed_port;
use crate::pod;
use crate::template::{PodContext, Template};

/// Longest label of a domain name.
const HOST_BYTES_MAX: usize = 63;

/// Reads a Pod or a pod template, with its own deadline.
pub(super) fn read<'a>(
    field: &Field<'a>,
    context: &PodContext<'a>,
    findings: &mut Findings,
) -> Template {
    let mut template = pod::read(field, context, findings);
    read_deadline(&field.at("spec.activeDeadlineSeconds"), &mut template, findings);
    template
}

/// A gang whose workers have the workload's name, then `infix`, and then their index.
pub(super) fn gang(context: &PodContext<'_>, infix: &str) -> RawPodGang {
    let mut gang = gang_of(&context.workload, context.gang.unwrap_or(GangKind::Indexed), infix);
    gang.namespace = Some(namespace(&context.workload, context.documents));
    gang.fixed_ports.get_or_insert_with(|| has_fixed_port(context.documents));
    gang
}

pub(super) fn gang_of(workload: &Field<'_>, kind: GangKind, infix: &str) -> RawPodGang {
    RawPodGang {
        kind: kind.to_string(),
        host_prefix: format!("{}{infix}", host_stem(workload)),
        namespace: Some(namespace(workload, &[])),
        fixed_ports: (kind == GangKind::Indexed).then_some(true),
        ..RawPodGang::default()
    }
}

pub(super) fn check_host_names(workload: &Field<'_>, template: &Template, findings: &mut Findings) {
    let Some(gang) = &template.options.gang else { return };
    let last = template.spec.replicas.nodes.unwrap_or(1).saturating_sub(1);
    let indexes = match gang.pods_per_job.map(u64::from).filter(|pods| *pods > 0) {
        Some(pods) => format!("{}-{}", last / pods, last % pods),
        None => last.to_string(),
    };
    if gang.host_prefix.len() + indexes.len() > HOST_BYTES_MAX {
        let reason = format!("gives the pods host names of more than {HOST_BYTES_MAX} characters");
        findings.error(&workload.at("metadata.name"), reason, "shorten it");
    }
}
