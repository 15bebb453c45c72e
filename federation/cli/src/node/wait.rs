//! Waits for a drain, a reboot or a removal to complete.

use federation_client::display;
use federation_terminal::app::{App, unless_interrupted};
use federation_terminal::error::{EXIT_TIMED_OUT, Failure, Outcome};
use federation_terminal::output::note;
use specs::unit::{Instant, Millis};

/// The poll interval while waiting for a drain or a reboot.
pub(super) const POLL_INTERVAL: Millis = Millis(1_000);

/// Waits for `work` until Ctrl-C, or until `--timeout` has passed since `begun`.
pub(crate) async fn wait_for<T>(
    app: &App,
    begun: Instant,
    work: impl Future<Output = Outcome<T>>,
    problem: &str,
    advice: &str,
) -> Outcome<T> {
    let work = unless_interrupted(work, || advice.to_owned());
    let Some(span) = app.timeout() else { return work.await };
    let left = begun.after(span).since(app.env().clock.now());
    app.env().timeout(left, work).await.unwrap_or_else(|_| {
        note(&format!("{problem} after {}; {advice}", display::span(span)));
        Err(Failure::Exit(EXIT_TIMED_OUT))
    })
}
