//! The image of a probe. It has only the node's C library, so it needs no registry. CUDA's library
//! has to come from the CDI file, as in the image of a job.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::store::{HeldImage, ImageStore};
use crate::isolation::container::remote_shell_files::list_libraries;

const ID: &str = "probe";
/// The parts of the C library that CUDA's library loads. They are beside `libc.so.6`.
const CUDA_DEPENDENCIES: [&str; 4] = ["libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1"];

pub(super) fn create(store: &ImageStore) -> io::Result<HeldImage> {
    let layer = store.add_empty(ID)?;
    let mut files: Vec<PathBuf> = list_libraries()?.into_iter().map(|it| it.path).collect();
    if let Some(libc) = files.iter().find(|path| path.ends_with("libc.so.6")).cloned() {
        let dependencies = CUDA_DEPENDENCIES.map(|name| libc.with_file_name(name));
        files.extend(dependencies.into_iter().filter(|path| path.exists()));
    }
    for file in files {
        let copy = layer.join(file.strip_prefix("/").unwrap_or(&file));
        create_public_dir(&layer, copy.parent().unwrap_or(&layer))?;
        fs::copy(file, copy)?;
    }
    // NVIDIA's hook updates the loader's cache in it.
    create_public_dir(&layer, &layer.join("etc"))?;
    store.hold(ID)
}

/// Creates a directory of the layer that the probe's user can enter, whatever the umask is.
fn create_public_dir(layer: &Path, directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let mut created = directory.ancestors().take_while(|path| path.starts_with(layer));
    created.try_for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o755)))
}
