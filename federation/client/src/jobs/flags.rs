//! Flags that describe a job. They set the fields of a job file, and are checked by the same rules.

mod of_script;
mod secrets;
mod spellings;
mod upload;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::env;
use std::path::{self, PathBuf};

use clap::Args;
use federation_slurm::script::{Directives, Overrides, Problem, ResourceOverrides, export_all};
use specs::id::JobName;
use specs::job::JobSpec;
use specs::job::buckets::{is_url, split_path_and_url};
use specs::jobfile::{
    JobFileError, OneOrMany, Path, RawCheckpoint, RawData, RawExpose, RawInput, RawJobFile,
    RawOutputs, RawResume, RawSpec, parse_span,
};

pub(crate) use of_script::FlagLayers;
pub use of_script::{LocalAccess, ScriptFlags};
pub use secrets::add_secret;
use spellings::{GpuAmount, GpuFlag, parse_gpus};
pub use spellings::{parse_memory, parse_time};

#[derive(Debug, Default, Clone, PartialEq, Eq, Args)]
#[command(next_help_heading = "Job options (they override a job file)")]
pub struct JobFlags {
    /// Set by `mark_operands` for the words after `--`.
    #[arg(long, hide = true)]
    pub operands_are_command: bool,
    /// The job's name [default for a script: its file name]
    #[arg(long, short = 'J', alias = "job-name")]
    pub name: Option<JobName>,
    /// Add a label; may be repeated
    #[arg(long, value_parser = parse_label, value_name = "NAME=VALUE")]
    label: Vec<(String, String)>,
    /// GPUs of the whole job, divided evenly among its nodes; 0 for a job without GPUs; also `b200:2`, or `0.5` for a share of one GPU
    #[arg(long, short = 'G', value_parser = parse_gpus, value_name = "N", conflicts_with = "gpus_per_node")]
    gpus: Option<GpuFlag>,
    /// GPUs on each node [default: 1]
    #[arg(long, alias = "gres", value_parser = parse_gpus, value_name = "N")]
    gpus_per_node: Option<GpuFlag>,
    /// Acceptable GPU models, the preferred one first; `blackwell` stands for b200, b300, gb200 and gb300
    #[arg(long, value_delimiter = ',', value_name = "MODEL")]
    model: Vec<String>,
    /// The least memory of each GPU, such as `80Gi`
    #[arg(long, value_parser = parse_memory, value_name = "SIZE")]
    gpu_memory: Option<String>,
    /// CPU architectures that the job runs on: amd64, arm64 or any [default at other sites: those of its image or its uploaded programs]
    #[arg(long, value_delimiter = ',', value_name = "ARCH")]
    arch: Vec<String>,
    /// The lowest CUDA version that the driver must support, such as `13` or `12.8`
    #[arg(long, value_name = "VERSION")]
    cuda: Option<String>,
    /// Keeps each group of this many nodes within one NVLink domain, as far as domains have room
    #[arg(long, value_name = "NODES")]
    segment: Option<u64>,
    /// Number of nodes, or `auto` for the fewest that hold --gpus at the site that runs the job [default: 1]
    #[arg(long, short = 'N', value_parser = parse_nodes, value_name = "N")]
    nodes: Option<NodeCount>,
    /// Run on as few as this many nodes instead of waiting; needs --checkpoint or --resume-scope
    #[arg(long, value_name = "N")]
    min_nodes: Option<u64>,
    /// With --min-nodes, change the size only by multiples of this many nodes [default: 1]
    #[arg(long, value_name = "N")]
    node_step: Option<u64>,
    /// Copies of the command on each node [default: 1]
    #[arg(long, alias = "ntasks-per-node", value_name = "N")]
    tasks_per_node: Option<u64>,
    /// Run the command on `all` nodes, or only on the `first` as sbatch does [default: all]
    #[arg(long, value_name = "NODES")]
    starts_on: Option<String>,
    /// CPU cores on each node
    #[arg(long, value_name = "N")]
    cpus: Option<u64>,
    /// Memory on each node, such as `64Gi`
    #[arg(long, alias = "mem", value_parser = parse_memory, value_name = "SIZE")]
    memory: Option<String>,
    /// Limit for the work folder and /tmp on each node, such as `200Gi`
    #[arg(long, value_parser = parse_memory, value_name = "SIZE")]
    disk: Option<String>,
    /// Share the job's nodes with no other job
    #[arg(long)]
    exclusive: bool,
    /// `host` keeps the node's network and its RDMA devices [default: private; host for a gang]
    #[arg(long, value_name = "MODE")]
    network: Option<String>,
    /// Publish the job's HTTP server on $MASTER_PORT; an account's jobs with one NAME are replicas
    #[arg(long, value_name = "NAME")]
    expose: Option<String>,
    /// With --expose, send requests only while this path succeeds, such as `/health`
    #[arg(long, value_name = "PATH")]
    ready: Option<String>,
    /// With --expose, send `Host: localhost`, for a server that refuses other names, such as Jupyter
    #[arg(long)]
    expose_local_host: bool,
    /// With --expose, pass a visitor's `Authorization` to an app that has its own login
    #[arg(long)]
    expose_own_login: bool,
    /// Time limit, such as `2h` or `1h30m`
    #[arg(long, short = 't', alias = "time-limit", value_parser = parse_time, value_name = "SPAN")]
    time: Option<String>,
    /// Time between SIGTERM and SIGKILL [default: 10s]
    #[arg(long, value_name = "SPAN")]
    grace: Option<String>,
    /// Most restarts without a new checkpoint, after a lost node or site, a GPU fault or a stall [default: 10]
    #[arg(long, value_name = "N")]
    retries: Option<u64>,
    /// Restart an attempt that has no output or other progress for this long, such as `5m`
    #[arg(long, value_name = "SPAN")]
    progress_within: Option<String>,
    /// Send you a message at these events: start, end, fail, stall, requeue, time-limit,
    /// dependency, all or none
    #[arg(long, value_delimiter = ',', value_name = "EVENT")]
    notify: Vec<String>,
    /// The account to charge [default: the submitter]
    #[arg(long, short = 'A')]
    account: Option<String>,
    /// Queue priority, from 0 (lowest) to 100 (highest)
    #[arg(long, value_name = "N")]
    priority: Option<u64>,
    /// The kind of workload: `training`, `simulation`, `service` or `interactive`
    #[arg(long, value_parser = spellings::parse_class)]
    pub class: Option<String>,
    /// Submit an array: `100` or `0-99` for 100 elements, `0-99%4` to run at most 4 at a time; for a Slurm script also `1,5-9:2`
    #[arg(long, short = 'a', value_name = "RANGE")]
    array: Option<String>,
    /// Start after other jobs: `JOB` or `JOB:ok` (exit code 0), `JOB:failed`, `JOB:any`; may be repeated
    #[arg(long, value_delimiter = ',', value_name = "JOB[:CONDITION]")]
    after: Vec<String>,
    /// Run only on the nodes of this reservation
    #[arg(long, value_name = "NAME")]
    reservation: Option<String>,
    /// Use only the Slurm engines of these partitions, separated by commas
    #[arg(long, short = 'p', value_name = "NAME")]
    partition: Option<String>,
    /// Run only at these sites
    #[arg(long, value_delimiter = ',')]
    site: Vec<String>,
    /// Keep the job off these nodes of its site, such as `gpu07,gpu[10-12]`; may be repeated
    #[arg(long, short = 'x', value_name = "NODES")]
    exclude: Vec<String>,
    /// Go to no other site that charges more euros for a GPU-hour, or that publishes no price
    #[arg(long, value_name = "EUROS")]
    max_price: Option<String>,
    /// Run only at the site that the job is submitted to
    #[arg(long)]
    no_spill: bool,
    /// Run in this container image, named as for `docker pull`
    #[arg(long, alias = "container-image", value_name = "IMAGE")]
    image: Option<String>,
    /// Mount a path of the node in the container; `.` is the current directory; may be repeated
    #[arg(long, value_name = "SOURCE:TARGET[:ro]")]
    mount: Vec<String>,
    /// Working directory on the nodes; `.` is the current one [default: a new, empty directory]
    #[arg(long, short = 'D', alias = "chdir", value_name = "DIR")]
    workdir: Option<PathBuf>,
    /// A shell command that each node runs once before the tasks, for example to install packages
    #[arg(long, value_name = "COMMAND")]
    setup: Option<String>,
    /// Upload this folder, and start the job in it; `.gitignore` and `.spillwayignore` apply
    #[arg(long, value_name = "DIR", conflicts_with = "workdir")]
    upload: Option<PathBuf>,
    /// Copy an object or a prefix, `s3://BUCKET/KEY`, to this path in the working directory; may be repeated
    #[arg(long = "input", id = "bucket_input", value_name = "[PATH=]URL")]
    inputs: Vec<String>,
    /// Files and folders in the working directory to keep when the job ends, for `job cp`;
    /// `PATH=s3://BUCKET/KEY` also copies one to a bucket; may be repeated [default for a job with
    /// a work folder: its new and changed files]
    #[arg(long, value_delimiter = ',', value_name = "PATH[=URL]")]
    outputs: Vec<String>,
    /// Keep no files when the job ends
    #[arg(long, conflicts_with = "outputs")]
    no_outputs: bool,
    /// Show a data set from `data push` read-only at PATH in the working directory; without PATH, only its residency rules apply; may be repeated
    #[arg(long, value_name = "NAME[:PATH]")]
    data: Vec<String>,
    /// The file or folder to store as a checkpoint whenever the job touches
    /// `$SPILLWAY_CHECKPOINT_FILE`
    #[arg(long, value_name = "PATH")]
    checkpoint: Option<String>,
    /// The number of checkpoints to keep, for --from-checkpoint [default: 1]
    #[arg(long, value_name = "N")]
    checkpoint_keep: Option<u64>,
    /// Do not send the outputs with each checkpoint; the next attempt starts without them
    #[arg(long)]
    no_checkpoint_outputs: bool,
    /// Files in the checkpoint's folder that may change at any time, besides `*.log`, `*.csv`, `*.jsonl` and `*tfevents*`; may be repeated
    #[arg(long, value_name = "PATTERN")]
    checkpoint_log: Vec<String>,
    /// Each node saves a shard, and writes the same label to `$SPILLWAY_CHECKPOINT_FILE`
    #[arg(long)]
    checkpoint_sharded: bool,
    /// The shards that each node of the next attempt gets [default: all]
    #[arg(long, value_name = "SHARDS", value_parser = ["all", "own"])]
    checkpoint_restore: Option<String>,
    /// The job saves when it is stopped, and can resume at the same `site`, or anywhere in the `federation`
    #[arg(long, value_name = "SCOPE", value_parser = ["site", "federation"])]
    resume_scope: Option<String>,
    /// Copy the standard output to this file on the node, or on a mount of the container; `%j` is the job's id, `%x` its name, `%a` the array index
    #[arg(long, value_name = "FILE")]
    stdout: Option<String>,
    /// Copy the standard error to this file on the node
    #[arg(long, value_name = "FILE")]
    stderr: Option<String>,
    /// Set a variable; without a value, copy it from this environment; may be repeated
    #[arg(long, short = 'e', value_parser = parse_variable, value_name = "NAME[=VALUE]")]
    env: Vec<Variable>,
    /// Give the job a secret from `secret set`: as the variable NAME, as another with `NAME,env=VARIABLE`, or as a file in `$SPILLWAY_SECRETS_DIR` with `NAME,file=FILE`; may be repeated
    #[arg(long, value_name = "NAME")]
    secret: Vec<String>,
    /// `ALL` copies this environment, except for variables that the job or Spillway sets, and those of this session, such as HOME, USER, TMPDIR, DISPLAY and SSH_AUTH_SOCK
    #[arg(long, value_parser = ["ALL", "NONE"], ignore_case = true, value_name = "WHICH")]
    export: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeCount {
    Fixed(u64),
    Auto,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ArrayRange {
    count: u64,
    running_max: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Variable {
    name: String,
    /// None for the value in this process.
    value: Option<String>,
}

impl JobFlags {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The job that `file` describes once the flags are applied to it.
    pub fn convert(&self, mut file: RawJobFile) -> Result<JobSpec, JobFileError> {
        self.apply(&mut file)?;
        let spec = JobSpec::try_from(file)?;
        self.check_workdir(&spec)?;
        Ok(spec)
    }

    fn apply(&self, file: &mut RawJobFile) -> Result<(), JobFileError> {
        if let Some(name) = &self.name {
            file.metadata.name = name.to_string();
        }
        file.metadata.labels.extend(self.label.iter().cloned());
        self.set_resources(&mut file.spec)?;
        self.set_scheduling(&mut file.spec)?;
        self.set_files(&mut file.spec)?;
        self.set_command(&mut file.spec)
    }

    /// A relative `--workdir` means a directory of this machine. Without a mount, a container would
    /// get an empty one of that name.
    fn check_workdir(&self, spec: &JobSpec) -> Result<(), JobFileError> {
        let is_relative = self.workdir.as_ref().is_some_and(|path| path.is_relative());
        let is_mounted =
            spec.container.as_ref().is_none_or(|it| it.mount_at(&spec.workdir).is_some());
        if !is_relative || is_mounted {
            return Ok(());
        }
        let reason = format!("`{}` is not mounted in the container", spec.workdir);
        Err(JobFileError::new(Path::of("spec.run.workdir"), reason)
            .with_hint("add `--mount .`, or name an absolute path in the image"))
    }

    /// True if no flag gives the job files in its working directory.
    pub fn starts_in_empty_dir(&self) -> bool {
        self.upload.is_none()
            && self.data.iter().all(|text| !text.contains(':'))
            && self.workdir.is_none()
            && self.image.is_none()
    }

    /// True if a flag says in which folder the job starts.
    pub fn has_own_folder(&self) -> bool {
        self.upload.is_some() || self.workdir.is_some()
    }

    pub fn has_upload(&self) -> bool {
        self.upload.is_some()
    }

    pub fn names_data_set(&self, name: &str) -> bool {
        self.data.iter().any(|text| data_entry(text).name == name)
    }

    /// Adds the variables of `--export ALL`.
    pub fn export_to(&self, spec: &mut JobSpec) -> Result<(), Problem> {
        if !self.export.as_ref().is_some_and(|which| which.eq_ignore_ascii_case("ALL")) {
            return Ok(());
        }
        export_all(spec, &environment())
    }

    fn set_resources(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        let overrides = self.resources();
        let has_directives = spec.slurm.script.as_ref().is_some_and(|it| it.resources.is_some());
        if !has_directives || self.nodes == Some(NodeCount::Auto) {
            self.set_shape(spec)?;
        } else if overrides != ResourceOverrides::default() {
            overrides.apply(spec)?;
        }
        set(&mut spec.replicas.min, self.min_nodes);
        set(&mut spec.replicas.step, self.node_step);
        set(&mut spec.resources.disk, self.disk.clone());
        if let Some(own) = spec.kubernetes.as_mut().and_then(|pod| pod.resources.as_mut()) {
            // A flag is both a request and a limit, even if it repeats the file's amount.
            for amounts in [&mut own.requests, &mut own.limits] {
                amounts.cpu_milli.take_if(|_| self.cpus.is_some());
                amounts.memory.take_if(|_| self.memory.is_some());
                amounts.disk.take_if(|_| self.disk.is_some());
            }
        }
        self.set_gpu_details(spec, has_directives)?;
        set(&mut spec.resources.gpus.memory, self.gpu_memory.clone());
        if !self.arch.is_empty() {
            spec.placement.arch = Some(OneOrMany::Many(self.arch.clone()));
        }
        set(&mut spec.placement.cuda, self.cuda.clone());
        set(&mut spec.placement.topology.group_size, self.segment);
        Ok(())
    }

    fn gpu_flag(&self) -> Option<&GpuFlag> {
        self.gpus.as_ref().or(self.gpus_per_node.as_ref())
    }

    fn total_gpus(&self) -> Option<u64> {
        self.gpus.as_ref()?.whole()
    }

    fn node_gpus(&self) -> Option<u64> {
        self.gpus_per_node.as_ref()?.whole()
    }

    /// Sets the models, and the share of a GPU.
    fn set_gpu_details(
        &self,
        spec: &mut RawSpec,
        has_directives: bool,
    ) -> Result<(), JobFileError> {
        let gpus = &mut spec.resources.gpus;
        let named = self.gpu_flag().and_then(|flag| flag.model.clone());
        if named.is_some() && !self.model.is_empty() {
            let reason = "the model is also named before the number of GPUs";
            return Err(JobFileError::new(Path::of("spec.resources.gpus.model"), reason));
        }
        let models = named.map_or_else(|| self.model.clone(), |model| vec![model]);
        if !models.is_empty() {
            gpus.model = Some(OneOrMany::Many(models));
        }
        let Some(GpuAmount::Milli(milli)) = self.gpu_flag().map(|flag| flag.amount) else {
            return Ok(());
        };
        if has_directives || self.nodes.is_some_and(|nodes| nodes != NodeCount::Fixed(1)) {
            let reason = "a share of a GPU needs a job with one node, and without `#SBATCH` lines";
            return Err(JobFileError::new(Path::of("spec.resources.gpus.count"), reason));
        }
        gpus.count = None;
        gpus.total = None;
        gpus.milli = Some(milli);
        Ok(())
    }

    fn set_shape(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        set(&mut spec.replicas.nodes, self.fixed_nodes());
        set(&mut spec.replicas.tasks_per_node, self.tasks_per_node);
        set(&mut spec.resources.cpus, self.cpus);
        set(&mut spec.resources.memory, self.memory.clone());
        if self.nodes == Some(NodeCount::Auto) {
            return self.set_total(spec);
        }
        spec.resources.gpus.total.take_if(|_| self.gpus_per_node.is_some());
        if spec.resources.gpus.total.is_some() {
            set(&mut spec.resources.gpus.total, self.total_gpus());
            return Ok(());
        }
        let count = match self.total_gpus() {
            Some(total) => Some(gpus_per_node(total, spec.replicas.nodes.unwrap_or(1))?),
            None => self.node_gpus(),
        };
        if count.is_some() {
            spec.resources.gpus.count = count;
            spec.resources.gpus.milli = None;
        }
        Ok(())
    }

    /// Without --gpus, the total is that of the job file.
    fn set_total(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        let gpus = &mut spec.resources.gpus;
        let nodes = spec.replicas.nodes.take().unwrap_or(1);
        let of_file = gpus.count.take().map(|count| count.saturating_mul(nodes));
        gpus.total = self.total_gpus().or(gpus.total).or(of_file);
        gpus.milli.take_if(|_| self.gpus.is_some());
        if gpus.total.is_some() && self.gpus_per_node.is_none() {
            return Ok(());
        }
        let reason = "`auto` needs the GPUs of the whole job, and none for each node";
        Err(JobFileError::new(Path::of("spec.replicas.nodes"), reason)
            .with_hint("write `--gpus 8 --nodes auto`"))
    }

    fn fixed_nodes(&self) -> Option<u64> {
        match self.nodes? {
            NodeCount::Fixed(nodes) => Some(nodes),
            NodeCount::Auto => None,
        }
    }

    fn set_scheduling(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        set(&mut spec.time.limit, self.time.clone());
        set(&mut spec.time.grace, self.grace.clone());
        set(&mut spec.retry.max, self.retries);
        if !self.notify.is_empty() {
            spec.notify = Some(OneOrMany::Many(self.notify.clone()));
        }
        if let Some(within) = &self.progress_within {
            spec.progress.get_or_insert_default().within = Some(within.clone());
        }
        if let Some(scope) = self.resume_scope.clone() {
            let min_run = spec.resume.take().and_then(|resume| resume.min_run);
            spec.resume = Some(RawResume { scope, min_run });
        }
        set(&mut spec.account, self.account.clone());
        set(&mut spec.priority, self.priority);
        set(&mut spec.class, self.class.clone());
        set(&mut spec.placement.exclusive, self.exclusive.then_some(true));
        set(&mut spec.placement.spill, self.no_spill.then_some(false));
        set(&mut spec.reservation, self.reservation.clone());
        if !self.after.is_empty() {
            spec.after = Some(OneOrMany::Many(self.after.clone()));
        }
        if !self.site.is_empty() {
            spec.placement.sites = Some(self.site.clone());
        }
        if !self.exclude.is_empty() {
            spec.placement.exclude.clone_from(&self.exclude);
        }
        set(&mut spec.placement.max_price, self.max_price.clone());
        set(&mut spec.slurm.partition, self.partition.clone());
        if let Some(text) = &self.array {
            let array = parse_array(text)
                .map_err(|why| JobFileError::new(Path::of("spec.array.count"), why))?;
            spec.array.count = Some(array.count);
            set(&mut spec.array.max_running, array.running_max);
        }
        Ok(())
    }

    fn set_files(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        if let Some(folder) = &self.upload {
            spec.run.workdir.clear();
            // A rerun with another folder must not write back into that of its original.
            if spec.slurm.script.as_ref().is_some_and(|script| script.upload_path.is_some()) {
                upload::place_script(folder, spec)?;
            }
            spec.inputs.retain(|input| input.job.is_some() || input.to.as_deref() != Some("."));
            let from = absolute(folder, "spec.inputs")?;
            spec.inputs.push(RawInput { job: None, from, to: Some(".".into()) });
        }
        let inputs = self.inputs.iter().map(|value| bucket_input(value));
        let inputs = inputs.collect::<Result<Vec<_>, _>>()?;
        spec.inputs.retain(|old| !inputs.iter().any(|new| new.replaces(old)));
        spec.inputs.extend(inputs);
        if !self.outputs.is_empty() || self.no_outputs {
            spec.outputs = Some(RawOutputs::from_flags(&self.outputs));
        }
        if self.data.iter().any(|text| is_url(text) || data_entry(text).name.contains(['=', '@'])) {
            return Err(JobFileError::new(Path::of("spec.data"), "is not `ACCOUNT/NAME[:PATH]`")
                .with_hint("a job gets the current version; for a bucket, use --input"));
        }
        spec.data.retain(|entry| !self.names_data_set(&entry.name));
        spec.data.extend(self.data.iter().map(|text| data_entry(text)));
        self.set_checkpoint(spec)
    }

    fn set_checkpoint(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        if let Some(path) = &self.checkpoint {
            spec.checkpoint.get_or_insert_default().path.clone_from(path);
        }
        if !self.checkpoint_log.is_empty() {
            let logs = OneOrMany::Many(self.checkpoint_log.clone());
            checkpoint_of(spec, "logs")?.logs = Some(logs);
        }
        if self.checkpoint_keep.is_some() {
            checkpoint_of(spec, "keep")?.keep = self.checkpoint_keep;
        }
        if self.no_checkpoint_outputs {
            checkpoint_of(spec, "outputs")?.outputs = Some(false);
        }
        if self.checkpoint_sharded {
            checkpoint_of(spec, "sharded")?.sharded = Some(true);
        }
        if let Some(restore) = &self.checkpoint_restore {
            let checkpoint = checkpoint_of(spec, "restore")?;
            checkpoint.restore = Some(restore.clone());
            checkpoint.common.take_if(|_| restore == "all");
        }
        Ok(())
    }

    fn set_command(&self, spec: &mut RawSpec) -> Result<(), JobFileError> {
        set(&mut spec.network, self.network.clone());
        RawExpose::set(&mut spec.expose, self.expose.as_deref(), self.ready.as_deref());
        let [local_host, own_login] =
            [self.expose_local_host, self.expose_own_login].map(|flag| flag.then_some(true));
        RawExpose::set_headers(&mut spec.expose, local_host, own_login);
        set(&mut spec.run.starts_on, self.starts_on.clone());
        set(&mut spec.run.setup, self.setup.clone().map(OneOrMany::One));
        set(&mut spec.run.image, self.image.clone());
        for mount in &self.mount {
            spec.run.mounts.push(absolute_mount(mount)?);
        }
        for secret in &self.secret {
            add_secret(spec, secret)?;
        }
        for Variable { name, value } in &self.env {
            let value = value.clone().map_or_else(|| own_variable(name), Ok)?;
            spec.run.env.insert(name.clone(), value);
            spec.run.shell_credentials.retain(|other| other != name);
        }
        if let Some(workdir) = &self.workdir {
            spec.run.workdir = absolute(workdir, "spec.run.workdir")?;
        }
        let has_files = !spec.inputs.is_empty()
            || (spec.outputs.is_some() && !self.no_outputs)
            || spec.checkpoint.is_some()
            || spec.data.iter().any(|entry| entry.to.is_some());
        let workdir = if has_files { ".".to_owned() } else { spec.run.workdir.clone() };
        if let Some(pattern) = &self.stdout {
            spec.run.stdout = output_pattern(pattern, &workdir, "spec.run.stdout")?;
        }
        if let Some(pattern) = &self.stderr {
            spec.run.stderr = output_pattern(pattern, &workdir, "spec.run.stderr")?;
        }
        Ok(())
    }

    fn flag_for(&self, path: &Path) -> Option<String> {
        for Variable { name, .. } in &self.env {
            if *path == Path::of("spec.run.env").key(name) {
                return Some(format!("--env {name}"));
            }
        }
        for (name, _) in &self.label {
            if *path == Path::of("metadata.labels").key(name) {
                return Some(format!("--label {name}"));
            }
        }
        let path = path.to_string();
        self.flag_for_field(path.split('[').next().unwrap_or_default())
    }

    fn flag_for_field(&self, field: &str) -> Option<String> {
        let (flag, is_given) = match field {
            "spec.resources.gpus.total" if self.nodes.is_some() => ("--nodes", true),
            "spec.resources.gpus.count" if self.gpus_per_node.is_some() => {
                ("--gpus-per-node", true)
            }
            "spec.resources.gpus.count" | "spec.resources.gpus.total" => {
                ("--gpus", self.gpus.is_some())
            }
            "spec.resources.gpus.memory" => ("--gpu-memory", self.gpu_memory.is_some()),
            "spec.placement.arch" => ("--arch", !self.arch.is_empty()),
            "spec.placement.topology.groupSize" => ("--segment", self.segment.is_some()),
            "spec.placement.cuda" => ("--cuda", self.cuda.is_some()),
            "spec.resources.gpus.model" if self.model.is_empty() => {
                ("--gpus", self.gpu_flag().is_some_and(|flag| flag.model.is_some()))
            }
            "spec.resources.gpus.model" => ("--model", true),
            "spec.resources.cpus" => ("--cpus", self.cpus.is_some()),
            "spec.resources.memory" | "spec.slurm.script.resources.memory" => {
                ("--memory", self.memory.is_some())
            }
            "spec.resources.disk" => ("--disk", self.disk.is_some()),
            "spec.replicas.nodes" => ("--nodes", self.nodes.is_some()),
            "spec.replicas.min" => ("--min-nodes", self.min_nodes.is_some()),
            "spec.replicas.step" => ("--node-step", self.node_step.is_some()),
            "spec.resume" => ("--resume-scope", self.resume_scope.is_some()),
            "spec.replicas.tasksPerNode" => ("--tasks-per-node", self.tasks_per_node.is_some()),
            "spec.time.limit" => ("--time", self.time.is_some()),
            "spec.time.grace" => ("--grace", self.grace.is_some()),
            "spec.retry.max" => ("--retries", self.retries.is_some()),
            "spec.progress.within" => ("--progress-within", self.progress_within.is_some()),
            "spec.notify" => ("--notify", !self.notify.is_empty()),
            "spec.account" => ("--account", self.account.is_some()),
            "spec.priority" => ("--priority", self.priority.is_some()),
            "spec.class" => ("--class", self.class.is_some()),
            "spec.array.count" | "spec.array.maxRunning" => ("--array", self.array.is_some()),
            "spec.placement.sites" => ("--site", !self.site.is_empty()),
            "spec.placement.maxPrice" => ("--max-price", self.max_price.is_some()),
            "spec.run.startsOn" => ("--starts-on", self.starts_on.is_some()),
            "spec.run.setup" => ("--setup", self.setup.is_some()),
            "spec.network" => ("--network", self.network.is_some()),
            "spec.expose.name" => ("--expose", self.expose.is_some()),
            "spec.expose.ready" => ("--ready", self.ready.is_some()),
            "spec.run.image" => ("--image", self.image.is_some()),
            "spec.run.mounts" => ("--mount", !self.mount.is_empty()),
            "spec.run.workdir" => ("--workdir", self.workdir.is_some()),
            "spec.run.stdout" => ("--stdout", self.stdout.is_some()),
            "spec.run.stderr" => ("--stderr", self.stderr.is_some()),
            "spec.inputs" if !self.inputs.is_empty() => ("--input", true),
            "spec.inputs" => ("--upload", self.upload.as_deref().and_then(as_url).is_some()),
            "spec.slurm.script.uploadPath" => ("--upload", self.has_upload()),
            "spec.outputs" => ("--outputs", !self.outputs.is_empty()),
            "spec.checkpoint.path" => ("--checkpoint", self.checkpoint.is_some()),
            "spec.checkpoint.keep" => ("--checkpoint-keep", self.checkpoint_keep.is_some()),
            "spec.checkpoint.outputs" => ("--no-checkpoint-outputs", self.no_checkpoint_outputs),
            "spec.checkpoint.logs" => ("--checkpoint-log", !self.checkpoint_log.is_empty()),
            "spec.checkpoint.sharded" => ("--checkpoint-sharded", self.checkpoint_sharded),
            "spec.checkpoint.restore" => {
                ("--checkpoint-restore", self.checkpoint_restore.is_some())
            }
            "spec.data" => ("--data", !self.data.is_empty()),
            "spec.secrets" => ("--secret", !self.secret.is_empty()),
            "spec.after" => ("--after", !self.after.is_empty()),
            "spec.slurm.partition" => ("--partition", self.partition.is_some()),
            "spec.reservation" => ("--reservation", self.reservation.is_some()),
            _ => return None,
        };
        is_given.then(|| flag.to_owned())
    }
}

impl Overrides for JobFlags {
    fn directives(&self, directives: &mut Directives) {
        let limit = self.time.as_deref().and_then(parse_span);
        let options = [
            ("job-name", self.name.as_ref().map(JobName::to_string)),
            ("time", limit.map(|limit| format!("0:{}", limit.0 / 1_000))),
            ("export", self.export.clone()),
            ("array", self.array.as_deref().map(array_indexes)),
            ("reservation", self.reservation.as_ref().map(|_| String::new())),
            ("output", self.stdout.as_ref().map(|_| String::new())),
            ("error", self.stderr.as_ref().map(|_| String::new())),
            ("nice", self.priority.map(|_| "0".into())),
        ];
        for (name, value) in options {
            let Some(value) = value else { continue };
            directives.set(name, value);
        }
    }

    fn resources(&self) -> ResourceOverrides {
        ResourceOverrides {
            nodes: self.fixed_nodes(),
            tasks_per_node: self.tasks_per_node,
            gpus: self.total_gpus(),
            gpus_per_node: self.node_gpus(),
            cpus: self.cpus,
            memory: self.memory.clone(),
            is_exclusive: self.exclusive,
        }
    }

    fn keeps_files(&self) -> bool {
        self.has_upload()
    }

    fn convert(&self, mut file: RawJobFile) -> Result<JobSpec, JobFileError> {
        if let Some(folder) = &self.upload {
            upload::place_script(folder, &mut file.spec)?;
        }
        Self { array: None, ..self.clone() }.convert(file)
    }

    fn flag_for(&self, path: &Path) -> Option<String> {
        Self::flag_for(self, path)
    }
}

/// The variables of this process, with U+FFFD for bytes that are not UTF-8.
pub(crate) fn environment() -> BTreeMap<String, String> {
    let variables = env::vars_os();
    variables
        .map(|(name, value)| (name.display().to_string(), value.display().to_string()))
        .collect()
}

pub fn data_entry(text: &str) -> RawData {
    let (name, to) =
        text.split_once(':').map_or((text, None), |(name, to)| (name, Some(to.into())));
    RawData { name: name.into(), to, size: None }
}

fn checkpoint_of<'a>(
    spec: &'a mut RawSpec,
    field: &str,
) -> Result<&'a mut RawCheckpoint, JobFileError> {
    let path = Path::of("spec.checkpoint").key(field);
    spec.checkpoint.as_mut().ok_or(JobFileError::new(path, "needs --checkpoint"))
}

fn set<T>(field: &mut Option<T>, flag: Option<T>) {
    if flag.is_some() {
        *field = flag;
    }
}

fn gpus_per_node(total: u64, nodes: u64) -> Result<u64, JobFileError> {
    // Zero nodes are refused with the other limits.
    let nodes = nodes.max(1);
    if total.is_multiple_of(nodes) {
        return Ok(total / nodes);
    }
    let reason = format!("a total of {total} cannot be divided evenly among {nodes} nodes");
    Err(JobFileError::new(Path::of("spec.resources.gpus.count"), reason)
        .with_hint(format!("for {total} on each node, use --gpus-per-node {total}")))
}

fn bucket_input(value: &str) -> Result<RawInput, JobFileError> {
    if let Some((to, from)) = split_path_and_url(value) {
        return Ok(RawInput { job: None, from: from.into(), to: Some(to.into()) });
    }
    if !is_url(value) {
        return Err(JobFileError::new(Path::of("spec.inputs"), "is not `[PATH=]s3://BUCKET/KEY`")
            .with_hint("send local files with --upload"));
    }
    Ok(RawInput { job: None, from: value.into(), to: None })
}

fn as_url(path: &path::Path) -> Option<&str> {
    path.to_str().filter(|text| is_url(text))
}

/// Resolves a path against the current directory. `field` is the field that errors name. A URL stays as
/// it is, so that the conversion recognizes it.
fn absolute(path: &path::Path, field: &str) -> Result<String, JobFileError> {
    if let Some(url) = as_url(path) {
        return Ok(url.to_owned());
    }
    let path = path::absolute(path).map_err(|error| {
        JobFileError::new(Path::of(field), format!("cannot read the current directory: {error}"))
    })?;
    let text = path.into_os_string().into_string();
    text.map_err(|_| JobFileError::new(Path::of(field), "the path is not valid UTF-8"))
}

/// A relative path is below the job's working directory if it has one, and below the current
/// directory otherwise.
fn output_pattern(pattern: &str, workdir: &str, field: &str) -> Result<String, JobFileError> {
    if pattern.is_empty()
        || pattern.starts_with(['/', '~'])
        || is_url(pattern)
        || !workdir.is_empty()
    {
        return Ok(pattern.to_owned());
    }
    let current = absolute(path::Path::new("."), field)?;
    Ok(format!("{}/{pattern}", current.trim_end_matches('/').replace('%', "%%")))
}

/// Resolves a relative source against the current directory, as `docker run --volume` does.
fn absolute_mount(text: &str) -> Result<String, JobFileError> {
    let (source, rest) = text.split_at(text.find(':').unwrap_or(text.len()));
    if source != "." && !source.starts_with("./") {
        return Ok(text.to_owned());
    }
    Ok(absolute(path::Path::new(source), "spec.run.mounts")? + rest)
}

pub fn parse_label(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let pair = pair.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pair.ok_or_else(|| "write it as `team=vision`".to_owned())
}

fn parse_nodes(text: &str) -> Result<NodeCount, String> {
    if text == "auto" {
        return Ok(NodeCount::Auto);
    }
    text.parse().map(NodeCount::Fixed).map_err(|_| "write a whole number, or `auto`".into())
}

fn parse_variable(text: &str) -> Result<Variable, Infallible> {
    let (name, value) =
        text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
    Ok(Variable { name: name.to_owned(), value: value.map(str::to_owned) })
}

fn own_variable(name: &str) -> Result<String, JobFileError> {
    env::var(name).map_err(|error| {
        let reason = match error {
            env::VarError::NotPresent => format!("it is not set; write `{name}=VALUE`"),
            env::VarError::NotUnicode(_) => "its value is not valid UTF-8".to_owned(),
        };
        JobFileError::new(Path::of("spec.run.env").key(name), reason)
    })
}

fn parse_array(text: &str) -> Result<ArrayRange, String> {
    let (range, running_max) = match text.split_once('%') {
        Some((range, limit)) => (range, Some(parse_array_number(limit)?)),
        None => (text, None),
    };
    let Some((first, last)) = range.split_once('-') else {
        return Ok(ArrayRange { count: parse_array_number(range)?, running_max });
    };
    let first = parse_array_number(first)?;
    if parse_array_number(last).is_ok_and(|last| last < first) {
        return Err("the range ends before it starts; write `0-7` for 8 elements".into());
    }
    if first != 0 {
        return Err(format!(
            "elements are numbered from 0; start the range at 0, and add {first} to \
             SPILLWAY_ARRAY_INDEX in the script"
        ));
    }
    Ok(ArrayRange { count: parse_array_number(last)?.saturating_add(1), running_max })
}

/// The indexes for a batch script. A plain number is a count here too, unlike in a directive.
fn array_indexes(text: &str) -> String {
    let (range, limit) = text.split_at(text.find('%').unwrap_or(text.len()));
    match range.parse::<u64>() {
        Ok(count @ 1..) => format!("0-{}{limit}", count - 1),
        Ok(0) => String::new(),
        Err(_) => text.to_owned(),
    }
}

fn parse_array_number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "write it as `100`, `0-99` or `0-99%4`".to_owned())
}
