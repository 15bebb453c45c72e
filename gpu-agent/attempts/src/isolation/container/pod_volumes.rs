//! The volumes of a Kubernetes workload on an ordinary node.

use std::io;
use std::path::{Path, PathBuf};

use specs::job::pod::PodOptions;
use specs::job::pod::objects::path_parts;
use specs::wire::agent::Launch;

use super::job_mounts::JobMount;
use super::mount_tree::MountTree;
use super::overlay::Stage;
use super::root::FileKind;
use crate::kubernetes::pod_objects::{AttemptObjects, MountPoint};

/// Every container has this directory in memory.
const SHARED_MEMORY: &str = "/dev/shm";

/// Adds the volumes to `mounts`. Empty directories are in `private`. The files of ConfigMaps and
/// Secrets are in the stage, which is a tmpfs.
pub(super) fn add(
    mounts: &mut Vec<JobMount>,
    launch: &Launch,
    stage: &Stage,
    private: &Path,
    owner: u32,
) -> io::Result<()> {
    let Some(pod) = &launch.spec.pod else { return Ok(()) };
    let files = stage.directory("volumes")?;
    let others = mounts.iter().map(|mount| MountPoint {
        path: mount.target.clone(),
        is_file: matches!(mount.kind, FileKind::File),
    });
    let targets: Vec<MountPoint> =
        pod.volumes.iter().map(MountPoint::of_target).chain(others).collect();
    for (nth, volume) in pod.volumes.iter().enumerate() {
        let has_files = volume.source.is_object();
        let source = if has_files {
            let points = MountPoint::of_volume(nth, volume, &targets);
            points.iter().try_for_each(|point| point.create(&files, 0o755))?;
            files.join(nth.to_string())
        } else if Path::new(&volume.path) == Path::new(SHARED_MEMORY) {
            continue;
        } else {
            empty_directory(pod, nth, stage, private)?
        };
        mounts.push(JobMount {
            tree: MountTree::of_path(&source)?.restrict(has_files || volume.is_read_only)?,
            target: volume.path.clone().into(),
            kind: if source.is_dir() { FileKind::Directory } else { FileKind::File },
        });
    }
    mounts.sort_by(|one, other| one.target.cmp(&other.target));
    AttemptObjects { launch, pod, is_in_pod: false }.write_files(&files, owner)
}

/// Creates the source of the mount at position `nth`.
fn empty_directory(
    pod: &PodOptions,
    nth: usize,
    stage: &Stage,
    private: &Path,
) -> io::Result<PathBuf> {
    let volume = &pod.volumes[nth];
    // The job's check covers the `sub_path` only of a volume with a name.
    let inner: PathBuf = path_parts(&volume.sub_path).filter(|_| !volume.name.is_empty()).collect();
    let mut whole =
        pod.volumes.iter().filter(|it| it.is_same_volume(volume) && it.sub_path.is_empty());
    if whole.any(|it| Path::new(&it.path) == Path::new(SHARED_MEMORY)) {
        return create_directory(&stage.path().join("dev/shm"), inner);
    }
    create_directory(private, Path::new(&format!("volume-{}", pod.first_mount(nth))).join(inner))
}

fn create_directory(folder: &Path, path: PathBuf) -> io::Result<PathBuf> {
    let point = MountPoint { path, is_file: false };
    point.create(folder, 0o777)?;
    Ok(folder.join(point.path))
}
