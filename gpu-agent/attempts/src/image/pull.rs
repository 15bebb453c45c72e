//! Gets the image of one attempt, on a thread of its supervisor.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use specs::codec::Message;
use specs::id::JobId;
use specs::job::image::{ImageArchive, ImageSource, ImageVersion, is_image_id};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::Cause;

use super::podman::RegistryAuth;
use super::store::{HeldImage, ImageStore, NameRecord, PullSlot};
use super::stores::ImageStores;
use super::{probe_image, pull_failure};
use crate::files::Attempts;
use crate::isolation::user::JobUser;
use crate::lifecycle::refusal::Refusal;
use crate::protocol::Assignment;
use crate::system::directory_tree::DiskUsage;
use crate::system::program::ProgramOutput;

/// The pause between two tries to get the right to pull.
const SLOT_PAUSE: Duration = Duration::from_millis(20);
/// An archive is copied in pieces of this size.
const PIECE_BYTES: u64 = 8 << 20;
const ARCHIVE_COPY: &str = "image.tar";
/// A pull leaves the other jobs this much of the disk, or one of [`RESERVE_PARTS`] if that is less.
const RESERVE_BYTES: u64 = 256 << 20;
const RESERVE_PARTS: u64 = 50;
/// How long the elements of an array share one resolution of their tag.
const RESOLUTION_SPAN: Millis = Millis(3_600_000);

specs::message! {
    /// The progress of a pull, as attempts that wait for the same name read it.
    #[derive(Default, Copy)]
    pub struct PullActivity {
        1 => downloaded_bytes: u64,
        /// What Podman has written, including unpacked layers. An idle Podman writes a few bytes.
        2 => written_mib: u64,
    }
}

/// The supervisor's handle of the thread. Dropping it cancels the pull.
pub(crate) struct ImagePull {
    control: Arc<PullControl>,
    result: Receiver<Result<HeldImage, Refusal>>,
}

#[derive(Default)]
struct PullControl {
    is_cancelled: AtomicBool,
    downloaded_bytes: AtomicU64,
}

/// The thread's state.
struct Puller {
    env: Env,
    attempts: Attempts,
    stores: ImageStores,
    store: ImageStore,
    assignment: Assignment,
    source: ImageSource,
    control: Arc<PullControl>,
    activity: PullActivity,
    active_at: Instant,
    /// During the current call of Podman.
    has_removed_images: bool,
}

impl ImagePull {
    pub(crate) fn start(
        env: &Env,
        attempts: &Attempts,
        assignment: &Assignment,
        source: ImageSource,
    ) -> Result<Self, Refusal> {
        let control = Arc::new(PullControl::default());
        let stores = ImageStores::beside(env, attempts);
        let mut puller = Puller {
            env: env.clone(),
            attempts: attempts.clone(),
            store: stores.for_pull(assignment, &source),
            stores,
            assignment: assignment.clone(),
            source,
            control: control.clone(),
            activity: PullActivity::default(),
            active_at: env.clock.now(),
            has_removed_images: false,
        };
        let (sender, result) = mpsc::channel();
        let thread = thread::Builder::new().name("pull".into());
        thread.spawn(move || drop(sender.send(puller.run()))).map_err(|error| {
            Refusal::new(Cause::Start, format!("cannot start a thread: {error}"))
        })?;
        Ok(Self { control, result })
    }

    /// Waits at most `span` for the result.
    pub(crate) fn poll(&self, span: Millis) -> Option<Result<HeldImage, Refusal>> {
        match self.result.recv_timeout(Duration::from_millis(span.0)) {
            Ok(result) => Some(result),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                Some(Err(Refusal::new(Cause::Container, "the pull ended without a result")))
            }
        }
    }

    pub(crate) fn downloaded_bytes(&self) -> u64 {
        self.control.downloaded_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn cancel(&self) {
        self.control.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Drop for ImagePull {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl Puller {
    /// A crash of the machine or an administrator may have removed layers that Podman still lists.
    fn run(&mut self) -> Result<HeldImage, Refusal> {
        if let Some(held) = Some(self.fetch()?).filter(HeldImage::has_all_layers) {
            return Ok(held);
        }
        self.store.delete_storage().map_err(|error| self.failed(&error))?;
        Some(self.fetch()?).filter(HeldImage::has_all_layers).ok_or_else(|| {
            let why = "its storage of images is damaged, and is rebuilt once no container uses it";
            self.refuse(Cause::Disk, why)
        })
    }

    fn fetch(&mut self) -> Result<HeldImage, Refusal> {
        let requested_at = self.env.clock.wall();
        let _store_lock = self.store.open().map_err(|error| self.failed(&error))?;
        if self.assignment.is_probe {
            return probe_image::create(&self.store).map_err(|error| self.failed(&error));
        }
        let archive = match &self.source {
            ImageSource::Archive(archive) => Some(self.open_archive(archive)?),
            ImageSource::DockerDaemon(_) if !self.allows_docker() => {
                let why = "its agent does not have `docker_images = true`";
                return Err(self.refuse(Cause::Container, why));
            }
            ImageSource::DockerDaemon(_) | ImageSource::Registry(_) => None,
        };
        let name_key =
            self.name_key(&self.source, archive.as_ref()).map_err(|error| self.failed(&error))?;
        if let Some(held) = self.reuse(&name_key, requested_at) {
            return Ok(held);
        }
        let slot = self.wait_for_slot()?;
        if let Some(held) = self.reuse(&name_key, requested_at) {
            return Ok(held);
        }
        if let Some(archive) = archive {
            self.copy_archive(&archive, &slot)?;
        }
        // Podman may write faster than images are removed. Each try downloads again, so the number
        // of removals between two tries doubles.
        let mut removals = 1;
        loop {
            self.has_removed_images = false;
            let result = self.pull(&slot, &name_key);
            let is_full = result.as_ref().is_err_and(|it| it.cause() == Some(Cause::Disk));
            if !is_full || !(self.remove_unused(removals) || self.has_removed_images) {
                return result;
            }
            removals *= 2;
        }
    }

    fn allows_docker(&self) -> bool {
        self.assignment.container.as_ref().is_some_and(|plan| plan.allows_docker_images)
    }

    /// The source as Podman names it. An archive is pulled from its copy.
    fn podman_source(&self) -> String {
        match &self.source {
            ImageSource::Registry(reference) => format!("docker://{reference}"),
            ImageSource::DockerDaemon(reference) => format!("docker-daemon:{reference}"),
            ImageSource::Archive(ImageArchive { format, name, .. }) => {
                format!("{format}:{ARCHIVE_COPY}:{name}").trim_end_matches(':').to_owned()
            }
        }
    }

    /// Identifies the name together with the proof that the job may use it: the account and its
    /// login, or the version of the file that its user has opened.
    fn name_key(&self, source: &ImageSource, archive: Option<&File>) -> io::Result<String> {
        let launch = &self.assignment.launch;
        let proof = match archive.map(File::metadata).transpose()? {
            Some(file) => {
                format!("{} {} {} {}", file.ino(), file.len(), file.ctime(), file.ctime_nsec())
            }
            // An account without an id cannot be told from others, so it shares nothing.
            None if launch.pool_uid == 0 => format!("lease {}", self.assignment.lease),
            None => {
                // The store implies the user name, which proves nothing without the password.
                let password = launch.credential.as_ref().map(|it| &it.password.0);
                format!("{} {password:?}", launch.pool_uid)
            }
        };
        Ok(self.store.key(format!("{source:?} {proof}").as_bytes()))
    }

    /// The image of an earlier pull, unless its tag has to be resolved again.
    fn reuse(&self, name_key: &str, requested_at: Timestamp) -> Option<HeldImage> {
        let record = self.store.name(name_key).filter(|record| is_image_id(&record.id))?;
        let is_immutable = match &self.source {
            ImageSource::Registry(reference) => {
                matches!(reference.version, ImageVersion::Digest(_))
            }
            ImageSource::Archive(_) => true,
            ImageSource::DockerDaemon(_) => false,
        };
        if !is_immutable && !self.is_fresh(&record, requested_at) {
            return None;
        }
        let mut held = self.hold(&record.id).ok()?;
        held.is_unconfirmed = record.is_unconfirmed;
        Some(held)
    }

    /// True if the tag was resolved after this attempt asked for it. For a job's first attempt it
    /// is enough that the tag was resolved for the same submission, such as another element of its
    /// array. Another job's result may be outdated: this job may have waited for a push of the tag.
    fn is_fresh(&self, record: &NameRecord, requested_at: Timestamp) -> bool {
        let now = self.env.clock.wall();
        let Assignment { home, job, epoch, .. } = &self.assignment;
        // The nodes of a step may have resolved the tag for different earlier steps.
        let is_for_step =
            self.assignment.step_containers.as_ref().is_some_and(|it| it.obstacle.is_empty());
        let is_same_submission = epoch.0 == 1
            && !is_for_step
            && record.home.as_ref() == Some(home)
            && record.submitted_at == submitted_at(*job)
            && now.0.saturating_sub(record.resolved_at.0) < RESOLUTION_SPAN.0;
        record.resolved_at <= now && (requested_at < record.resolved_at || is_same_submission)
    }

    fn record_of(&self, id: &str, resolved_at: Timestamp) -> NameRecord {
        NameRecord {
            id: id.to_owned(),
            resolved_at,
            home: Some(self.assignment.home.clone()),
            submitted_at: submitted_at(self.assignment.job),
            is_unconfirmed: false,
        }
    }

    /// The image that the account's last pull of this name returned, for a registry with a rate limit.
    fn fall_back(&self, name_key: &str, resolved_at: Timestamp) -> Option<HeldImage> {
        let earlier = self.store.name(name_key).filter(|record| is_image_id(&record.id))?;
        let mut held = self.hold(&earlier.id).ok()?;
        held.is_unconfirmed = true;
        let record =
            NameRecord { is_unconfirmed: true, ..self.record_of(&earlier.id, resolved_at) };
        // Without the record, the next attempt asks the registry again.
        let _ = self.store.set_name(name_key, &record);
        Some(held)
    }

    fn hold(&self, id: &str) -> io::Result<HeldImage> {
        let mut held = self.store.hold(id)?;
        if let ImageSource::Registry(reference) = &self.source
            && let ImageVersion::Digest(digest) = &reference.version
        {
            held.image.digest.clone_from(digest);
        }
        Ok(held)
    }

    /// Waits while another attempt pulls the same name, and follows its progress.
    fn wait_for_slot(&mut self) -> Result<PullSlot, Refusal> {
        let key = self.store.key(format!("{:?}", self.source).as_bytes());
        loop {
            if let Some(slot) = self.store.try_begin_pull(&key).map_err(|it| self.failed(&it))? {
                return Ok(slot);
            }
            let activity = PullActivity::decode(&self.store.read_pull(&key));
            self.record(activity.unwrap_or(self.activity))?;
            thread::sleep(SLOT_PAUSE);
        }
    }

    fn pull(&mut self, slot: &PullSlot, name_key: &str) -> Result<HeldImage, Refusal> {
        let resolved_at = self.env.clock.wall();
        let credential = self.assignment.launch.credential.as_ref();
        let login = self.source.registry().zip(credential);
        let login = login.map(|(registry, credential)| RegistryAuth { registry, credential });
        let podman = self.store.podman().map_err(|error| self.failed(&error))?;
        let started = podman.pull(&self.podman_source(), login, &slot.scratch);
        let mut running = started.map_err(|error| self.failed(&error))?;
        let output = loop {
            if let Some(output) = running.poll().map_err(|error| self.failed(&error))? {
                break output;
            }
            if pull_failure::is_rate_limited(&running.stderr().unwrap_or_default(), &self.source)
                && let Some(held) = self.fall_back(name_key, resolved_at)
            {
                return Ok(held);
            }
            self.watch(slot, written_bytes(running.pid()))?;
        };
        if !output.status.success() {
            return Err(self.rejected(&output));
        }
        let mut ids = output.stdout.lines().filter(|line| is_image_id(line));
        let id =
            ids.next().ok_or_else(|| self.refuse(Cause::Container, "Podman names no image"))?;
        let held = self.hold(id).map_err(|error| self.failed(&error))?;
        // Without the record, the next attempt pulls again.
        let record = self.record_of(id, resolved_at);
        let _ = self.store.set_name(name_key, &record);
        if let ImageSource::Registry(reference) = &self.source {
            let pinned = ImageSource::Registry(reference.with_digest(&held.image.digest));
            let _ = self.name_key(&pinned, None).and_then(|key| self.store.set_name(&key, &record));
        }
        Ok(held)
    }

    /// Publishes the progress of this attempt's own pull, and makes room for it.
    fn watch(&mut self, slot: &PullSlot, written_bytes: u64) -> Result<(), Refusal> {
        let mut usage = DiskUsage::default();
        usage.add_tree(&slot.scratch);
        let activity = PullActivity {
            downloaded_bytes: usage.bytes.max(self.activity.downloaded_bytes),
            written_mib: written_bytes >> 20,
        };
        let bytes = activity.encode();
        // Only attempts that wait for this one read it.
        let _ =
            slot.lock.write_all_at(&bytes, 0).and_then(|()| slot.lock.set_len(bytes.len() as u64));
        self.record(activity)?;
        if !self.attempts.is_nearly_full() {
            return Ok(());
        }
        if self.stores.remove_oldest() {
            self.has_removed_images = true;
        } else if self.is_in_reserve() {
            return Err(self.refuse(Cause::Disk, "no space is left on its disk"));
        }
        Ok(())
    }

    /// Fails if the pull is cancelled or has stalled.
    fn record(&mut self, activity: PullActivity) -> Result<(), Refusal> {
        if self.control.is_cancelled.load(Ordering::Relaxed) {
            return Err(Refusal::new(None, "the pull was cancelled"));
        }
        let now = self.env.clock.now();
        if activity.downloaded_bytes > self.activity.downloaded_bytes
            || activity.written_mib > self.activity.written_mib
        {
            self.active_at = now;
        }
        let downloaded_bytes = activity.downloaded_bytes.max(self.activity.downloaded_bytes);
        self.activity = PullActivity { downloaded_bytes, ..activity };
        self.control.downloaded_bytes.store(downloaded_bytes, Ordering::Relaxed);
        let limit = self.assignment.container.as_ref().map_or(Millis::ZERO, |it| it.pull_stall_max);
        if now.since(self.active_at) >= limit {
            let why = format!("the pull made no progress for {} s", limit.0 / 1_000);
            return Err(self.refuse(Cause::Registry, &why));
        }
        Ok(())
    }

    fn is_in_reserve(&self) -> bool {
        let Ok(disk) = rustix::fs::statvfs(self.stores.directory()) else { return false };
        let total = disk.f_blocks.saturating_mul(disk.f_frsize);
        disk.f_bavail.saturating_mul(disk.f_frsize) < RESERVE_BYTES.min(total / RESERVE_PARTS)
    }

    /// Returns false if there was no unused image.
    fn remove_unused(&self, count: usize) -> bool {
        (0..count).take_while(|_| self.stores.remove_oldest()).count() > 0
    }

    fn user(&self) -> Result<JobUser, Refusal> {
        let plan = self.assignment.isolation.clone().unwrap_or_default();
        JobUser::resolve(&plan).map_err(|why| {
            Refusal::new(Cause::User, format!("cannot run on {}: {why}", self.assignment.node))
        })
    }

    /// Another node may have the file, or show it to the user.
    fn open_archive(&self, archive: &ImageArchive) -> Result<File, Refusal> {
        let user = self.user()?;
        open_regular_file(&user, Path::new(&archive.path)).map_err(|error| {
            let error = user.explain(Path::new(&archive.path), &error);
            let why = format!("the Unix user `{}` cannot read the file: {error}", user.name);
            self.refuse(Cause::Container, &why)
        })
    }

    /// Podman runs as root, which may not read the file on NFS.
    fn copy_archive(&mut self, archive: &File, slot: &PullSlot) -> Result<(), Refusal> {
        let mut copy =
            File::create(slot.scratch.join(ARCHIVE_COPY)).map_err(|it| self.failed(&it))?;
        loop {
            match io::copy(&mut archive.take(PIECE_BYTES), &mut copy) {
                Ok(0) => return Ok(()),
                Ok(_) => self.watch(slot, 0)?,
                Err(error) => return Err(self.failed(&error)),
            }
        }
    }

    /// The refusal for a pull that Podman has given up.
    fn rejected(&self, output: &ProgramOutput) -> Refusal {
        let mut message = pull_failure::message(&output.stderr);
        if message.is_empty() {
            return self.refuse(Cause::Container, &format!("Podman ended with {}", output.status));
        }
        let cause = pull_failure::cause(&self.source, &message);
        let launch = &self.assignment.launch;
        // A registry may repeat what it has received.
        if let Some(credential) = launch.credential.as_ref().filter(|it| it.password.0.len() >= 8) {
            message = message.replace(&credential.password.0, "***");
        }
        if let Some(hint) = pull_failure::hint(&self.source, cause, &message, launch) {
            message = format!("{message}; {hint}");
        }
        self.refuse(cause, &message)
    }

    fn failed(&self, error: &io::Error) -> Refusal {
        self.refuse(Refusal::cause_in_container(error), &error.to_string())
    }

    fn refuse(&self, cause: Cause, why: &str) -> Refusal {
        let container = self.assignment.launch.spec.container.as_ref();
        let image = container.map_or("", |container| &container.image);
        Refusal::new(cause, format!("cannot pull `{image}` on {}: {why}", self.assignment.node))
    }
}

/// A job's id is a version 7 UUID, which begins with the time.
fn submitted_at(job: JobId) -> Timestamp {
    Timestamp(u64::try_from(job.0 >> 80).unwrap_or_default())
}

fn open_regular_file(user: &JobUser, path: &Path) -> io::Result<File> {
    let _rights = user.assume_rights()?;
    // Opening a named pipe would block without `NONBLOCK`.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS)?);
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(file)
}

fn written_bytes(pid: u32) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
    let written = counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok());
    written.unwrap_or(0)
}
