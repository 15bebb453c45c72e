//! Passes files between the pods of the Helm chart, through a Secret of their namespace.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use fabric_quic::env::Env;
use gpu_agent_machine::error;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ObjectMeta, PostParams};
use specs::fault::{Fault, FaultCode};

use super::api::{self, ApiError, call};

/// Creates the Secret from the files in `folder`, unless it exists or there are none. Then writes the
/// Secret's keys into `folder`.
///
/// # Errors
/// `NotFound` if there is no such Secret, and `Unreachable` if that is unknown.
pub async fn share_secret(env: &Env, name: &str, folder: &Path) -> Result<(), Fault> {
    let secrets: Api<Secret> = Api::default_namespaced(api::client().await?);
    let files = read_files(folder).map_err(error::disk("read", folder))?;
    if !files.is_empty() {
        let metadata = ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() };
        let secret = Secret { metadata, data: Some(files), ..Secret::default() };
        match call(env, secrets.create(&PostParams::default(), &secret)).await {
            Err(ApiError::Refused(status)) if status.is_already_exists() => {}
            created => drop(created.map_err(fault)?),
        }
    }
    let secret = call(env, secrets.get(name)).await.map_err(fault)?;
    for (key, ByteString(bytes)) in secret.data.unwrap_or_default() {
        fs::write(folder.join(key), bytes).map_err(error::disk("write to", folder))?;
    }
    Ok(())
}

fn read_files(folder: &Path) -> io::Result<BTreeMap<String, ByteString>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        files.insert(
            entry.file_name().to_string_lossy().into_owned(),
            ByteString(fs::read(entry.path())?),
        );
    }
    Ok(files)
}

fn fault(error: ApiError) -> Fault {
    let code = match &error {
        ApiError::Refused(status) if status.is_not_found() => FaultCode::NotFound,
        ApiError::Refused(_) => FaultCode::Forbidden,
        ApiError::Failed(_) | ApiError::NoAnswer(_) => FaultCode::Unreachable,
    };
    Fault::new(code, error.to_string())
}
