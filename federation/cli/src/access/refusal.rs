//! Words a refusal in terms of what the user asked for. Many commands read before they act, and a role
//! that may not read is refused there.

use std::env;

use clap::Command;
use federation_terminal::error::Failure;
use specs::fault::{FaultCode, FaultDetail};
use specs::wire::method::Method;
use specs::wire::permission::Permission;

/// The main method of each command that may read first. No such read needs more rights than it.
const MAIN_METHODS: &[(&str, Method)] = &[
    ("controller add", Method::ControllerAdd),
    ("controller replace", Method::ControllerAdd),
    ("controller rm", Method::ControllerRemove),
    ("upgrade finalize", Method::UpgradeFinalize),
    ("authority status", Method::AuthorityStatus),
    ("authority prepare", Method::AuthorityPrepare),
    ("authority rotate", Method::AuthorityRotate),
    ("site set", Method::SiteSet),
    ("site lend set", Method::LendSet),
    ("site lend rm", Method::LendSet),
    ("site accept", Method::SiteAccept),
    ("site pause", Method::SitePause),
    ("site resume", Method::SitePause),
    ("site drain", Method::SitePause),
    ("site leave", Method::SiteLeave),
    ("site costs set", Method::SignalsSet),
    ("site costs clear", Method::SignalsSet),
    ("site weights set", Method::WeightsSet),
    ("site weights reset", Method::WeightsSet),
    ("data push", Method::DataPrepare),
    ("data set", Method::DataChange),
    ("data share", Method::DataChange),
    ("data unshare", Method::DataChange),
    ("data rm", Method::DataDelete),
    ("site residency add", Method::DataSetSet),
    ("site residency rm", Method::DataSetRemove),
    ("site link rm", Method::LinkSet),
    ("node drain", Method::NodeDrain),
    ("node resume", Method::NodeDrain),
    ("node clear-failures", Method::NodeClearFailures),
    ("node check-network", Method::NodeCheckNetwork),
    ("node rename", Method::NodeRename),
    ("node fence", Method::NodeFence),
    ("node burn-in start", Method::BurnInStart),
    ("node token rm", Method::TokenRemove),
    ("store s3 add", Method::EndpointAdd),
    ("store s3 ls", Method::EndpointList),
    ("store s3 rm", Method::EndpointRemove),
    ("store add", Method::StoreEnrol),
    ("store serve", Method::StoreEnrol),
    ("store ls", Method::StoreList),
    ("store recovered ls", Method::RecoveredList),
    ("store recovered cp", Method::RecoveredList),
    ("store recovered rm", Method::RecoveredRemove),
    ("store rm", Method::StoreRemove),
    ("gpu quarantine", Method::GpuWithhold),
    ("gpu release", Method::GpuWithhold),
    ("loan recall", Method::LoanRecall),
    ("usage price set", Method::PriceSet),
    ("usage price rm", Method::PriceSet),
    ("usage price ls", Method::PriceList),
    ("usage credit add", Method::CreditEnter),
    ("usage credit waive", Method::CreditEnter),
    ("usage credit reverse", Method::CreditEnter),
    ("usage credit ls", Method::CreditList),
    ("account add", Method::QuotaSet),
    ("account set", Method::QuotaSet),
    ("account rm", Method::QuotaRemove),
    ("reservation add", Method::ReservationMake),
    ("reservation rm", Method::ReservationEnd),
    ("job run", Method::JobSubmit),
    ("job rerun", Method::JobSubmit),
    ("job restart", Method::JobRestart),
    ("job logs", Method::JobLogs),
    ("job wait", Method::JobWait),
    ("job cp", Method::FilesSnapshot),
    ("job files export", Method::FilesExport),
    ("job files ls", Method::FilesList),
    ("job files rm", Method::FilesRemove),
    ("registry login", Method::RegistryLogin),
    ("registry logout", Method::RegistryLogout),
    ("notebook rm", Method::NotebookRemove),
    ("secret set", Method::SecretSet),
    ("secret rm", Method::SecretRemove),
    ("endpoint ls", Method::ExposedList),
    ("endpoint share", Method::ExposedShare),
    ("endpoint unshare", Method::ExposedShare),
    ("endpoint key add", Method::EndpointKeyAdd),
    ("endpoint key ls", Method::EndpointKeyList),
    ("endpoint key rm", Method::EndpointKeyRemove),
    ("token rm", Method::ApiTokenRevoke),
    ("user add", Method::UserAdd),
    ("user set", Method::UserSet),
    ("user rm", Method::UserRemove),
    ("user token", Method::UserToken),
    ("audit verify", Method::AuditVerify),
];

/// Replaces a refused preparation with the main method of the command that this process runs.
pub(crate) fn name_main_method(failure: Failure, commands: Command) -> Failure {
    let is_refusal = failure.code() == Some(FaultCode::Forbidden);
    match is_refusal.then(|| main_method(commands)).flatten() {
        Some(main) => name_method(failure, main),
        None => failure,
    }
}

/// The same for a command whose flags select its main method.
pub(crate) fn name_method(failure: Failure, main: Method) -> Failure {
    let Failure::Fault { fault, .. } = &failure else { return failure };
    let Some(FaultDetail::RefusedCall(call)) = fault.detail() else { return failure };
    let refused = call.method.parse::<Method>();
    let is_preparation = refused
        .is_ok_and(|it| it == Method::UploadPrepare || it.permission() <= Permission::ReadAll);
    if is_preparation { main.refusal(&call.caller).into() } else { failure }
}

fn main_method(commands: Command) -> Option<Method> {
    let line = crate::help::spellings::expand_short_command(env::args_os().collect());
    let matches = commands.ignore_errors(true).try_get_matches_from(line).ok()?;
    let levels = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let command = levels.map(|(name, _)| name).collect::<Vec<_>>().join(" ");
    MAIN_METHODS.iter().find(|(name, _)| *name == command).map(|(_, method)| *method)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use specs::fault::Fault;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn refused_read_names_the_main_method_by_detail_or_released_text() {
        let typed = Method::JobWhy.refusal("ada");
        let reworded = Fault { message: "access denied".into(), ..typed.clone() };
        for fault in [reworded, Fault { encoded_detail: None, ..typed }] {
            let named = name_method(fault.into(), Method::JobSubmit);
            assert_eq!(named.message(), Method::JobSubmit.refusal("ada").message);
        }
    }

    #[test]
    fn every_command_of_the_table_exists() {
        let root = Cli::command();
        for (command, _) in MAIN_METHODS {
            let found = command.split(' ').try_fold(&root, |parent, name| {
                parent.get_subcommands().find(|it| it.get_name() == name)
            });
            assert!(found.is_some(), "{command}");
        }
    }
}
