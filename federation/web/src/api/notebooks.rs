//! Lists, starts, stops and deletes notebooks.

use axum::response::Response;
use federation_client::documents::notebook::NotebookSettingsDocument;
use federation_client::documents::to_json;
use federation_client::jobs::notebook::{self, NotebookName, NotebookOptions};
use specs::job::JobSpec;
use specs::jobfile::parse_span;

use crate::error::ApiResult;
use crate::request::{ApiRequest, Parameters};
use crate::response;

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    Ok(response::list(&notebook::list(&mut request.session.client).await?.notebooks, None))
}

pub(crate) async fn settings(request: &mut ApiRequest) -> ApiResult<Response> {
    let settings = notebook::list(&mut request.session.client).await?.settings;
    let document = NotebookSettingsDocument::from(&settings);
    Ok(response::document("NotebookSettings", to_json(document), None))
}

pub(crate) async fn start(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let name = name_of(parameters)?;
    let options = NotebookOptions {
        gpus: parameters.get("gpus")?,
        models: parameters.all("model").to_vec(),
        cpus: parameters.get("cpus")?,
        memory: parameters.get("memory")?,
        time: parameters.get("time")?,
        image: parameters.get("image")?,
        idle_limit: parameters.get_with("idle_limit", |text| {
            parse_span(text).ok_or_else(|| "expected a span such as `30m`".to_owned())
        })?,
    };
    let client = &mut request.session.client;
    let settings = notebook::list(client).await?.settings;
    let spec = JobSpec::try_from(options.job_file(&name, &settings)?)?;
    let started = Box::pin(notebook::start(client, &name, spec)).await?;
    let label = name.find(&notebook::list(client).await?)?.endpoint().label();
    let url = request.server.apps_domain.as_ref().map(|domain| domain.origin(label.as_str()));
    Ok(response::document("NotebookStarted", to_json(started.document(url)), None))
}

pub(crate) async fn stop(request: &mut ApiRequest) -> ApiResult<Response> {
    let name = name_of(&request.parameters)?;
    Ok(response::one(&notebook::stop(&mut request.session.client, &name).await?, None))
}

pub(crate) async fn remove(request: &mut ApiRequest) -> ApiResult<Response> {
    let name = name_of(&request.parameters)?;
    Ok(response::one(&notebook::remove(&mut request.session.client, &name).await?, None))
}

fn name_of(parameters: &Parameters) -> ApiResult<NotebookName> {
    Ok(NotebookName {
        name: parameters.required("notebook")?,
        account: parameters.get("account")?,
        user: parameters.get("user")?,
    })
}
