//! `spec.kubernetes`: the settings that come from a Kubernetes Job.

pub(super) mod gang;
pub(super) mod mpi;
pub(super) mod resources;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::Deserialize;

use super::config_maps::{self, RawConfigMap};
use super::error::{JobFileError, Path};
use super::quantity::parse_mib;
use crate::codec::OrDefault;
use crate::job::pod::objects::{ConfigMap, PodObjects};
use crate::job::pod::{PodItem, PodOptions, PodSource, PodVariable, PodVolume};
use gang::{RawPodGang, RawPodHost};

/// Settings that come from a Kubernetes Job. With them, `$(NAME)` in the command is expanded.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPod {
    /// True if the tasks get their index in the array as `JOB_COMPLETION_INDEX`.
    pub indexed: Option<bool>,
    /// True if the command is appended to the image's entry point, as `args` without `command` are.
    pub keep_entry_point: Option<bool>,
    /// The settings of an MPIJob.
    pub mpi: Option<mpi::RawMpi>,
    /// Requests that differ from their limits. A different amount in `spec.resources` replaces both.
    pub resources: Option<resources::RawPodResources>,
    /// Variables that are determined on the node, in this order. `spec.run.env` overrides them.
    #[serde(default)]
    pub env: Vec<RawPodVariable>,
    /// The mounts of empty directories, ConfigMaps, Secrets and claims.
    #[serde(default)]
    pub volumes: Vec<RawPodVolume>,
    /// ConfigMaps by name, which volumes use instead of those of a namespace.
    #[serde(default)]
    pub config_maps: BTreeMap<String, RawConfigMap>,
    /// Fields of a pod's `spec` that a Kubernetes engine of the job's home adds to the pod.
    pub passed: Option<serde_json::Value>,
    /// True if a pod gets the runtime class `nvidia` in a cluster that has it.
    pub nvidia_runtime: Option<bool>,
    /// Present if the job's nodes are the pods of a distributed workload.
    pub gang: Option<RawPodGang>,
    /// The pod's host name.
    pub host: Option<RawPodHost>,
}

/// A variable with one of `value`, `secret` and `configMap`.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPodVariable {
    /// Its name; without `key`, a prefix for the names of all keys.
    pub name: Option<String>,
    /// A text in which `$(NAME)` is expanded.
    pub value: Option<String>,
    /// The Secret that has its value.
    pub secret: Option<String>,
    /// The ConfigMap that has its value.
    pub config_map: Option<String>,
    /// The key in that object; all keys if absent.
    pub key: Option<String>,
    /// True if the job starts although the object or the key is missing.
    pub optional: Option<bool>,
}

/// An empty directory, unless it has one of `claim`, `secret` and `configMap`.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawPodVolume {
    /// Where the container sees it.
    pub path: String,
    /// A PersistentVolumeClaim.
    pub claim: Option<String>,
    /// A Secret, with a file for each key.
    pub secret: Option<String>,
    /// A ConfigMap, with a file for each key.
    pub config_map: Option<String>,
    /// The part of the object that is mounted; all of it if absent.
    pub sub_path: Option<String>,
    /// True if the tasks cannot write to it.
    pub read_only: Option<bool>,
    /// True if the job starts although the Secret or the ConfigMap is missing.
    pub optional: Option<bool>,
    /// The mode of its files, as a number.
    pub mode: Option<u32>,
    /// The only keys to show, by the paths of their files.
    #[serde(default)]
    pub items: BTreeMap<String, String>,
    /// The modes of single files of `items`, by their paths.
    #[serde(default)]
    pub item_modes: BTreeMap<String, u32>,
    /// Mounts of the same name share one empty directory.
    pub name: Option<String>,
    /// True if a pod keeps the empty directory in memory.
    pub memory: Option<bool>,
    /// The limit of the empty directory in a pod, such as `8Gi`.
    pub size: Option<String>,
}

impl RawPod {
    pub(super) fn contents(&self) -> Result<Vec<ConfigMap>, JobFileError> {
        self.config_maps.iter().map(|(name, raw)| config_maps::convert(name, raw)).collect()
    }

    pub(super) fn options(&self) -> Result<Box<PodOptions>, JobFileError> {
        let env = self.env.iter().enumerate().map(|(nth, it)| {
            it.convert()
                .map_err(|why| JobFileError::new(Path::of("spec.kubernetes.env").index(nth), why))
        });
        let volumes = self.volumes.iter().enumerate().map(|(nth, it)| {
            it.convert().map_err(|why| {
                JobFileError::new(Path::of("spec.kubernetes.volumes").index(nth), why)
            })
        });
        Ok(Box::new(PodOptions {
            is_indexed: self.indexed.unwrap_or_default(),
            keeps_entry_point: self.keep_entry_point.unwrap_or_default(),
            mpi: self.mpi.as_ref().map(mpi::RawMpi::convert).transpose()?,
            variables: env.collect::<Result<_, _>>()?,
            volumes: volumes.collect::<Result<_, _>>()?,
            objects: OrDefault(PodObjects {
                config_maps: self.config_maps.keys().cloned().collect(),
                ..PodObjects::default()
            }),
            uses_nvidia_runtime: self.nvidia_runtime.unwrap_or_default(),
            passed: self.passed.as_ref().map(ToString::to_string).unwrap_or_default(),
            gang: self.gang.as_ref().map(RawPodGang::convert).transpose()?,
            host: self.host.as_ref().map(RawPodHost::convert),
            resources: None,
        }))
    }
}

impl RawPodVariable {
    pub(super) fn convert(&self) -> Result<PodVariable, &'static str> {
        let (source, value) = match (&self.value, &self.secret, &self.config_map) {
            (Some(text), None, None) => (PodSource::Inline, text),
            (None, Some(name), None) => (PodSource::Secret, name),
            (None, None, Some(name)) => (PodSource::ConfigMap, name),
            _ => return Err("needs exactly one of `value`, `secret` and `configMap`"),
        };
        Ok(PodVariable {
            name: self.name.clone().unwrap_or_default(),
            source,
            value: value.clone(),
            key: self.key.clone().unwrap_or_default(),
            is_optional: self.optional.unwrap_or_default(),
        })
    }
}

impl RawPodVolume {
    /// Checks one mount, so that a reader can report each of them.
    ///
    /// # Errors
    /// Why it is invalid, or conflicts with an earlier one.
    pub fn check(&self, earlier: &[Self]) -> Result<(), String> {
        let earlier: Vec<PodVolume> = earlier.iter().filter_map(|it| it.convert().ok()).collect();
        self.convert()?.check(&earlier)
    }

    fn convert(&self) -> Result<PodVolume, &'static str> {
        let is_memory = self.memory.unwrap_or_default();
        let (source, object) = match (&self.claim, &self.secret, &self.config_map, is_memory) {
            (None, None, None, false) => (PodSource::Inline, ""),
            (None, None, None, true) => (PodSource::Memory, ""),
            (Some(name), None, None, false) => (PodSource::Claim, name.as_str()),
            (None, Some(name), None, false) => (PodSource::Secret, name.as_str()),
            (None, None, Some(name), false) => (PodSource::ConfigMap, name.as_str()),
            _ => return Err("has more than one of `claim`, `secret`, `configMap` and `memory`"),
        };
        let size = self.size.as_deref().map_or(Some(0), parse_mib);
        let items = self.items.iter().map(|(path, key)| PodItem {
            key: key.clone(),
            path: path.clone(),
            mode: self.item_modes.get(path).copied(),
        });
        Ok(PodVolume {
            path: self.path.clone(),
            source,
            object: object.into(),
            sub_path: self.sub_path.clone().unwrap_or_default(),
            is_read_only: self.read_only.unwrap_or_default(),
            is_optional: self.optional.unwrap_or_default(),
            size_mib: size
                .and_then(|mib| u32::try_from(mib).ok())
                .ok_or("its size is not one such as `8Gi`")?,
            mode: self.mode,
            items: items.collect(),
            name: self.name.clone().unwrap_or_default(),
            is_written: false,
        })
    }
}
