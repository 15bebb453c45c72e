//! `federation user`, `login`, `sso` and `audit`.

pub(crate) mod api_token;
pub(crate) mod audit;
pub(crate) mod confirmation;
pub(crate) mod doctor;
pub(crate) mod hidden;
pub(crate) mod login;
pub(crate) mod refusal;
pub(crate) mod registry;
pub(crate) mod secret;
mod secret_input;
pub(crate) mod sso;
mod sso_login;
pub(crate) mod user;
pub(crate) mod user_args;
mod user_name;
mod user_views;

pub(crate) use user_name::all_users;
