//! Lists pushed data sets. [`crate::jobs::files::data_transfer`] moves their files.

use specs::id::DataName;
use specs::wire::client::{DataQuery, PushedSetView, PushedSetViews};
use specs::wire::method::rpc;

use crate::{Client, ClientError, ClientResult};

/// All data sets that the user may read.
pub async fn list(client: &mut Client) -> ClientResult<PushedSetViews> {
    let mut all = client.call(rpc::DataList, &DataQuery::default()).await?;
    while all.cursor.is_some() {
        let page =
            client.call(rpc::DataList, &DataQuery { name: None, cursor: all.cursor }).await?;
        all.sets.extend(page.sets);
        all.cursor = page.cursor;
    }
    Ok(all)
}

pub async fn find(client: &mut Client, name: &DataName) -> ClientResult<PushedSetView> {
    let query = DataQuery { name: Some(name.clone()), cursor: None };
    let found = client.call(rpc::DataList, &query).await?.sets.pop();
    found.ok_or_else(|| ClientError::internal("the answer names no data set"))
}
