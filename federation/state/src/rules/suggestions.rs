//! "Did you mean" suggestions for unknown names.

use alloc::string::String;
use alloc::vec::Vec;

use specs::id::AccountId;
use specs::jobfile::closest;

use crate::state::State;

/// Maximum number of known names that an unknown one is compared with.
pub const COMPARED_MAX: usize = 1_024;

/// The known name that was probably meant, as the beginning of a hint.
pub fn meant<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    let near = closest(name, known.take(COMPARED_MAX));
    near.map_or_else(String::new, |near| alloc::format!("did you mean `{near}`? "))
}

/// The account that was probably meant: a known account, or a subaccount of one.
pub fn meant_account(state: &State, account: &AccountId) -> String {
    let line: Vec<AccountId> = account.line().collect();
    let near = line.iter().rev().find_map(|above| {
        let known = state.quotas.keys().map(AccountId::as_str);
        let near = closest(above.as_str(), known.take(COMPARED_MAX))?;
        let rest = account.as_str().strip_prefix(above.as_str())?;
        Some(alloc::format!("did you mean `{near}{rest}`? "))
    });
    near.unwrap_or_default()
}
