//! Submits a job again, from the beginning or from its last checkpoint.

use axum::response::Response;
use federation_client::documents::job_file::EnvValues;
use federation_client::jobs::rerun::{self, RerunStart};
use federation_client::jobs::show::{self, Extent};

use super::submit::{idempotency_key, submit_spec};
use crate::error::{ApiError, ApiResult};
use crate::request::ApiRequest;

pub(crate) async fn rerun(request: &mut ApiRequest) -> ApiResult<Response> {
    let text: String = request.parameters.required("job")?;
    let resumes = request.parameters.flag("resume")?;
    let start = if resumes { RerunStart::Checkpoint } else { RerunStart::Beginning };
    let key = idempotency_key(request)?;
    let client = &mut request.session.own_client();
    let shown = show::read(client, &text, EnvValues::Shown, Extent::All).await?;
    if shown.spec.launch.is_interactive {
        return Err(ApiError::invalid(format!("`{text}` is an interactive job"))
            .with_hint("use `federation job rerun` in a terminal"));
    }
    let spec = shown.spec.as_ref().clone();
    let mut plan = Box::pin(rerun::plan(client, &text, &shown, spec, start)).await?;
    let job = plan.jobs.pop().filter(|_| plan.jobs.is_empty()).ok_or_else(|| {
        ApiError::invalid(format!("`{text}` names a part of an array"))
            .with_hint("name one element, or the whole array")
    })?;
    submit_spec(request, &key, job.spec, Vec::from_iter(plan.note)).await
}
