//! The server's own way to the leader and to the stores.

use std::sync::Arc;

use fabric_quic::env::Env;
use fabric_quic::pool::Pool;
use federation_client::jobs::session::{NewSession, TaskAccess};
use federation_client::{Client, ClientResult};
use parking_lot::Mutex;
use specs::id::EndpointLabel;
use specs::unit::Millis;
use specs::wire::endpoint::{EndpointQuery, EndpointReplica, EndpointReplicas};
use specs::wire::method::rpc;
use specs::wire::session::JobTask;

/// Outlasts an election.
const CALL_SPAN: Millis = Millis(10_000);

#[derive(Clone)]
pub(super) struct SiteClient {
    pub(super) env: Env,
    client: Arc<Mutex<Client>>,
    /// All sessions through a store share one connection.
    stores: Pool,
}

impl SiteClient {
    pub(super) fn new(client: Arc<Mutex<Client>>) -> Self {
        let env = client.lock().env().clone();
        let stores = client.lock().pool();
        Self { env, client, stores }
    }

    pub(super) async fn look_up(&self, label: &EndpointLabel) -> ClientResult<EndpointReplicas> {
        let mut client = self.client();
        let query = EndpointQuery { label: label.clone() };
        let listing = Box::pin(client.call(rpc::ExposedShow, &query)).await?;
        self.client.lock().adopt_connection(&client);
        Ok(listing)
    }

    pub(super) async fn serve(&self, replica: &EndpointReplica) -> ClientResult<NewSession> {
        let task = JobTask { job: replica.job, task: 0 };
        let mut access = TaskAccess::new(&self.client(), task).with_pool(self.stores.clone());
        Box::pin(access.serve(replica.epoch)).await
    }

    fn client(&self) -> Client {
        self.client.lock().clone().within(CALL_SPAN)
    }
}
