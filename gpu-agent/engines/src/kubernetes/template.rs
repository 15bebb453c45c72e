//! The operator's choices for the Jobs of an engine.

use std::fs;
use std::path::Path;

use gpu_agent_machine::error;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::PodSpec;
use serde_json::Value;
use specs::fault::Fault;

/// A Job manifest. Its first container is that of the job.
#[derive(Debug, Clone, Default)]
pub(super) struct Template(pub Job);

impl Template {
    pub(super) fn read(path: &Path) -> Result<Self, Fault> {
        let text = fs::read_to_string(path).map_err(|error| error.to_string());
        text.and_then(|text| Self::parse(&text)).map_err(|why| {
            error::invalid_argument(format!("{}: {why}", path.display()))
                .with_hint("a template is a `batch/v1` Job; each of its fields is optional")
        })
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let options = serde_saphyr::options! { legacy_octal_numbers: true, with_snippet: false };
        let written = serde_saphyr::from_str_with_options::<Value>(text, options);
        let mut written = written.map_err(|error| error.to_string())?;
        quote_quantities(&mut written);
        let job: Option<Job> =
            serde_json::from_value(written.clone()).map_err(|it| it.to_string())?;
        let job = job.unwrap_or_default();
        let understood = serde_json::to_value(&job).map_err(|error| error.to_string())?;
        match unknown_field(&written, &understood) {
            Some(path) => {
                Err(format!("`{}` is not a field of a Job", path.trim_start_matches('.')))
            }
            None => Ok(Self(job)),
        }
    }

    /// True if its pods have all pull secrets that the pods of `other` have in the same namespace.
    pub(super) fn has_pull_secrets_of(&self, other: &Self) -> bool {
        let own = self.pod().cloned().unwrap_or_default();
        let other = other.pod().cloned().unwrap_or_default();
        let secrets = own.image_pull_secrets.unwrap_or_default();
        let needed = other.image_pull_secrets.unwrap_or_default();
        if !needed.is_empty() {
            return needed.iter().all(|secret| secrets.contains(secret));
        }
        // Only a pod without pull secrets gets those of its service account.
        secrets.is_empty()
            && own.service_account_name.or(own.service_account)
                == other.service_account_name.or(other.service_account)
    }

    fn pod(&self) -> Option<&PodSpec> {
        self.0.spec.as_ref()?.template.spec.as_ref()
    }

    pub(super) fn has_image(&self) -> bool {
        self.pod().and_then(|pod| pod.containers.first()).is_some_and(|it| it.image.is_some())
    }
}

/// People write `cpu: 2`, and the types of the API need a text.
pub(super) fn quote_quantities(value: &mut Value) {
    if let Value::Array(items) = value {
        return items.iter_mut().for_each(quote_quantities);
    }
    for (name, field) in value.as_object_mut().into_iter().flatten() {
        let amounts = field.as_object_mut().filter(|_| name == "limits" || name == "requests");
        for amount in amounts.into_iter().flat_map(|it| it.values_mut()).filter(|it| it.is_number())
        {
            *amount = amount.to_string().into();
        }
        quote_quantities(field);
    }
}

/// The types of the API drop a misspelled field, which might be a security setting.
pub(super) fn unknown_field(written: &Value, understood: &Value) -> Option<String> {
    if let Value::Array(items) = written {
        let mut items = items.iter().enumerate();
        return items.find_map(|(nth, it)| {
            Some(format!("[{nth}]{}", unknown_field(it, &understood[nth])?))
        });
    }
    let mut fields = written.as_object()?.iter().filter(|(_, value)| !value.is_null());
    fields.find_map(|(name, value)| match understood.get(name) {
        Some(known) => Some(format!(".{name}{}", unknown_field(value, known)?)),
        None => Some(format!(".{name}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_field_is_optional_and_an_unknown_one_is_named() {
        assert!(!Template::parse("{}").unwrap().has_image());
        let container =
            |fields| format!("spec: {{template: {{spec: {{containers: [{{{fields}}}]}}}}}}");
        assert!(
            Template::parse(&container("image: a, resources: {limits: {cpu: 2}}"))
                .unwrap()
                .has_image()
        );
        let error = Template::parse(&container("securityContext: {runAsUsr: 7}")).unwrap_err();
        assert!(
            error.contains("`spec.template.spec.containers[0].securityContext.runAsUsr`"),
            "{error}"
        );
        assert!(Template::parse("{apiVersion: v1, kind: Pod}").is_err());
    }
}
