//! `federation account rm --purge`: lists what it deletes, and asks before it deletes files.

use federation_client::Client;
use federation_client::display::joined;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::{ask_user, note};
use specs::fault::FaultCode;
use specs::id::{AccountId, Revision};
use specs::job::files::size_text;
use specs::wire::client::{AccountContents, PurgeRequest, QuotaListRequest};
use specs::wire::method::rpc;

use crate::access::confirmation::Unconfirmed;

pub(super) struct PurgeOptions {
    pub(super) is_confirmed: bool,
    pub(super) is_dry_run: bool,
}

pub(super) async fn run(app: &App, account: AccountId, options: PurgeOptions) -> Outcome<()> {
    let mut client = app.consistent_client()?;
    let contents = list(&mut client, &account).await?;
    client.close().await;
    note_contents(&account, &contents);
    if options.is_dry_run {
        note("nothing is changed");
        return Ok(());
    }
    if !contents.files.is_empty() && !options.is_confirmed && !ask_user(app.terminal()) {
        let message = format!("{account} has stored files, and their deletion was not confirmed");
        return Err(Failure::new(FaultCode::Conflict, message).with_hint(
            "nothing is deleted; save what is needed with `federation job cp`, then add --yes",
        ));
    }
    let mut client = app.client()?;
    let request =
        PurgeRequest { account: Some(account.clone()), listed_in: contents.revision, list: None };
    client.call(rpc::AccountRemove, &request).await?;
    note(&format!("{account} is removed"));
    if !contents.removed_users.is_empty() || !contents.changed_users.is_empty() {
        Unconfirmed::wait_for(&mut client).await.note();
    }
    client.close().await;
    Ok(())
}

async fn list(client: &mut Client, account: &AccountId) -> Outcome<AccountContents> {
    let request =
        PurgeRequest { account: None, listed_in: Revision(0), list: Some(account.clone()) };
    match client.query(rpc::AccountRemove, &request).await {
        Err(failure) if failure.code() == FaultCode::InvalidArgument => {}
        answer => return Ok(answer?),
    }
    note("warning: the leader is of an earlier release, so the account's users keep their rights");
    let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?;
    let within = views.quotas.iter().filter(|view| view.account.is_within(account));
    let stored_bytes = within.map(|view| view.stored_bytes).max().unwrap_or_default();
    let files = (stored_bytes > 0).then(|| "all results, checkpoints and uploads".to_owned());
    Ok(AccountContents { files: Vec::from_iter(files), stored_bytes, ..AccountContents::default() })
}

fn note_contents(account: &AccountId, contents: &AccountContents) {
    note(&format!("the purge of {account} and its subaccounts deletes:"));
    note("  the limits, the fair share and the Unix user ids, but no usage records");
    note_names("  users, with their keys and tokens", &contents.removed_users);
    note_names("  registry logins", &contents.registries);
    note_names("  secrets", &contents.secrets);
    note_names(
        "  data sets, whose residency rules then bind no job or result",
        &contents.data_sets,
    );
    if !contents.files.is_empty() {
        note(&format!("  {} of files, which no backup holds:", size_text(contents.stored_bytes)));
        contents.files.iter().for_each(|entry| note(&format!("    {entry}")));
    }
    note_names(
        "users that stay, and lose the account and any tokens that are limited to it",
        &contents.changed_users,
    );
    note_names("public data sets that stay", &contents.public_data_sets);
}

fn note_names(heading: &str, names: &[impl ToString]) {
    if !names.is_empty() {
        note(&format!("{heading}: {}", joined(names)));
    }
}
