//! Reads whole MPIJobs.

use specs::job::JobSpec;
use specs::job::pod::mpi::MpiImplementation;

use crate::ManifestReading;

const GPU: &str = "resources: {limits: {nvidia.com/gpu: 2}}";

/// Fields that are added to a minimal MPIJob.
#[derive(Default, Clone, Copy)]
struct Additions<'a> {
    version: Option<&'a str>,
    spec: &'a str,
    launcher_pod: &'a str,
    launcher: &'a str,
    worker_pod: &'a str,
    worker: &'a str,
}

impl Additions<'_> {
    fn text(self) -> String {
        let Self { version, spec, launcher_pod, launcher, worker_pod, worker } = self;
        let version = version.unwrap_or("v2beta1");
        format!(
            "apiVersion: kubeflow.org/{version}
kind: MPIJob
metadata: {{name: pi}}
spec:
  {spec}
  mpiReplicaSpecs:
    Launcher:
      template:
        spec:
          {launcher_pod}
          containers: [{{name: a, image: pi, command: [mpirun, -x, LEVEL, pi], {launcher}}}]
    Worker:
      replicas: 3
      template:
        spec:
          {worker_pod}
          containers: [{{name: b, image: pi, {GPU}, {worker}}}]
"
        )
    }

    fn read(self) -> ManifestReading {
        crate::testing::read(&self.text())
    }

    fn job(self) -> JobSpec {
        let reading = self.read();
        reading.spec.unwrap_or_else(|| panic!("{:?}", reading.errors))
    }

    fn assert_refused(self, reason: &str) {
        let errors = format!("{:?}", self.read().errors);
        assert!(errors.contains(reason), "{errors}");
    }
}

#[test]
fn fields_for_sshd_or_the_launchers_pod_do_not_keep_the_job_at_home() {
    let job = Additions {
        spec: "slotsPerWorker: 2\n  mpiImplementation: Intel",
        launcher_pod: "nodeSelector: {pool: cpu}\n          initContainers: [{name: w, image: b, command: [sleep, '5']}]",
        launcher: "resources: {limits: {cpu: 64}}",
        worker: "command: [/usr/sbin/sshd, -De], livenessProbe: {tcpSocket: {port: 22}}",
        ..Additions::default()
    }
    .job();
    assert!(job.placement.spill && job.launch.starts_on_first);
    assert_eq!([job.nodes, job.gpus_per_node.0, job.needs.cpu_milli], [3, 2, 0]);
    assert_eq!(job.command[0], "mpirun");
    let mpi = job.pod.unwrap().mpi.unwrap();
    assert_eq!(mpi.implementation, MpiImplementation::Intel);
    assert!(mpi.slots == 2 && mpi.worker_setup.is_empty());
}

#[test]
fn a_launcher_that_runs_ranks_is_a_further_node() {
    let with_gpus = Additions { launcher: GPU, ..Additions::default() };
    assert_eq!(with_gpus.job().nodes, 3);
    assert_eq!(Additions { version: Some("v1"), ..with_gpus }.job().nodes, 4);
    let job = Additions { spec: "runLauncherAsWorker: true", ..with_gpus }.job();
    assert_eq!(job.nodes, 4);
    assert_eq!(job.pod.unwrap().gang.unwrap().host_name(1), "pi-worker-0");
}

#[test]
fn a_command_of_the_workers_runs_or_is_refused() {
    let worker = "command: [sh, -c, 'pip install a && sshd -D']";
    let job = Additions { worker, ..Additions::default() }.job();
    assert_eq!(job.pod.unwrap().mpi.unwrap().worker_setup[2], "pip install a && exec true");
    Additions { worker: "command: [/start.sh]", ..Additions::default() }.assert_refused("ready");
}

#[test]
fn a_variable_may_differ_only_if_the_launcher_exports_it() {
    let worker = "env: [{name: LEVEL, value: low}, {name: MODE, value: fast}]";
    let launcher = "env: [{name: LEVEL, value: high}, {name: CUDA_VISIBLE_DEVICES, value: ''}]";
    let job = Additions { launcher, worker, ..Additions::default() }.job();
    assert!(job.env.values().eq(["high", "fast"]) && job.pod.unwrap().variables.is_empty());
    let launcher = "env: [{name: MODE, value: slow}]";
    Additions { launcher, worker, ..Additions::default() }.assert_refused("`MODE` has another");
}

#[test]
fn an_init_container_of_the_launcher_may_fill_only_a_private_volume() {
    let private = "initContainers: [{name: clone, image: git, volumeMounts: [{name: v, mountPath: /v}]}]\n          volumes: [{name: v, emptyDir: {}}]";
    let worker_pod = "initContainers: [{name: unpack, image: tar}]";
    let both = Additions { launcher_pod: private, worker_pod, ..Additions::default() };
    let passed = both.job().pod.unwrap().passed;
    assert!(passed.contains("clone") && passed.contains("unpack"), "{passed}");
    let shared = private.replace("emptyDir: {}", "persistentVolumeClaim: {claimName: c}");
    Additions { launcher_pod: &shared, ..both }.assert_refused("shared volume");
}

#[test]
fn only_a_launcher_that_calls_mpi_may_name_another_image() {
    let text = Additions::default().text().replacen("image: pi", "image: other", 1);
    let reading = crate::testing::read(&text);
    assert!(format!("{:?}", reading.warnings).contains("workers' image"));
    assert!(!reading.spec.unwrap().container.unwrap().image.contains("other"));
    assert!(crate::testing::read(&text.replace("mpirun", "/run.sh")).spec.is_none());
}

#[test]
fn a_single_template_gives_each_gpu_or_cpu_a_slot() {
    for (size, expected) in [
        ("replicas: 3", Some([3, 2, 2])),
        ("gpus: 16", Some([2, 8, 8])),
        ("gpus: 4, slotsPerWorker: 1", Some([1, 4, 1])),
        (
            "processingUnits: 6, processingUnitsPerNode: 3, processingResourceType: cpu",
            Some([2, 2, 3]),
        ),
        ("gpus: 12", None),
        ("gpus: 8, gpusPerNode: 0", None),
        ("gpus: 8, replicas: 2", None),
    ] {
        let text = format!(
            "apiVersion: kubeflow.org/v1alpha1
kind: MPIJob
metadata: {{name: pi}}
spec: {{{size}, template: {{spec: {{containers: [{{name: a, image: pi, {GPU}}}]}}}}}}"
        );
        let job = crate::testing::read(&text).spec;
        let shape =
            job.map(|it| [it.nodes, it.gpus_per_node.0, it.pod.unwrap().mpi.unwrap().slots]);
        assert_eq!(shape, expected, "{size}");
    }
}
