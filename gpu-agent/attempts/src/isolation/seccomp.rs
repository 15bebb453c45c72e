//! The filter for the system calls of containers.
//!
//! Tasks do not descend from the container runtime, so they would not inherit its filter. The agent
//! compiles the node's profile, and each process installs the result when it enters the sandbox.

#![expect(unsafe_code, reason = "rustix has no call that installs a filter")]

mod library;
mod profile;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::libc;
use rustix::thread::CapabilitySet;
use specs::codec::Blob;

use super::file_version::FileVersion;
use library::Libseccomp;
use profile::Profile;

/// Podman's profiles: the operator's, and else the distribution's.
const PROFILES: [&str; 2] = ["/etc/containers/seccomp.json", "/usr/share/containers/seccomp.json"];

/// A node's profile as BPF programs.
#[derive(Debug, Clone)]
pub(super) struct SeccompFilters {
    pub(super) profile: PathBuf,
    version: Option<FileVersion>,
    pub(super) for_root: Blob,
    /// The filter for a container without capabilities.
    pub(super) for_user: Blob,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SeccompError {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("cannot use the seccomp profile `{}`: {why}", profile.display())]
    Unusable { profile: PathBuf, why: String },
}

impl SeccompFilters {
    /// Compiles the `named` profile, or else Podman's. Returns `earlier` if its file is unchanged.
    pub(super) fn load(
        named: Option<&Path>,
        root_capabilities: CapabilitySet,
        earlier: Option<Self>,
    ) -> Result<Self, SeccompError> {
        let profile = named.or_else(|| PROFILES.into_iter().map(Path::new).find(|it| it.exists()));
        let profile = profile.ok_or(SeccompError::Missing(PROFILES[1]))?;
        let version = FileVersion::of(profile.into());
        if let Some(earlier) = earlier.filter(|it| it.profile == profile && it.version == version) {
            return Ok(earlier);
        }
        let library = Libseccomp::load().map_err(|_| SeccompError::Missing(Libseccomp::FILE))?;
        let compiled = fs::read(profile).and_then(|bytes| {
            let rules: Profile = serde_json::from_slice(&bytes)?;
            let for_root = rules.compile(&library, root_capabilities)?;
            let for_user = rules.compile(&library, CapabilitySet::empty())?;
            Ok(Self { profile: profile.into(), version, for_root, for_user })
        });
        compiled.map_err(|error| SeccompError::Unusable {
            profile: profile.into(),
            why: error.to_string(),
        })
    }
}

/// Filters the calling thread and its descendants. It needs `no_new_privs`, and does not allocate.
pub(super) fn install(filter: &Blob) -> io::Result<()> {
    let instructions = filter.0.len() / size_of::<libc::sock_filter>();
    let program = libc::sock_fprog {
        len: u16::try_from(instructions).map_err(|_| io::ErrorKind::InvalidInput)?,
        filter: filter.0.as_ptr().cast_mut().cast(),
    };
    // Without the flag, kernels before 5.16 slow the job down with further Spectre mitigations.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel only copies the program, which has at least `len` instructions.
    let result = unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
