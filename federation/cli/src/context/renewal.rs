//! Renews the certificate of the current context. The first command that connects to the site does
//! so in the last seven days of its validity, and also for a while after expiry.

use fabric_quic::renew::{ask_late, is_due_for_user};
use federation_terminal::app::App;
use federation_terminal::output::note;
use specs::unit::Millis;

use crate::args::Command;
use crate::context;
use crate::notify::NotifyCommand;
use crate::store::StoreCommand;
use crate::usage::UsageCommand;

/// How long a renewal may delay a command, before and after the certificate expires.
const EARLY_SPAN: Millis = Millis(2_000);
const LATE_SPAN: Millis = Millis(10_000);

/// True if a command needs the credentials of a context.
pub(crate) fn needs_credentials(command: &Command) -> bool {
    match command {
        Command::Store(StoreCommand::Serve(args)) if args.parent.is_some() => false,
        Command::Dev(_)
        | Command::Demo(_)
        | Command::DemoRouter(_)
        | Command::Bench(_)
        | Command::Init(_)
        | Command::Serve(_)
        | Command::Restore(_)
        | Command::Simulate(_)
        | Command::Replay(_)
        | Command::Context(_)
        | Command::Login(_)
        | Command::Notify(NotifyCommand::Test { .. })
        | Command::Usage(UsageCommand::Verify { .. })
        | Command::Completion { .. }
        | Command::Manual { .. }
        | Command::SlurmCommands { .. }
        | Command::Version(_) => false,
        Command::Controller(_)
        | Command::Status(_)
        | Command::Backup(_)
        | Command::Doctor(_)
        | Command::Upgrade(_)
        | Command::Authority(_)
        | Command::Invite(_)
        | Command::Join(_)
        | Command::Apply(_)
        | Command::Diff(_)
        | Command::Export(_)
        | Command::Site(_)
        | Command::Node(_)
        | Command::Store(_)
        | Command::Web(_)
        | Command::Notify(_)
        | Command::Gpu(_)
        | Command::Capacity(_)
        | Command::Grant(_)
        | Command::Loan(_)
        | Command::Quota(_)
        | Command::Usage(_)
        | Command::Registry(_)
        | Command::Secret(_)
        | Command::Endpoint(_)
        | Command::Notebook(_)
        | Command::Token(_)
        | Command::Data(_)
        | Command::Reservation(_)
        | Command::User(_)
        | Command::Sso(_)
        | Command::Audit(_)
        | Command::Job(_) => true,
    }
}

/// A failed renewal does not fail the command: the old certificate works until it expires. If the
/// new certificate cannot be saved, this command still uses it.
pub(crate) async fn renew_if_due(app: &App) {
    let Ok(target) = app.target() else { return };
    let env = app.env();
    let own = &target.credentials;
    let now = env.clock.wall();
    if !is_due_for_user(own.not_after(), now) {
        return;
    }
    let is_over = own.not_after() <= now;
    let span = if is_over { LATE_SPAN } else { EARLY_SPAN };
    let renewed = env.timeout(span, ask_late(env, own, &target.servers)).await;
    match renewed {
        Ok(Ok(new)) => {
            context::save_renewed(app, &new);
            app.renew(new);
        }
        Ok(Err(fault)) if is_over => {
            note(&format!(
                "your certificate has expired, and could not be renewed: {}",
                fault.message
            ));
            if !fault.hint.is_empty() {
                note(&format!("  {}", fault.hint));
            }
        }
        Err(_) if is_over => note("your certificate has expired, and no controller answers"),
        Ok(Err(_)) | Err(_) => {}
    }
}
