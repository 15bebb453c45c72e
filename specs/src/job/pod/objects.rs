//! The ConfigMaps that travel with a job, and the Secrets that its account provides.
//! `specs/decisions/kubernetes.md` describes how they reach a container.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{PodOptions, PodSource, PodVolume, check_object_name};
use crate::codec::Blob;
use crate::id::SecretName;
use crate::job::secrets::SecretUse;
use crate::job::{JobFeature, JobSpec, JobSpecError};

/// Most bytes of the keys and values of all ConfigMaps of a job.
pub const CONFIG_MAP_BYTES_MAX: usize = 256 << 10;
/// The mode of a volume's files, unless it names another.
pub const MODE_DEFAULT: u32 = 0o644;

crate::message! {
    /// The objects for which a job needs no namespace.
    #[derive(Default)]
    pub struct PodObjects {
        /// The names in [`JobSpec::config_maps`], which a spec's outline lacks.
        1 => config_maps: Vec<String>,
        /// The home sets these at admission.
        2 => account_secrets: Vec<AccountSecret>,
        /// The job may spill if its account provides all of its Secrets.
        3 => spills_with_secrets: bool,
    }

    pub struct ConfigMap {
        1 => name: String,
        2 => data: BTreeMap<String, Blob>,
    }

    /// A Secret that consists of secrets of the job's account, unless the namespace has it.
    pub struct AccountSecret {
        1 => name: String,
        /// Empty if the account has no key of an optional Secret.
        2 => keys: Vec<AccountSecretKey>,
    }

    pub struct AccountSecretKey {
        1 => key: String,
        2 => secret: SecretName,
    }
}

/// One use of a Secret by the job's container.
#[derive(Debug, Clone, Copy)]
pub struct SecretReference<'a> {
    pub name: &'a str,
    /// Empty for all keys.
    pub key: &'a str,
    pub is_optional: bool,
}

impl ConfigMap {
    /// The bytes that count towards [`CONFIG_MAP_BYTES_MAX`].
    #[must_use]
    pub fn size(&self) -> usize {
        self.data.iter().map(|(key, value)| key.len() + value.0.len()).sum()
    }
}

impl PodObjects {
    /// True if the job or its account has that object.
    #[must_use]
    pub fn provides(&self, source: PodSource, name: &str) -> bool {
        (source == PodSource::ConfigMap && self.config_maps.iter().any(|it| it == name))
            || (source == PodSource::Secret && self.account_secret(name).is_some())
    }

    /// True for an object that only a namespace can have.
    #[must_use]
    pub fn needs_namespace(&self, source: PodSource, name: &str) -> bool {
        source.is_object() && !self.provides(source, name)
    }

    #[must_use]
    pub fn account_secret(&self, name: &str) -> Option<&AccountSecret> {
        self.account_secrets.iter().find(|secret| secret.name == name)
    }

    /// The secrets of the account that the Secrets consist of.
    #[must_use]
    pub fn secret_names(&self) -> BTreeSet<&SecretName> {
        self.account_secrets.iter().flat_map(|it| &it.keys).map(|key| &key.secret).collect()
    }
}

impl PodVolume {
    /// True if a mount of a Secret or a ConfigMap is one file, and not a directory.
    #[must_use]
    pub fn is_one_file(&self) -> bool {
        let mut items = self.items.iter();
        let is_item = items.any(|item| path_parts(&item.path).eq(path_parts(&self.sub_path)));
        path_parts(&self.sub_path).next().is_some() && (self.items.is_empty() || is_item)
    }

    /// True if both mount the same empty directory or claim, or parts of it.
    #[must_use]
    pub fn is_same_volume(&self, other: &Self) -> bool {
        let are_claims = self.source == PodSource::Claim && other.source == PodSource::Claim;
        (are_claims && self.object == other.object)
            || (!self.name.is_empty() && self.name == other.name)
    }

    /// An engine needs to know only whether the mount is one file.
    fn to_written(&self) -> Self {
        Self {
            path: self.path.clone(),
            source: PodSource::Memory,
            object: String::new(),
            sub_path: if self.is_one_file() { "file".into() } else { String::new() },
            is_read_only: true,
            is_optional: false,
            size_mib: 0,
            mode: None,
            items: Vec::new(),
            name: String::new(),
            is_written: true,
        }
    }

    fn check_paths(&self) -> Result<(), String> {
        let mut paths = self.items.iter().map(|item| &item.path).chain([&self.sub_path]);
        if let Some(path) = paths.find(|path| !is_inner_path(path)) {
            return Err(format!("`{path}` is not a relative path without `..`"));
        }
        if !self.name.is_empty() && self.source.is_object() {
            return Err("only an empty directory has a `name`".into());
        }
        Ok(())
    }
}

impl PodOptions {
    /// The position of the first mount of the same volume as the mount at `nth`.
    #[must_use]
    pub fn first_mount(&self, nth: usize) -> usize {
        let Some(own) = self.volumes.get(nth) else { return nth };
        self.volumes.iter().position(|other| other.is_same_volume(own)).unwrap_or(nth)
    }

    #[must_use]
    pub fn secret_references(&self) -> Vec<SecretReference<'_>> {
        let mut all = Vec::new();
        for it in self.variables.iter().filter(|it| it.source == PodSource::Secret) {
            all.push(SecretReference {
                name: &it.value,
                key: &it.key,
                is_optional: it.is_optional,
            });
        }
        for it in self.volumes.iter().filter(|it| it.source == PodSource::Secret) {
            let key = path_parts(&it.sub_path).next().unwrap_or_default();
            let mounted = SecretReference { name: &it.object, key, is_optional: it.is_optional };
            all.extend(it.items.is_empty().then_some(mounted));
            all.extend(it.items.iter().map(|item| SecretReference { key: &item.key, ..mounted }));
        }
        all
    }

    /// Replaces the provided objects by volumes that the pod's agent fills, so that no engine takes
    /// their names for those of its namespace.
    pub(crate) fn leave_objects_to_agent(&mut self) {
        let mut passed = super::passed::references(&self.passed_value());
        passed.retain(|it| it.source == PodSource::ConfigMap);
        let objects = &mut self.objects.0;
        self.variables.retain(|it| !objects.provides(it.source, &it.value));
        for volume in self.volumes.iter_mut().filter(|it| objects.provides(it.source, &it.object)) {
            *volume = volume.to_written();
        }
        objects.spills_with_secrets = false;
        objects.account_secrets.iter_mut().for_each(|secret| secret.keys.clear());
        objects.config_maps.retain(|name| passed.iter().any(|it| it.name == *name));
    }

    /// True if the job needs [`JobFeature::PodObjects`].
    pub(crate) fn has_own_objects(&self) -> bool {
        let mut mounted = BTreeSet::new();
        let mut named = self.volumes.iter().filter(|volume| !volume.name.is_empty());
        named.any(|volume| !mounted.insert((&volume.name, &volume.sub_path)))
            || !self.objects.config_maps.is_empty()
            || !self.objects.account_secrets.is_empty()
            || self.volumes.iter().any(|volume| volume.is_written)
            || self.volumes.iter().flat_map(|volume| &volume.items).any(|item| item.mode.is_some())
    }

    pub(super) fn check_volume_paths(&self) -> Result<(), JobSpecError> {
        let mut created = self.volumes.iter().filter(|it| {
            it.is_written || !it.name.is_empty() || self.objects.provides(it.source, &it.object)
        });
        let checked = created.try_for_each(PodVolume::check_paths);
        checked.map_err(|reason| JobSpecError { path: "spec.kubernetes.volumes", reason })
    }

    fn check_contents(&self, maps: &[ConfigMap]) -> Result<(), String> {
        let names = &self.objects.config_maps;
        let secrets = self.objects.account_secrets.iter().map(|secret| &secret.name);
        names.iter().chain(secrets).try_for_each(|name| check_object_name(name))?;
        if !maps.is_empty() && !maps.iter().map(|map| &map.name).eq(names) {
            return Err("the job's ConfigMaps differ from their list".into());
        }
        let bytes: usize = maps.iter().map(ConfigMap::size).sum();
        if bytes > CONFIG_MAP_BYTES_MAX {
            return Err(format!(
                "the mounted ConfigMaps have {bytes} bytes, and at most {CONFIG_MAP_BYTES_MAX} \
                 travel with a job; send larger files with `--upload`"
            ));
        }
        if let Some(key) = maps.iter().flat_map(|map| map.data.keys()).find(|key| !is_key(key)) {
            return Err(format!("`{key}` is not a key: use letters, digits, '-', '_' and '.'"));
        }
        let mut variables = self.variables.iter().filter(|it| it.source == PodSource::ConfigMap);
        variables.find(|it| names.contains(&it.value)).map_or(Ok(()), |variable| {
            Err(format!(
                "only volumes can use `{}`; put variables in `spec.run.env`",
                variable.value
            ))
        })
    }
}

impl JobSpec {
    /// Replaces the Secrets that the account provides. An empty list restores the submitted job.
    pub fn set_account_secrets(&mut self, secrets: Vec<AccountSecret>) {
        let Some(pod) = &mut self.pod else { return };
        if secrets.is_empty() && pod.objects.account_secrets.is_empty() {
            return;
        }
        pod.objects.0.account_secrets = secrets;
        let entries = &mut self.secrets.0.all;
        entries.retain(|entry| entry.variable.is_some() || entry.file.is_some());
        for name in pod.objects.secret_names() {
            entries.push(SecretUse { name: name.clone(), variable: None, file: None });
        }
        if pod.objects.spills_with_secrets {
            self.placement.spill = pod.first_object().is_none() && pod.passed.is_empty();
        }
        for feature in [JobFeature::NamespaceObjects, JobFeature::PodObjects, JobFeature::Secrets] {
            self.needs.0.attributes.remove(&feature.attribute());
        }
        self.require_features();
    }

    /// True if nothing but Secrets can keep the job from spilling.
    #[must_use]
    pub fn spills_with_secrets(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.objects.spills_with_secrets)
    }

    /// Keeps a job with Secrets at its home, until the home finds them in its account.
    pub(crate) fn defer_spilling(&mut self) {
        let Some(pod) = self.pod.as_mut().filter(|_| self.placement.spill) else { return };
        if !pod.secret_references().is_empty() {
            pod.objects.0.spills_with_secrets = true;
            self.placement.spill = false;
        }
    }

    pub(crate) fn check_config_maps(&self) -> Result<(), JobSpecError> {
        let checked = match &self.pod {
            Some(pod) => pod.check_contents(&self.config_maps),
            None => PodOptions::default().check_contents(&self.config_maps),
        };
        checked.map_err(|reason| JobSpecError { path: "spec.kubernetes.configMaps", reason })
    }

    pub(crate) fn remove_own_objects(&mut self) {
        self.config_maps.clear();
        let Some(pod) = &mut self.pod else { return };
        pod.objects.0.config_maps.clear();
        pod.objects.0.account_secrets.clear();
        for volume in &mut pod.volumes {
            volume.is_written = false;
            volume.items.iter_mut().for_each(|item| item.mode = None);
        }
    }
}

/// True for a valid key of a ConfigMap or a Secret, which is also a plain file name.
#[must_use]
pub fn is_key(key: &str) -> bool {
    let is_plain = key.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    is_plain
        && (1..=super::NAME_BYTES_MAX).contains(&key.len())
        && key != "."
        && !key.starts_with("..")
}

/// True for a path that stays inside its volume.
#[must_use]
pub fn is_inner_path(path: &str) -> bool {
    !path.starts_with('/') && !path.contains('\0') && path_parts(path).all(|part| part != "..")
}

/// The parts of a path, without the empty ones and `.`.
pub fn path_parts(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|part| !matches!(*part, "" | "."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sub_path_stays_inside_a_shared_directory() {
        for (sub_path, is_valid) in [("a/b", true), ("a/../..", false), ("/etc", false)] {
            let volume = PodVolume {
                path: "/data".into(),
                source: PodSource::Inline,
                object: String::new(),
                sub_path: sub_path.into(),
                is_read_only: false,
                is_optional: false,
                size_mib: 0,
                mode: None,
                items: Vec::new(),
                name: "data".into(),
                is_written: false,
            };
            let pod = PodOptions { volumes: alloc::vec![volume], ..PodOptions::default() };
            let mut spec = JobSpec::sample();
            spec.container = Some(crate::job::container::ContainerSpec::of("busybox").into());
            assert_eq!(pod.check_with(&spec).is_ok(), is_valid, "{sub_path}");
        }
    }
}
