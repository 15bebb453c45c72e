//! Cancels jobs.

use specs::codec::OrDefault;
use specs::fault::FaultCode;
use specs::released;
use specs::wire::client::JobCancelled;
use specs::wire::listing::{JobCancel, JobFilter};
use specs::wire::method::rpc;

use crate::{Client, ClientError, ClientResult};

pub async fn cancel(
    client: &mut Client,
    texts: Vec<String>,
    filter: &JobFilter,
) -> ClientResult<JobCancelled> {
    let filter = OrDefault(filter.clone());
    let request = match texts.as_slice() {
        [job] if *filter == JobFilter::default() => {
            JobCancel { text: job.clone(), texts: Vec::new(), filter }
        }
        _ => JobCancel { text: String::new(), texts, filter },
    };
    let is_plain = !request.text.is_empty();
    let answer: ClientResult<JobCancelled> = client.call(rpc::JobCancel, &request).await;
    answer.map_err(|failure| {
        if is_plain || !released::lacks_batch_cancel(&failure.fault) {
            return failure;
        }
        let message = "the site's controllers are of an older release, which cancels one job at a \
                       time; nothing was cancelled";
        ClientError::new(FaultCode::VersionMismatch, message)
            .with_hint("name one job, without filters")
    })
}
