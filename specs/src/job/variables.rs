//! The names of environment variables, and those that a job cannot set.

/// Variables that the agent sets for each task, besides those that begin with `SPILLWAY_`. A file
/// that sets them is refused, because its values would be overwritten silently.
pub const ENV_RESERVED: &[&str] = &[
    "CUDA_DEVICE_ORDER",
    "CUDA_VISIBLE_DEVICES",
    "LOCAL_RANK",
    "LOCAL_WORLD_SIZE",
    "MASTER_ADDR",
    "MASTER_PORT",
    "NODE_RANK",
    "RANK",
    "WORLD_SIZE",
];

/// The secret of an exposed job's attempt. Gateways send it as a bearer token.
pub const ENDPOINT_SECRET_VARIABLE: &str = "SPILLWAY_ENDPOINT_SECRET";

pub(crate) fn is_reserved(name: &str) -> bool {
    name.starts_with("SPILLWAY_") || ENV_RESERVED.contains(&name)
}

/// True if a shell passes on a variable of that name.
#[must_use]
pub fn is_shell_identifier(name: &str) -> bool {
    !name.starts_with(|c: char| c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}
