//! Opens the files of `--output`, `--error` and `--input`.
//!
//! All streams pass through `srun`, which adds the labels. A file on another node is read or written
//! by `cat` there, with the job's own permissions and outside any container of the step.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use fabric_quic::env::Env;
use federation_slurm::step::{JobStep, StepJob, StepRequest, StepTask, StreamTarget, file_name};
use parking_lot::Mutex;
use rustix::fs::Mode;
use rustix::process::umask;
use specs::shell::single_quoted_bytes;

use super::command::shell_command;
use super::console::{report, spawn};
use crate::remote_shell::channel::{CHUNK_BYTES, Channel, Chunk, GangAccess, Packet, PacketSender};
use crate::remote_shell::client::{self, Target};

/// `cat` has to outlive the signals that are meant for the tasks.
const IGNORE_SIGNALS: &str = "trap '' HUP INT QUIT ABRT USR1 USR2 ALRM TERM XCPU";

pub(super) type SharedOutput = Arc<Mutex<dyn Write + Send>>;

pub(super) struct TaskOutputs {
    pub stdout: SharedOutput,
    pub stderr: SharedOutput,
}

/// Each of the tasks gets all of the source.
pub(super) struct InputFeed {
    pub source: Box<dyn Read + Send>,
    pub ranks: Vec<u32>,
}

pub(super) struct StepStreams {
    /// The list is ordered by rank.
    pub outputs: Vec<TaskOutputs>,
    pub inputs: Vec<InputFeed>,
}

pub(super) struct StepStreamOpener<'a> {
    pub env: &'a Env,
    pub access: &'a GangAccess,
    pub job: &'a StepJob,
    pub request: &'a StepRequest,
    pub step: &'a JobStep,
    /// The working directory of the tasks.
    pub directory: &'a Path,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StreamFile {
    /// It is absent for the node of `srun`.
    host: Option<String>,
    path: PathBuf,
}

/// Dropping this waits until the node has written everything.
struct RemoteWriter {
    sender: PacketSender,
    copier: Option<JoinHandle<()>>,
}

impl StepStreamOpener<'_> {
    pub(super) fn open(&self) -> Result<StepStreams, String> {
        let count = self.step.tasks.len();
        let output = self.request.value("output");
        let error = StreamTarget::of(self.request.value("error").or(output), count);
        let output = StreamTarget::of(output, count);
        let mut files = BTreeMap::new();
        let mut outputs = Vec::new();
        for task in &self.step.tasks {
            outputs.push(TaskOutputs {
                stdout: self.output(output, task, shared(io::stdout()), &mut files)?,
                stderr: self.output(error, task, shared(io::stderr()), &mut files)?,
            });
        }
        let inputs = self.inputs(StreamTarget::of(self.request.value("input"), count))?;
        Ok(StepStreams { outputs, inputs })
    }

    fn file(&self, target: StreamTarget<'_>, task: &StepTask) -> Option<StreamFile> {
        let (StreamTarget::SharedFile(pattern) | StreamTarget::NodeFile(pattern)) = target else {
            return None;
        };
        let mut variables = self.job.variables.clone();
        variables.extend(
            self.step.variables(task).into_iter().map(|(name, value)| (name.into(), value)),
        );
        variables.insert("SLURM_STEP_ID".into(), self.step.id.to_string());
        let name = file_name(pattern, &variables);
        if target == StreamTarget::SharedFile(pattern) {
            return Some(StreamFile { host: None, path: name.into() });
        }
        let is_remote = self.step.shares[task.node].node != self.access.own_rank;
        Some(StreamFile {
            host: is_remote.then(|| task.host.clone()),
            path: self.directory.join(name),
        })
    }

    fn output(
        &self,
        target: StreamTarget<'_>,
        task: &StepTask,
        own: SharedOutput,
        files: &mut BTreeMap<StreamFile, SharedOutput>,
    ) -> Result<SharedOutput, String> {
        let Some(file) = self.file(target, task) else {
            return Ok(if uses_own_stream(target, task) { own } else { shared(io::sink()) });
        };
        if let Some(output) = files.get(&file) {
            return Ok(output.clone());
        }
        let output = self
            .create(&file)
            .map_err(|why| format!("cannot write {}: {why}", file.path.display()))?;
        files.insert(file, output.clone());
        Ok(output)
    }

    fn inputs(&self, target: StreamTarget<'_>) -> Result<Vec<InputFeed>, String> {
        let mut own = InputFeed { source: Box::new(io::stdin()), ranks: Vec::new() };
        let mut empty = InputFeed { source: Box::new(io::empty()), ranks: Vec::new() };
        let mut files: BTreeMap<StreamFile, Vec<u32>> = BTreeMap::new();
        for task in &self.step.tasks {
            match self.file(target, task) {
                Some(file) => files.entry(file).or_default().push(task.rank),
                None if uses_own_stream(target, task) => own.ranks.push(task.rank),
                None => empty.ranks.push(task.rank),
            }
        }
        let mut feeds = vec![own, empty];
        feeds.retain(|feed| !feed.ranks.is_empty());
        for (file, ranks) in files {
            let source = self
                .read(&file)
                .map_err(|why| format!("cannot read {}: {why}", file.path.display()))?;
            feeds.push(InputFeed { source, ranks });
        }
        Ok(feeds)
    }

    fn create(&self, file: &StreamFile) -> io::Result<SharedOutput> {
        let is_restarted = self.job.variables.contains_key("SLURM_RESTART_COUNT");
        let appends = self.request.appends.unwrap_or(self.job.script.appends || is_restarted);
        let Some(host) = &file.host else {
            file.path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let opened = File::options().create(true).append(true).open(&file.path)?;
            if !appends && opened.metadata()?.is_file() {
                opened.set_len(0)?;
            }
            return Ok(shared(opened));
        };
        let mask = umask(Mode::empty());
        umask(mask);
        let operator = if appends { ">>" } else { ">" };
        let create =
            format!(r#"umask {:o}; mkdir -p "${{1%/*}}/" && : {operator}"$1""#, mask.bits());
        self.run(host, &create, &file.path)?;
        Ok(shared(self.start_copy(host, r#"exec cat >>"$1""#, &file.path, io::sink())?))
    }

    fn read(&self, file: &StreamFile) -> io::Result<Box<dyn Read + Send>> {
        let Some(host) = &file.host else { return Ok(Box::new(File::open(&file.path)?)) };
        self.run(host, r#": <"$1""#, &file.path)?;
        let (reader, writer) = io::pipe()?;
        let mut input = self.start_copy(host, r#"exec cat "$1""#, &file.path, writer)?;
        // The tasks need not read their input to its end.
        input.copier.take();
        Ok(Box::new(reader))
    }

    /// The commands find the path in `$1`.
    fn start(&self, host: &str, commands: &str, path: &Path) -> io::Result<Channel> {
        let path = single_quoted_bytes(path.as_os_str().as_bytes());
        let line =
            [IGNORE_SIGNALS.as_bytes(), b"; set -- ", &path, b"; ", commands.as_bytes()].concat();
        let target = Target::find(self.access.clone(), host).map_err(io::Error::other)?;
        let mut channel = target.connect(self.env).map_err(io::Error::other)?;
        channel.sender.send(&Packet::Command(shell_command(line)))?;
        Ok(channel)
    }

    fn run(&self, host: &str, commands: &str, path: &Path) -> io::Result<()> {
        let channel = self.start(host, commands, path)?;
        match client::copy_output(channel.receiver, host, io::sink()).map_err(io::Error::other)? {
            0 => Ok(()),
            _ => Err(io::Error::other(format!("the node {host} cannot open it"))),
        }
    }

    fn start_copy(
        &self,
        host: &str,
        commands: &str,
        path: &Path,
        output: impl Write + Send + 'static,
    ) -> io::Result<RemoteWriter> {
        let Channel { sender, receiver } = self.start(host, commands, path)?;
        let host = host.to_owned();
        let copier = spawn(move || {
            if let Err(why) = client::copy_output(receiver, &host, output) {
                report(&format!("error: {why}"));
            }
        });
        Ok(RemoteWriter { sender, copier: Some(copier.map_err(io::Error::other)?) })
    }
}

impl Write for RemoteWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for piece in bytes.chunks(CHUNK_BYTES) {
            self.sender.send(&Packet::Stdin(Chunk::new(piece)))?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for RemoteWriter {
    fn drop(&mut self) {
        // The thread reports a broken connection.
        let _ = self.sender.send(&Packet::Stdin(Chunk::new([])));
        let _ = self.copier.take().map(JoinHandle::join);
    }
}

fn uses_own_stream(target: StreamTarget<'_>, task: &StepTask) -> bool {
    target == StreamTarget::All || target == StreamTarget::Task(task.rank)
}

fn shared(stream: impl Write + Send + 'static) -> SharedOutput {
    Arc::new(Mutex::new(stream))
}
