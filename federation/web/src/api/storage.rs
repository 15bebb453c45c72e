//! What fills the storage of accounts, and the deletion of data sets.

use axum::response::Response;
use federation_client::documents::to_json;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use specs::wire::client::{DataDelete, StorageItem, StorageQuery};
use specs::wire::method::rpc;

use crate::error::ApiResult;
use crate::request::ApiRequest;
use crate::response;

/// The stored files of a job or of a data set. Uploads without a job have neither.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StorageItemDocument {
    account: String,
    job: Option<String>,
    data_set: Option<String>,
    /// The job's name; empty if the job is archived.
    name: String,
    bytes: u64,
}

pub(crate) async fn list(request: &mut ApiRequest) -> ApiResult<Response> {
    let query = StorageQuery { account: request.parameters.get("account")? };
    let _share = request.server.access.limits.reports.take(&request.session.tenant, 1)?;
    let items = request.session.client.call(rpc::StorageList, &query).await?.items;
    let items = Vec::from_iter(items.into_iter().map(document).map(to_json));
    Ok(response::document("StorageItemList", json!({ "items": items }), None))
}

pub(crate) async fn remove_data_set(request: &mut ApiRequest) -> ApiResult<Response> {
    let deletion = DataDelete { name: request.parameters.required("name")?, force: false };
    request.session.client.call(rpc::DataDelete, &deletion).await?;
    Ok(response::done())
}

fn document(item: StorageItem) -> StorageItemDocument {
    StorageItemDocument {
        account: item.account.to_string(),
        job: item.job.map(|id| id.to_string()),
        data_set: item.data_set.map(|name| name.to_string()),
        name: item.name,
        bytes: item.bytes,
    }
}
