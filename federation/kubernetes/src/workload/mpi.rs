//! An MPIJob. Its workers become a gang, and its launcher's command runs on the first of them.

pub(super) mod commands;
pub(super) mod containers;
mod launcher;
mod shell;
mod single_template;
#[cfg(test)]
mod tests;
mod variables;

use specs::jobfile::{OneOrMany, RawMpi, RawPodGang};

use super::combine::RolePod;
use super::kubeflow::{self, POLICY_KEYS, Role};
use super::limits::{RETRIES_DEFAULT, Retries};
use super::pods;
use crate::field::Field;
use crate::findings::Findings;
use crate::template::{Pod, PodContext, Template};
use crate::{pod, resources};

const KEYS: &[&str] = &[
    "launcherCreationPolicy",
    "mainContainer",
    "mpiDistribution",
    "mpiImplementation",
    "mpiReplicaSpecs",
    "runLauncherAsWorker",
    "slotsPerWorker",
    "sshAuthMountPath",
];
const V1_ALPHA1: &str = "kubeflow.org/v1alpha1";
const V1: &str = "kubeflow.org/v1";
const V2: &str = "kubeflow.org/v2beta1";

pub(super) fn read(context: &PodContext<'_>, findings: &mut Findings) -> Option<Template> {
    if version(context) == V1_ALPHA1 {
        let mut template = single_template::read(context, findings);
        template.options.gang = Some(gang(context, false));
        return Some(template);
    }
    let spec = context.workload.get("spec");
    let mut mpi = read_settings(&spec, findings);
    let container_name = findings.text(&spec.get("mainContainer")).unwrap_or_default();
    let context = &PodContext { container_name, ..context.clone() };
    let roles = spec.get("mpiReplicaSpecs");
    findings.only(&roles, &["Launcher", "Worker"]);
    let workers = Role::read(&roles.get("Worker"), findings).filter(|role| role.replicas > 0);
    let worker_pod = workers.as_ref().map(|role| read_workers(role, context, findings));
    let launcher = read_launcher_role(&roles.get("Launcher"), findings)?;
    let container = pod::parts(&launcher.template, context).container;
    let runs_ranks = findings.boolean(&spec.get("runLauncherAsWorker")) == Some(true)
        || (version(context) == V1 && resources::has_gpus(&container))
        || workers.is_none();
    if let Some(workers) = &worker_pod {
        mpi.worker_setup = worker_setup(&workers.pod, &container, findings);
    }
    let mut template =
        launcher::read(&launcher.template, context, runs_ranks, worker_pod, findings);

    template.options.gang = Some(gang(context, runs_ranks));
    template.options.mpi = Some(mpi);
    template.spec.run.command = launcher_command(&container, findings).map(OneOrMany::Many);
    template.spec.run.starts_on = Some("first".into());
    let replicas = workers.map_or(0, |role| role.replicas);
    template.spec.replicas.nodes = Some(replicas.saturating_add(runs_ranks.into()));
    template.set_origin("spec.replicas.nodes", &roles.at("Worker.replicas"));
    template.set_origin("spec.kubernetes.mpi.slots", &spec.get("slotsPerWorker"));
    kubeflow::run_policy(&spec, RETRIES_DEFAULT, &mut template, findings);
    // The other versions run the launcher as a Job, which replaces a pod that has failed.
    if version(context) == V1 && !matches!(launcher.restart_policy, Some("OnFailure" | "Always")) {
        Retries::after_losses(template.spec.retry.max.unwrap_or_default()).apply(&mut template);
    }
    Some(template)
}

fn version<'a>(context: &PodContext<'a>) -> &'a str {
    context.workload.get("apiVersion").as_str()
}

fn read_settings(spec: &Field<'_>, findings: &mut Findings) -> RawMpi {
    findings.only(spec, &[KEYS, POLICY_KEYS].concat());
    findings.ignore(&spec.get("sshAuthMountPath"));
    // The launcher always starts after the workers, which both policies allow.
    findings.one_of(&spec.get("launcherCreationPolicy"), &["AtStartup", "WaitForWorkersReady"]);
    let newer = findings.one_of(&spec.get("mpiImplementation"), &["OpenMPI", "Intel", "MPICH"]);
    let older = findings.one_of(&spec.get("mpiDistribution"), &["OpenMPI", "IntelMPI", "MPICH"]);
    let slots = findings.number(&spec.get("slotsPerWorker"));
    RawMpi {
        implementation: newer.or(older).map(|it| it.replace("IntelMPI", "Intel").to_lowercase()),
        slots: slots.map(|slots| u32::try_from(slots).unwrap_or(u32::MAX)),
        worker_setup: Vec::new(),
    }
}

fn read_launcher_role<'a>(field: &Field<'a>, findings: &mut Findings) -> Option<Role<'a>> {
    let Some(role) = Role::read(field, findings) else {
        findings.error(field, "is missing", "an MPIJob needs a launcher that runs `mpirun`");
        return None;
    };
    if role.replicas != 1 {
        findings.error(&field.get("replicas"), "must be 1", "");
    }
    Some(role)
}

fn launcher_command(container: &Field<'_>, findings: &mut Findings) -> Option<Vec<String>> {
    let words = containers::words(container);
    if commands::probes_sshd(&words) || commands::queries_dns(&words) {
        let hint = "remove the wait: the launcher starts when all workers run";
        findings.warn(
            container,
            "may wait forever: the workers have no sshd and no DNS records",
            hint,
        );
    }
    let command = commands::without_sshd(&words);
    if command != words {
        findings.note("the launcher's script runs without the commands that set up sshd");
    }
    (!command.is_empty()).then_some(command)
}

fn read_workers<'a>(
    role: &Role<'a>,
    context: &PodContext<'a>,
    findings: &mut Findings,
) -> RolePod<'a> {
    let pod = pod::parts(&role.template, context);
    containers::ignore_sshd_probes(&pod.container, findings);
    RolePod { template: pods::read(&role.template, context, findings), pod }
}

fn worker_setup(workers: &Pod<'_>, launcher: &Field<'_>, findings: &mut Findings) -> Vec<String> {
    let container = &workers.container;
    let words = containers::words(container);
    let mut field = container.get("command");
    if field.is_empty() {
        field = container.get("args");
        // The older operators replace the arguments of a worker that has no command.
        if words.is_empty() || version(&workers.context) != V2 {
            findings.ignore(&field);
            return Vec::new();
        }
        let hint = "if it prepares something, write that in `command`";
        findings.warn(&field, "the workers do not run the image's entry point", hint);
    }
    let Some(setup) = commands::worker_setup(&words) else {
        let hint =
            "remove it if it only starts sshd, or write `[sh, -c, 'SETUP && sleep infinity']`";
        findings.error(&field, "does not show when a worker is ready for the launcher", hint);
        return Vec::new();
    };
    if setup.is_empty() {
        findings.note("the workers' command only waits for the launcher, so it does not run");
        return setup;
    }
    findings.note("the workers' command runs before the launcher, without sshd and its final wait");
    let directory = container.get("workingDir").as_str();
    if ["", launcher.get("workingDir").as_str()].contains(&directory) {
        return setup;
    }
    let enter = ["/bin/sh", "-c", r#"mkdir -p "$0" && cd "$0" && exec "$@""#, directory];
    enter.into_iter().map(String::from).chain(setup).collect()
}

fn gang(context: &PodContext<'_>, launcher_runs_ranks: bool) -> RawPodGang {
    let stem = pods::host_stem(&context.workload);
    let launcher = format!("{stem}-launcher");
    let mut gang = pods::gang(context, "-worker-");
    gang.subdomain = (version(context) == V2).then_some(stem);
    if launcher_runs_ranks {
        gang.first_host = Some(launcher);
    } else {
        gang.first_services.extend(gang.subdomain.iter().map(|it| format!("{launcher}.{it}")));
        gang.first_services.push(launcher);
    }
    gang
}
