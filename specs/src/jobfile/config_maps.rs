//! `spec.kubernetes.configMaps`: the ConfigMaps that travel with a job.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

use super::error::{JobFileError, Path};
use crate::codec::Blob;
use crate::job::pod::objects::ConfigMap;

/// The files of a ConfigMap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawConfigMap {
    /// Texts by their keys.
    #[serde(default)]
    pub data: BTreeMap<String, String>,
    /// Bytes in base64 by their keys.
    #[serde(default)]
    pub binary_data: BTreeMap<String, String>,
}

impl RawConfigMap {
    /// Decodes a value of `binaryData`, which may have line breaks.
    #[must_use]
    pub fn decode(text: &str) -> Option<Vec<u8>> {
        STANDARD.decode(text.replace(['\r', '\n'], "")).ok()
    }
}

impl From<&ConfigMap> for RawConfigMap {
    fn from(map: &ConfigMap) -> Self {
        let mut raw = Self::default();
        for (key, Blob(bytes)) in &map.data {
            let text = str::from_utf8(bytes).ok();
            match text.filter(|text| text.chars().all(|c| c == '\n' || !c.is_control())) {
                Some(text) => raw.data.insert(key.clone(), text.into()),
                None => raw.binary_data.insert(key.clone(), STANDARD.encode(bytes)),
            };
        }
        raw
    }
}

pub(super) fn convert(name: &str, raw: &RawConfigMap) -> Result<ConfigMap, JobFileError> {
    let texts = raw.data.iter().map(|(key, text)| (key.clone(), Blob(text.clone().into_bytes())));
    let mut data: BTreeMap<String, Blob> = texts.collect();
    for (key, text) in &raw.binary_data {
        let path = Path::of("spec.kubernetes.configMaps").key(name).key("binaryData").key(key);
        let Some(bytes) = RawConfigMap::decode(text) else {
            return Err(JobFileError::new(path, "is not base64"));
        };
        if data.insert(key.clone(), Blob(bytes)).is_some() {
            return Err(JobFileError::new(path, "is also a key of `data`"));
        }
    }
    Ok(ConfigMap { name: name.into(), data })
}
