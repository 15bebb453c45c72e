//! Documents and streams as responses.

use std::io;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use federation_client::documents::{self, Listed, insert_age, list_body};
use federation_client::{Client, ClientError};
use futures::{StreamExt, stream};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use specs::fault::FaultCode;
use specs::id::Revision;
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use tokio::sync::mpsc;

use crate::error::{ApiError, ApiResult};

/// How often the token of an open stream is checked.
const TOKEN_CHECK_INTERVAL: Millis = Millis(4_000);

pub(crate) fn json(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], format!("{value}\n")).into_response()
}

/// A document as `-o json` prints it.
pub(crate) fn document(kind: &str, mut body: Value, revision: Option<Revision>) -> Response {
    insert_age(revision, None, &mut body);
    json(&documents::document(kind, body))
}

/// The answer to a change that leaves nothing to show.
#[derive(Serialize, JsonSchema)]
pub(crate) struct DoneDocument {
    /// What the command would print on stderr.
    warnings: Vec<String>,
}

pub(crate) fn done() -> Response {
    done_with(Vec::new())
}

pub(crate) fn done_with(warnings: Vec<String>) -> Response {
    document("Done", documents::to_json(DoneDocument { warnings }), None)
}

pub(crate) fn one<T: Listed>(item: &T, revision: Option<Revision>) -> Response {
    document(T::KIND, item.json(), revision)
}

pub(crate) fn list<T: Listed>(items: &[T], revision: Option<Revision>) -> Response {
    document(&format!("{}List", T::KIND), list_body(items), revision)
}

/// Writes the body of a streamed response. A write waits while the caller does not read.
pub(crate) struct BodyWriter(mpsc::Sender<ApiResult<Bytes>>);

impl BodyWriter {
    pub(crate) async fn send(&self, data: impl Into<Bytes>) -> ApiResult<()> {
        let sent = self.0.send(Ok(data.into())).await;
        sent.map_err(|_| ApiError::new(FaultCode::Unreachable, "the caller has disconnected"))
    }
}

/// A body that a task of its own produces. The task ends when the caller disconnects, and when the
/// site no longer accepts the caller.
pub(crate) struct BodyStream {
    first: Option<Bytes>,
    rest: mpsc::Receiver<ApiResult<Bytes>>,
}

impl BodyStream {
    pub(crate) fn spawn<F>(client: &Client, produce: impl FnOnce(BodyWriter) -> F) -> Self
    where
        F: Future<Output = ApiResult<()>> + Send + 'static,
    {
        let (sender, rest) = mpsc::channel(1);
        let producing = Box::pin(produce(BodyWriter(sender.clone())));
        let refused = Box::pin(refusal(client.clone()));
        client.env().spawn(async move {
            let outcome = tokio::select! {
                outcome = producing => outcome,
                error = refused => Err(error.into()),
                () = sender.closed() => Ok(()),
            };
            if let Err(error) = outcome {
                let _ = sender.send(Err(error)).await;
            }
        });
        Self { first: None, rest }
    }

    /// Waits for the first bytes, so that an early failure gets its status.
    pub(crate) async fn started(mut self) -> ApiResult<Self> {
        self.first = self.rest.recv().await.transpose()?;
        Ok(self)
    }

    /// A later failure aborts the response, so that the caller does not take it for complete.
    pub(crate) fn respond(self, content_type: &'static str) -> Response {
        let Self { first, mut rest } = self;
        let rest = stream::poll_fn(move |context| rest.poll_recv(context));
        let rest = rest.map(|chunk| chunk.map_err(|_| io::Error::other("the stream has failed")));
        let body = Body::from_stream(stream::iter(first.map(Ok)).chain(rest));
        // The last header keeps nginx from collecting the body before it passes it on.
        ([("content-type", content_type), ("x-accel-buffering", "no")], body).into_response()
    }
}

/// Completes when the site refuses the client's user.
async fn refusal(mut client: Client) -> ClientError {
    loop {
        client.env().sleep(TOKEN_CHECK_INTERVAL).await;
        if let Err(error) = client.call(rpc::UserWhoami, &Empty {}).await
            && !error.code().is_retryable()
        {
            return error;
        }
    }
}
