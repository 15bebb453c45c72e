//! Submits many jobs concurrently.

use std::sync::Arc;

use fabric_quic::connection::CallError;
use futures::StreamExt;
use specs::fault::{Fault, FaultCode};
use specs::wire::client::{JobSubmit, JobSubmitted};
use specs::wire::method::Method;

use super::lane::SubmitLane;
use super::request::Effect;
use super::{BACKOFF, TRY_SPAN};
use crate::{Client, ClientError, ClientResult};

/// Maximum number of submissions in flight.
const IN_FLIGHT_MAX: usize = 1_024;

impl Client {
    /// Submits jobs over one lane, and retries until all are answered or none was for too long.
    /// A request takes effect once, however often it is sent. Returns the outcomes in order.
    pub(crate) async fn submit_many(
        &mut self,
        requests: &[JobSubmit],
    ) -> Vec<ClientResult<JobSubmitted>> {
        let mut last: Vec<Result<JobSubmitted, Fault>> = requests
            .iter()
            .map(|_| Err(Fault::new(FaultCode::Unreachable, "no controller was asked")))
            .collect();
        let mut unsure = vec![false; requests.len()];
        let mut limit = self.env.clock.now().after(self.budget);
        let mut pause = BACKOFF.base;
        loop {
            let pending: Vec<_> = (0..requests.len())
                .filter(|&nth| needs_retry(&last[nth]))
                .map(|nth| (nth, requests[nth].clone()))
                .collect();
            if pending.is_empty() || self.env.clock.now() >= limit {
                break;
            }
            let mut has_progressed = false;
            for (nth, outcome) in self.round(pending).await {
                has_progressed |= !needs_retry(&outcome);
                unsure[nth] |=
                    outcome.as_ref().is_err_and(|fault| fault.code == FaultCode::OutcomeUnknown);
                last[nth] = outcome;
            }
            if has_progressed {
                limit = self.env.clock.now().after(self.budget);
                pause = BACKOFF.base;
            } else {
                self.env.sleep(pause).await;
                pause = BACKOFF.after(pause);
            }
        }
        if last.iter().any(Result::is_ok) {
            self.observer.changed();
        }
        last.into_iter()
            .zip(unsure)
            .map(|(outcome, is_unsure)| match outcome {
                Err(fault) if fault.code.is_retryable() => Err(self.timeout_failure(
                    Method::JobSubmit,
                    Effect::Changes,
                    self.budget,
                    fault,
                    is_unsure,
                )),
                outcome => outcome.map_err(ClientError::from),
            })
            .collect()
    }

    /// Sends each submission once, all to the same controller.
    async fn round(
        &mut self,
        pending: Vec<(usize, JobSubmit)>,
    ) -> Vec<(usize, Result<JobSubmitted, Fault>)> {
        let env = self.env.clone();
        let opened = async {
            let connection = self.connection().await?;
            SubmitLane::open(&env, &connection).await.map_err(CallError::into_fault)
        };
        let opened = env.timeout(TRY_SPAN, opened).await.unwrap_or_else(|_| {
            Err(Fault::new(FaultCode::Unreachable, "no controller was reached in time"))
        });
        let lane = match opened {
            Ok(lane) => Arc::new(lane),
            Err(fault) => {
                self.fail_over();
                return pending.into_iter().map(|(nth, _)| (nth, Err(fault.clone()))).collect();
            }
        };
        let outcomes: Vec<_> = futures::stream::iter(pending)
            .map(|(nth, submit)| {
                let env = env.clone();
                let lane = lane.clone();
                async move {
                    let outcome = env.timeout(TRY_SPAN, lane.submit(submit)).await;
                    let outcome = outcome.unwrap_or_else(|_| {
                        Err(Fault::new(FaultCode::OutcomeUnknown, "no answer came in time"))
                    });
                    (nth, outcome)
                }
            })
            .buffer_unordered(IN_FLIGHT_MAX)
            .collect()
            .await;
        if let Some((_, Err(fault))) = outcomes.iter().find(|(_, outcome)| needs_retry(outcome)) {
            self.fail_over();
            self.follow_leader(fault);
        }
        outcomes
    }
}

fn needs_retry(outcome: &Result<JobSubmitted, Fault>) -> bool {
    outcome.as_ref().is_err_and(|fault| fault.code.is_retryable())
}
