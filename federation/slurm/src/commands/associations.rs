//! `sacctmgr` and `sshare`, with which tools validate the value of `--account`.
//!
//! That option names an account of a Slurm cluster, which only the cluster knows. Both commands
//! therefore list nothing, and the tools skip their validation.

use super::columns::abbreviates;
use super::console;
use super::syntax::SlurmCommand;
use crate::getopt::Parsed;

pub(super) const SACCTMGR: SlurmCommand = SlurmCommand {
    name: "sacctmgr",
    operands: "list|show accounts|associations|users [CONDITION]...",
    switches: &[
        "associations s",
        "noheader n",
        "parsable p",
        "parsable2 P",
        "quiet Q",
        "readonly r",
    ],
    valued: &[],
    variables: &[],
    check,
    run: |parsed, _, _| {
        check(parsed)?;
        explain("sacctmgr", parsed);
        Ok(())
    },
};

pub(super) const SSHARE: SlurmCommand = SlurmCommand {
    name: "sshare",
    operands: "",
    switches: &["all a", "long l", "noheader n", "parsable p", "parsable2 P", "Users U"],
    valued: &["accounts A", "format o", "users u"],
    variables: &[],
    check: |_| Ok(()),
    run: |parsed, _, _| {
        explain("sshare", parsed);
        Ok(())
    },
};

const ADVICE: &str = "see `federation account ls` for the site's accounts";

fn check(parsed: &Parsed) -> Result<(), String> {
    if let [verb, entity, ..] = parsed.operands.as_slice()
        && ["list", "show"].iter().any(|known| abbreviates(verb, known))
        && ["accounts", "associations", "users"].iter().any(|known| abbreviates(entity, known))
    {
        return Ok(());
    }
    Err(format!("only accounts, associations and users can be listed; {ADVICE}"))
}

fn explain(name: &str, parsed: &Parsed) {
    if !parsed.has("noheader") {
        console::note(&format!("{name}: a site has no Slurm associations; {ADVICE}"));
    }
}
