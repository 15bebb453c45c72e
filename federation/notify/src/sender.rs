//! The loop that reads the site's events and empties the outbox.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;

use fabric_daemon::{beside, collection_gauge};
use fabric_quic::env::Env;
use federation_client::{Client, ClientError, ClientResult};
use specs::fault::FaultCode;
use specs::id::SiteId;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::client::{Empty, UserRole};
use specs::wire::listing::EventPosition;
use specs::wire::method::rpc;
use specs::wire::notification::{LowBudgetsQuery, Recipient, WatchedEventsQuery, WatchedJob};
use tokio::sync::watch;

use crate::message::Notification;
use crate::outbox::DeliveryError;
use crate::state_file::{SenderState, StateFile};
use crate::transport::Transport;

const POLL_INTERVAL: Millis = Millis(1_000);
const BUDGET_INTERVAL: Millis = Millis(5_000);
/// The longest pause after the receiver was unavailable.
const PAUSE_MAX: Millis = Millis(60_000);
/// How long a stop waits for messages on their way, which would otherwise be repeated.
const STOP_SPAN: Millis = Millis(5_000);

pub struct Sender {
    env: Env,
    client: Client,
    transport: Arc<Transport>,
    file: StateFile,
    state: SenderState,
    is_changed: bool,
    /// None while a listing is needed.
    position: Option<EventPosition>,
    budgets_due: Instant,
    delivery_due: Instant,
    pause: Millis,
    /// The last error of the site, which is logged once.
    site_error: Option<FaultCode>,
    sizes: watch::Sender<Vec<(&'static str, usize)>>,
}

/// Sends one message without a site. A webhook needs no address.
///
/// # Errors
/// The receiver has not accepted it.
pub async fn send_test(env: &Env, transport: Transport, email: String) -> ClientResult<()> {
    let message = Notification {
        id: format!("{:016x}.test", env.random_u64()),
        event: "test".into(),
        subject: "Test message".into(),
        body: "This message comes from `federation notify test`.\n".into(),
        recipients: vec![Recipient { user: "test".parse().expect("the name is valid"), email }],
        ..Notification::default()
    };
    let site = "spillway".parse().expect("the name is valid");
    match send_all(Arc::new(transport), site, vec![message]).await?.pop() {
        Some(Err(DeliveryError::Unavailable(reason))) => {
            Err(ClientError::new(FaultCode::Unreachable, format!("cannot send: {reason}")).with_hint(
                "check the scheme, the port and the login; SSL_CERT_FILE names a private certificate authority",
            ))
        }
        Some(Err(DeliveryError::Refused(reason))) => {
            Err(ClientError::new(FaultCode::Forbidden, format!("the message was refused: {reason}")))
        }
        Some(Ok(())) | None => Ok(()),
    }
}

impl Sender {
    /// Reads the site once, so that wrong rights are an error at the start.
    ///
    /// # Errors
    /// The directory cannot be used, or the site does not answer this sender.
    pub async fn start(mut client: Client, transport: Transport, dir: &Path) -> ClientResult<Self> {
        let caller = client.call(rpc::UserWhoami, &Empty {}).await?;
        if caller.role != UserRole::Gateway {
            let channel = transport.channel();
            let message = format!("{} is not a sender of notifications", caller.user);
            return Err(ClientError::new(FaultCode::Forbidden, message).with_hint(format!(
                "log in with the token of `federation user add notify --role gateway --sends {channel}`"
            )));
        }
        let file = StateFile::open(dir)?;
        let mut state = file.load(client.site().to_string())?;
        // The operator may have corrected the settings.
        state.outbox.refused.values_mut().for_each(|refused| refused.due = Timestamp::ZERO);
        let env = client.env().clone();
        let mut sender = Self {
            client,
            transport: Arc::new(transport),
            file,
            state,
            is_changed: true,
            position: None,
            budgets_due: env.clock.now(),
            delivery_due: env.clock.now(),
            pause: POLL_INTERVAL,
            site_error: None,
            sizes: watch::Sender::default(),
            env,
        };
        sender.read().await?;
        sender.save()?;
        Ok(sender)
    }

    /// # Errors
    /// The address is in use.
    pub async fn serve_metrics(&self, address: SocketAddr) -> ClientResult<()> {
        let sizes = self.sizes.subscribe();
        let serving = collection_gauge::serve(&self.env, address, move |gauge| {
            sizes.borrow().iter().for_each(|(name, size)| gauge.set(name, *size));
        });
        Ok(serving.await?)
    }

    /// # Errors
    /// The state cannot be saved, or the sender's key was revoked.
    pub async fn run(mut self, stopped: impl Future<Output = ()>) -> ClientResult<()> {
        let env = self.env.clone();
        let mut stopped = pin!(stopped);
        loop {
            tokio::select! {
                () = &mut stopped => return Ok(()),
                outcome = self.follow() => outcome?,
            }
            let mut delivery = pin!(self.deliver());
            tokio::select! {
                () = &mut stopped => return env.timeout(STOP_SPAN, delivery).await.unwrap_or(Ok(())),
                outcome = &mut delivery => outcome?,
            }
        }
    }

    async fn follow(&mut self) -> ClientResult<()> {
        if self.due().is_empty() {
            self.env.sleep(POLL_INTERVAL).await;
        }
        let error = self.read().await.err();
        match &error {
            Some(error) if error.code() == FaultCode::TokenInvalid => return Err(error.clone()),
            Some(error) if self.site_error != Some(error.code()) => {
                tracing::warn!(%error, "cannot read the site's events; retrying");
            }
            None if self.site_error.is_some() => tracing::info!("the site answers again"),
            Some(_) | None => {}
        }
        self.site_error = error.map(|error| error.code());
        self.save()
    }

    /// Reads up to the present, or until the outbox is full.
    async fn read(&mut self) -> ClientResult<()> {
        while !self.state.outbox.is_full() {
            let query =
                WatchedEventsQuery { after: self.position, channel: self.transport.channel() };
            let events = self.client.call(rpc::NotifyEvents, &query).await?;
            let Some(next) = events.next else {
                self.position = None;
                continue;
            };
            if self.position.is_some() {
                self.handle_jobs(events.jobs);
            } else {
                self.list_jobs().await?;
            }
            self.position = Some(next);
            for message in self.state.tracker.advance(next.revision) {
                self.enqueue(message);
            }
            if let Some(archived) = events.archived {
                self.is_changed |= archived != self.state.tracker.archived;
                self.state.tracker.archived = archived;
                return self.read_budgets().await;
            }
        }
        Ok(())
    }

    async fn list_jobs(&mut self) -> ClientResult<()> {
        let mut query = self.state.tracker.begin_listing();
        loop {
            let page = self.client.call(rpc::NotifyJobs, &query).await?;
            self.handle_jobs(page.jobs);
            if page.next.0.is_empty() {
                return Ok(());
            }
            query.after = page.next;
        }
    }

    async fn read_budgets(&mut self) -> ClientResult<()> {
        let now = self.env.clock.now();
        if now < self.budgets_due {
            return Ok(());
        }
        self.budgets_due = now.after(BUDGET_INTERVAL);
        let mut query = LowBudgetsQuery { after: None };
        loop {
            let page = self.client.call(rpc::NotifyBudgets, &query).await?;
            let Some(last) = page.budgets.last() else { return Ok(()) };
            query.after = Some(last.account.clone());
            for low in &page.budgets {
                let Some(message) = self.state.tracker.handle_budget(low) else { continue };
                self.enqueue(message);
            }
        }
    }

    fn handle_jobs(&mut self, jobs: Vec<WatchedJob>) {
        for job in jobs {
            self.is_changed = true;
            for message in self.state.tracker.handle_job(job) {
                self.enqueue(message);
            }
        }
    }

    fn enqueue(&mut self, message: Notification) {
        self.is_changed = true;
        for copy in self.transport.copies(message) {
            self.state.outbox.push(copy);
        }
    }

    fn due(&self) -> Vec<(u64, Notification)> {
        if self.env.clock.now() < self.delivery_due {
            return Vec::new();
        }
        self.state.outbox.due(self.env.clock.wall())
    }

    async fn deliver(&mut self) -> ClientResult<()> {
        let batch = self.due();
        if batch.is_empty() {
            return Ok(());
        }
        let messages = batch.iter().map(|(_, message)| message.clone()).collect();
        let outcomes =
            send_all(self.transport.clone(), self.client.site().clone(), messages).await?;
        for ((number, message), outcome) in batch.iter().zip(outcomes) {
            self.handle_outcome(*number, message, outcome);
        }
        self.save()
    }

    fn handle_outcome(
        &mut self,
        number: u64,
        message: &Notification,
        outcome: Result<(), DeliveryError>,
    ) {
        let outbox = &mut self.state.outbox;
        let user = message.recipients.first().map(|recipient| recipient.user.as_str());
        match outcome {
            Ok(()) => {
                tracing::info!(id = message.id, user, "sent a message");
                outbox.handle_delivery(number);
            }
            Err(DeliveryError::Refused(reason)) => {
                tracing::warn!(id = message.id, user, reason, "a message was refused");
                if let Some(dropped) = outbox.handle_refusal(number, self.env.clock.wall()) {
                    tracing::error!(id = dropped.id, "giving up a refused message");
                }
            }
            Err(DeliveryError::Unavailable(reason)) => {
                tracing::warn!(reason, waiting = outbox.untried.len(), "cannot send; retrying");
                self.delivery_due = self.env.clock.now().after(self.pause);
                self.pause = self.pause.plus(self.pause).min(PAUSE_MAX);
                return;
            }
        }
        self.pause = POLL_INTERVAL;
        self.is_changed = true;
    }

    fn save(&mut self) -> ClientResult<()> {
        if !std::mem::take(&mut self.is_changed) {
            return Ok(());
        }
        self.sizes.send_replace(vec![
            ("notify.watches", self.state.tracker.watches.len()),
            ("notify.untried", self.state.outbox.untried.len()),
            ("notify.refused", self.state.outbox.refused.len()),
        ]);
        self.file.save(&self.state)
    }
}

async fn send_all(
    transport: Arc<Transport>,
    site: SiteId,
    messages: Vec<Notification>,
) -> ClientResult<Vec<Result<(), DeliveryError>>> {
    let sending = beside::run("deliver", move || transport.send_all(&site, &messages));
    sending.await.map_err(|error| ClientError::internal(format!("cannot send: {error}")))
}
