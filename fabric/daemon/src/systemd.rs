//! Notifications to systemd for services with `Type=notify`. They have no effect otherwise.

use fabric_quic::env::Env;
use sd_notify::NotifyState;
use specs::unit::Millis;

/// Reports readiness and a status text for `systemctl status`. Starts a task that pings the
/// watchdog twice per interval.
pub fn ready(env: &Env, status: &str) {
    notify_manager(&[NotifyState::Ready, NotifyState::Status(status)]);
    let Some(span) = sd_notify::watchdog_enabled() else { return };
    let half = Millis(u64::try_from(span.as_millis() / 2).unwrap_or(u64::MAX).max(1));
    let ticker = env.clone();
    env.spawn(async move {
        loop {
            notify_manager(&[NotifyState::Watchdog]);
            ticker.sleep(half).await;
        }
    });
}

/// True if systemd runs this machine.
#[must_use]
pub fn is_here() -> bool {
    sd_notify::booted().unwrap_or(false)
}

/// True if systemd started this process as a service and listens to it.
#[must_use]
pub fn is_service() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Reports that the daemon is shutting down on request.
pub fn stopping() {
    notify_manager(&[NotifyState::Stopping]);
}

fn notify_manager(news: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(news) {
        tracing::debug!(%error, "systemd cannot be told");
    }
}
