//! `spec.expose`, and the defaults that it changes.

use alloc::boxed::Box;
use alloc::string::{String, ToString};

use serde::Deserialize;

use super::error::{JobFileError, Path};
use super::value::named;
use crate::job::expose::ExposeSpec;
use crate::job::{JobClass, JobSpec, bit_of};
use crate::wire::agent::Cause;

/// The endpoint that the job serves.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawExpose {
    /// 1 to 63 of a-z, 0-9 and '-'. Jobs of one account with the same name are replicas.
    pub name: String,
    /// A path that succeeds once the server can take requests, such as `/health`; if absent, it is
    /// ready once it listens.
    pub ready: Option<String>,
    /// True for a notebook, whose address belongs to its submitter.
    pub personal: Option<bool>,
    /// True to send `Host: localhost`, for a server that refuses other names, such as Jupyter.
    pub local_host: Option<bool>,
    /// True to pass a visitor's `Authorization` to an app that has its own login.
    pub own_login: Option<bool>,
}

impl RawExpose {
    /// Applies `--expose` and `--ready` to the field of a job file.
    pub fn set(field: &mut Option<Self>, name: Option<&str>, ready: Option<&str>) {
        if let Some(name) = name {
            field.get_or_insert_default().name = name.to_string();
        }
        if let Some(ready) = ready {
            field.get_or_insert_default().ready = Some(ready.to_string());
        }
    }

    /// Applies `--expose-local-host` and `--expose-own-login`.
    pub fn set_headers(
        field: &mut Option<Self>,
        local_host: Option<bool>,
        own_login: Option<bool>,
    ) {
        if local_host == Some(true) || own_login == Some(true) {
            field.get_or_insert_default();
        }
        if let Some(expose) = field {
            expose.local_host = local_host.or(expose.local_host);
            expose.own_login = own_login.or(expose.own_login);
        }
    }

    /// By default, a server accepts recalls, and is started again after a crash.
    pub(super) fn add_to(self, spec: &mut JobSpec, has_class: bool) -> Result<(), JobFileError> {
        let has_option = self.local_host.or(self.own_login).is_some();
        if self.name.is_empty() && (self.ready.is_some() || has_option) {
            let path = if has_option { "spec.expose" } else { "spec.expose.ready" };
            return Err(JobFileError::new(Path::of(path), "the job is not exposed")
                .with_hint("name its endpoint with --expose or `spec.expose.name`"));
        }
        if self.name.parse::<u16>().is_ok() {
            return Err(JobFileError::new(
                Path::of("spec.expose.name"),
                "takes a name, not a port",
            )
            .with_hint("choose a name such as `chat`, and let the server listen on $MASTER_PORT"));
        }
        let expose = ExposeSpec {
            name: named(&Path::of("spec.expose.name"), &self.name)?,
            ready: self.ready.unwrap_or_default(),
            is_personal: self.personal.unwrap_or_default(),
            wants_local_host: self.local_host.unwrap_or_default(),
            has_own_login: self.own_login.unwrap_or_default(),
        };
        if !has_class {
            spec.class = JobClass::Service;
            spec.preemptible.get_or_insert(true);
        }
        if spec.retry_on == 0 && spec.class == JobClass::Service && !expose.is_personal {
            spec.retry_on = bit_of(Cause::Exit) | bit_of(Cause::Node) | bit_of(Cause::Lease);
        }
        spec.expose = Some(Box::new(expose));
        spec.require_features();
        Ok(())
    }
}
