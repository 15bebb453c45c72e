//! The ConfigMaps and Secrets that come with an attempt, as variables and as files in memory.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use specs::job::pod::objects::{AccountSecret, MODE_DEFAULT, is_inner_path, is_key, path_parts};
use specs::job::pod::{PodItem, PodOptions, PodSource, PodVariable, PodVolume};
use specs::wire::agent::Launch;
use specs::wire::secret::SecretValue;

/// The folder of a pod in which each mount that its agent fills has an entry, named by position.
pub const POD_FILES: &str = "/.spillway/volumes";
/// The folder of a pod with the namespace's Secrets that take precedence over the account's.
pub const POD_SECRETS: &str = "/.spillway/secrets";
/// Most memory for the files of an attempt. Mounts and items can repeat a key many times.
const FILES_BYTES_MAX: usize = 32 << 20;
const PAGE_BYTES: usize = 4_096;

pub(crate) struct AttemptObjects<'a> {
    pub(crate) launch: &'a Launch,
    pub(crate) pod: &'a PodOptions,
    pub(crate) is_in_pod: bool,
}

/// A path in a folder of volumes that has to exist before the container starts.
#[derive(Debug, PartialEq, Eq)]
pub struct MountPoint {
    pub path: PathBuf,
    pub is_file: bool,
}

struct ObjectContent {
    data: BTreeMap<String, SecretValue>,
    is_from_account: bool,
}

/// Checks the variables from objects, and fills the volumes of a pod.
pub fn prepare(launch: &Launch, is_in_pod: bool) -> Result<(), String> {
    let Some(pod) = &launch.spec.pod else { return Ok(()) };
    let prepared = AttemptObjects { launch, pod, is_in_pod }.prepare();
    prepared.map_err(|error| format!("cannot provide the job's ConfigMaps and Secrets: {error}"))
}

impl AttemptObjects<'_> {
    fn prepare(&self) -> io::Result<()> {
        for variable in &self.pod.variables {
            self.variables(variable)?;
        }
        if !self.is_in_pod {
            return Ok(());
        }
        self.write_files(Path::new(POD_FILES), rustix::process::geteuid().as_raw())
    }

    /// The values that an entry defines; empty unless the attempt has its object.
    pub(crate) fn variables(&self, entry: &PodVariable) -> io::Result<BTreeMap<String, String>> {
        let mut variables = BTreeMap::new();
        let object = &entry.value;
        let Some(content) = self.content(entry.source, object)? else { return Ok(variables) };
        let takes_all = entry.key.is_empty();
        if !takes_all && !entry.is_optional && !content.data.contains_key(&entry.key) {
            return Err(no_key(entry.source, object, &entry.key));
        }
        for (key, value) in content.data.iter().filter(|(key, _)| takes_all || **key == entry.key) {
            let bytes = if content.is_from_account { value.as_variable() } else { &value.0 };
            let Some(text) = str::from_utf8(bytes).ok().filter(|it| !it.contains('\0')) else {
                let why = format!("the key {key} of the Secret {object} is not text; mount it");
                return Err(io::Error::other(why));
            };
            let suffix = if takes_all { key.as_str() } else { "" };
            variables.insert(format!("{}{suffix}", entry.name), text.to_owned());
        }
        Ok(variables)
    }

    /// Writes what each mount shows to the entry of `folder` that is named by its position.
    pub(crate) fn write_files(&self, folder: &Path, owner: u32) -> io::Result<()> {
        let mut bytes = 0;
        for (nth, volume) in self.pod.volumes.iter().enumerate() {
            let Some(content) = self.content(volume.source, &volume.object)? else { continue };
            for item in items(volume, &content)? {
                let Some(inner) = below(&item.path, &volume.sub_path) else { continue };
                let Some(value) = content.data.get(&item.key) else { continue };
                bytes += value.0.len() + PAGE_BYTES * (1 + inner.len());
                if bytes > FILES_BYTES_MAX {
                    let why = format!("the files of its volumes exceed {FILES_BYTES_MAX} bytes");
                    return Err(io::Error::other(why));
                }
                let mut path = folder.join(nth.to_string());
                path.extend(inner);
                let mode = item.mode.or(volume.mode).unwrap_or(MODE_DEFAULT);
                write_file(&path, &value.0, mode, owner).map_err(|error| {
                    io::Error::other(format!("`{}` in `{}`: {error}", item.path, volume.path))
                })?;
            }
        }
        Ok(())
    }

    /// Returns none for an object that only a namespace has.
    fn content(&self, source: PodSource, name: &str) -> io::Result<Option<ObjectContent>> {
        let objects = &self.pod.objects;
        if source == PodSource::Secret {
            return objects.account_secret(name).map(|secret| self.secret(secret)).transpose();
        }
        if !objects.provides(source, name) {
            return Ok(None);
        }
        let map = self.launch.spec.config_maps.iter().find(|map| map.name == name);
        let map = map.ok_or_else(|| io::Error::other(format!("it lacks the ConfigMap {name}")))?;
        let data = map.data.iter().map(|(key, value)| (key.clone(), SecretValue(value.0.clone())));
        Ok(Some(ObjectContent { data: data.collect(), is_from_account: false }))
    }

    fn secret(&self, secret: &AccountSecret) -> io::Result<ObjectContent> {
        let mut data = if self.is_in_pod { read_secret(&secret.name)? } else { BTreeMap::new() };
        let is_from_account = data.is_empty();
        for key in secret.keys.iter().filter(|_| is_from_account) {
            let Some(sent) = self.launch.secrets.iter().find(|it| it.name == key.secret) else {
                let why = format!("the site has sent no valid secret {}; set it again", key.secret);
                return Err(io::Error::other(why));
            };
            data.insert(key.key.clone(), sent.value.clone());
        }
        Ok(ObjectContent { data, is_from_account })
    }
}

impl MountPoint {
    /// The source of the mount at position `nth`, and the targets of the `mounts` inside it. Those
    /// cannot be created later, because the mount is read-only.
    pub fn of_volume(nth: usize, volume: &PodVolume, mounts: &[Self]) -> Vec<Self> {
        let source = PathBuf::from(nth.to_string());
        let mut points = vec![Self { path: source.clone(), is_file: volume.is_one_file() }];
        for mount in mounts {
            let inner = mount.path.to_str().and_then(|path| below(path, &volume.path));
            let Some(inner) = inner.filter(|inner| !inner.is_empty()) else { continue };
            points.push(Self { path: source.join(inner.join("/")), is_file: mount.is_file });
        }
        points
    }

    /// Where the container sees the volume.
    pub fn of_target(volume: &PodVolume) -> Self {
        let has_keys = [PodSource::Secret, PodSource::ConfigMap].contains(&volume.source);
        let is_file = (has_keys || volume.is_written) && volume.is_one_file();
        Self { path: volume.path.clone().into(), is_file }
    }

    /// Creates it in `folder`, and gives each part of its path that mode.
    pub fn create(&self, folder: &Path, mode: u32) -> io::Result<()> {
        let path = folder.join(&self.path);
        if self.is_file {
            open(&path)?;
        } else {
            fs::create_dir_all(&path)?;
        }
        let mut parts = path.ancestors().take_while(|part| *part != folder);
        parts.try_for_each(|part| fs::set_permissions(part, Permissions::from_mode(mode)))
    }
}

/// The parts of `path` after those of `parent`. Returns none if it leads elsewhere.
fn below<'a>(path: &'a str, parent: &str) -> Option<Vec<&'a str>> {
    let mut parts = path_parts(path);
    let is_below = path_parts(parent).all(|part| parts.next() == Some(part));
    (is_below && path_parts(path).all(is_inner_path)).then(|| parts.collect())
}

/// The files of a whole volume. Fails if a required key is missing.
fn items(volume: &PodVolume, content: &ObjectContent) -> io::Result<Vec<PodItem>> {
    let mut required = volume.items.iter().filter(|_| !volume.is_optional);
    if let Some(item) = required.find(|item| !content.data.contains_key(&item.key)) {
        return Err(no_key(volume.source, &volume.object, &item.key));
    }
    if !volume.items.is_empty() {
        return Ok(volume.items.clone());
    }
    let keys = content.data.keys();
    Ok(keys.map(|key| PodItem { key: key.clone(), path: key.clone(), mode: None }).collect())
}

/// Returns no keys if the namespace lacks the Secret, or if the pod is a guest.
fn read_secret(name: &str) -> io::Result<BTreeMap<String, SecretValue>> {
    let mut data = BTreeMap::new();
    let entries = match fs::read_dir(Path::new(POD_SECRETS).join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(data),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        if let Some(key) = entry.file_name().to_str().filter(|key| is_key(key)) {
            data.insert(key.to_owned(), SecretValue(fs::read(entry.path())?));
        }
    }
    Ok(data)
}

fn write_file(path: &Path, content: &[u8], mode: u32, owner: u32) -> io::Result<()> {
    // An earlier attempt in the same pod may have left the file read-only.
    let _ = fs::set_permissions(path, Permissions::from_mode(0o777));
    let mut file = open(path)?;
    file.write_all(content)?;
    // A pod's installer may have created the file as another user. It then stays open to all.
    let owned = fchown(&file, Some(owner), None);
    if owned.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        return Ok(());
    }
    owned?;
    file.set_permissions(Permissions::from_mode(mode & 0o777))
}

/// An existing file keeps its inode, which may be mounted. In a sticky directory, the kernel
/// refuses `O_CREAT` for the file of another user.
fn open(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    OpenOptions::new().write(true).truncate(true).create(!path.exists()).open(path)
}

fn no_key(source: PodSource, object: &str, key: &str) -> io::Error {
    io::Error::other(format!("the {source} {object} has no key {key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_path_leads_out_of_its_volume() {
        assert_eq!(below("./a//b/c", "a/"), Some(vec!["b", "c"]));
        assert_eq!(below("/etc/passwd", ""), Some(vec!["etc", "passwd"]));
        assert_eq!(below("ab/c", "a"), None);
        assert_eq!(below("a/../../b", "a"), None);
    }
}
