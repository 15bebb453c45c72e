//! The rights that methods require, and the roles that have them. The manual prints the table.

use alloc::format;

use crate::fault::{Fault, FaultCode, FaultDetail, RefusedCall};
use crate::wire::client::UserRole;
use crate::wire::method::Method;
pub use crate::wire::method::Permission;

impl Permission {
    /// True if a user with this role has the right.
    #[must_use]
    pub fn is_granted(self, role: UserRole, sees_all_accounts: bool) -> bool {
        match self {
            Self::Identify => true,
            Self::Read => role.includes(UserRole::Viewer),
            Self::ReadAll => role.includes(UserRole::Viewer) && sees_all_accounts,
            Self::ManageJobs => role.includes(UserRole::Submitter),
            Self::Operate => role.includes(UserRole::Operator),
            Self::Administer => role.includes(UserRole::Admin),
            Self::PassOn => role == UserRole::Gateway,
            Self::Internal => false,
        }
    }

    /// The users that have the right, for messages.
    #[must_use]
    pub fn holders(self) -> &'static str {
        match self {
            Self::Identify => "any user",
            Self::Read => "a viewer, a submitter, an operator or an admin",
            Self::ReadAll => "a viewer without accounts, an operator or an admin",
            Self::ManageJobs => "a submitter, an operator or an admin",
            Self::Operate => "an operator or an admin",
            Self::Administer => "an admin",
            Self::PassOn => "a gateway",
            Self::Internal => "the site's own processes",
        }
    }
}

impl Method {
    /// The fault for a caller that lacks the right.
    #[must_use]
    pub fn refusal(self, caller: &str) -> Fault {
        let advice = if self == Self::UserToken {
            "for a token of your own, run `federation token add`"
        } else {
            "see `federation user whoami`"
        };
        let hint = format!("this needs {}; {advice}", self.permission().holders());
        let call = RefusedCall { caller: caller.into(), method: self.as_str().into() };
        Fault::of(FaultCode::Forbidden, &FaultDetail::RefusedCall(call)).with_hint(hint)
    }
}
