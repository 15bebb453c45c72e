//! The Unix user of an attempt, and file access with that user's rights.

use std::ffi::CString;
use std::io;
use std::path::{Path, PathBuf};

use nix::unistd::{User, getgrouplist, setfsgid, setfsuid};
use rustix::process::{DumpableBehavior, Gid, Uid, getgroups, set_dumpable_behavior};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_thread_groups,
};

use super::mount_table::{self, MountEntry};
use crate::protocol::IsolationPlan;

/// The beginning of the names of users from the pool.
const POOL_NAME_PREFIX: &str = "spillway-";
const SHELL_DEFAULT: &str = "/bin/sh";

#[derive(Debug, Clone)]
pub struct JobUser {
    pub name: String,
    pub uid: Uid,
    pub gid: Gid,
    pub(super) groups: Vec<Gid>,
    /// None for a user from the pool, which the name service does not know.
    pub home: Option<PathBuf>,
    pub(crate) shell: PathBuf,
}

impl JobUser {
    /// Queries the name service, which may block.
    ///
    /// # Errors
    /// Why the job must not run as the planned user.
    pub(crate) fn resolve(plan: &IsolationPlan) -> Result<Self, String> {
        match &plan.user_name {
            Some(name) => Self::named(name, plan.uid_min),
            None => Self::from_pool(plan.pool_uid),
        }
    }

    /// The owner of a file, for access to it.
    pub(crate) fn with_ids(uid: u32, gid: u32) -> Self {
        let gid = Gid::from_raw(gid);
        let shell = SHELL_DEFAULT.into();
        Self {
            name: uid.to_string(),
            uid: Uid::from_raw(uid),
            gid,
            groups: vec![gid],
            home: None,
            shell,
        }
    }

    pub fn named(name: &str, uid_min: u32) -> Result<Self, String> {
        let found = User::from_name(name)
            .map_err(|error| format!("cannot look up the Unix user `{name}`: {error}"))?;
        let Some(user) = found else {
            return Err(format!("there is no Unix user `{name}`"));
        };
        if user.uid.as_raw() < uid_min {
            let uid = user.uid;
            return Err(format!(
                "the Unix user `{name}` has the id {uid}, which is below {uid_min}"
            ));
        }
        let c_name = CString::new(user.name.clone()).map_err(|error| error.to_string())?;
        let groups = getgrouplist(&c_name, user.gid)
            .map_err(|error| format!("cannot look up the groups of `{name}`: {error}"))?;
        let has_shell = user.shell.is_absolute();
        Ok(Self {
            name: user.name,
            uid: Uid::from_raw(user.uid.as_raw()),
            gid: Gid::from_raw(user.gid.as_raw()),
            groups: groups.into_iter().map(|gid| Gid::from_raw(gid.as_raw())).collect(),
            home: Some(user.dir),
            shell: if has_shell { user.shell } else { SHELL_DEFAULT.into() },
        })
    }

    fn from_pool(id: u32) -> Result<Self, String> {
        if id == 0 || id == u32::MAX {
            return Err(
                "the site has allocated no user id to the job's account, because its range \
                        is used up or its upgrade is not finalized"
                    .into(),
            );
        }
        let name = format!("{POOL_NAME_PREFIX}{id}");
        // An operator may add users of this name, for example for NFSv4.
        if let Ok(Some(other)) = User::from_uid(id.into())
            && other.name != name
        {
            return Err(format!(
                "the id {id} from the site's pool belongs to the Unix user `{}`; change the range \
                 with `site set --uid-range`, then purge the account and create it again",
                other.name
            ));
        }
        let gid = Gid::from_raw(id);
        let shell = SHELL_DEFAULT.into();
        Ok(Self { name, uid: Uid::from_raw(id), gid, groups: vec![gid], home: None, shell })
    }

    /// The text of an error that this user got for a path of the node, with its likely cause.
    pub(crate) fn explain(&self, path: &Path, error: &io::Error) -> String {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return error.to_string();
        }
        let resolved = path.ancestors().find_map(|it| it.canonicalize().ok());
        self.explain_denial(&mount_table::read(), resolved.as_deref().unwrap_or(path), error)
    }

    fn explain_denial(&self, mounts: &[MountEntry], path: &Path, error: &io::Error) -> String {
        if mount_table::containing(mounts, path).is_none_or(|mount| mount.kind != "lustre") {
            return error.to_string();
        }
        let Self { name, uid, .. } = self;
        let other = if self.home.is_none() { ", or set `run_as = submitter`" } else { "" };
        format!(
            "{error}. Lustre denies all access to a user that its metadata servers do not know: \
             create `{name}` with the id {uid} there{other}"
        )
    }

    /// Gives the calling thread the file access rights of this user until the result is dropped.
    /// The thread's real id remains root, so the user cannot signal it.
    pub(crate) fn assume_rights(&self) -> io::Result<UserRights> {
        self.assume_rights_with(CapabilitySet::empty())
    }

    /// The same, but the thread keeps these capabilities.
    pub(crate) fn assume_rights_with(&self, effective: CapabilitySet) -> io::Result<UserRights> {
        let own = UserRights { groups: getgroups()?, capabilities: capabilities(None)? };
        set_thread_groups(&self.groups)?;
        setfsgid(self.gid.as_raw().into());
        setfsuid(self.uid.as_raw().into());
        // The call returns the previous id and no error, so only a second call shows a failure.
        if setfsuid(self.uid.as_raw().into()).as_raw() != self.uid.as_raw() {
            return Err(io::Error::other(format!("cannot act as the Unix user `{}`", self.name)));
        }
        set_capabilities(None, CapabilitySets { effective, ..own.capabilities })?;
        allow_inspection();
        Ok(own)
    }
}

/// Restores the thread's own rights when it is dropped.
#[must_use]
pub(crate) struct UserRights {
    groups: Vec<Gid>,
    capabilities: CapabilitySets,
}

impl Drop for UserRights {
    fn drop(&mut self) {
        // After a failure the thread has fewer rights, and its next operation fails.
        let _ = set_capabilities(None, self.capabilities);
        setfsuid(nix::unistd::geteuid());
        setfsgid(nix::unistd::getegid());
        let _ = set_thread_groups(&self.groups);
        allow_inspection();
    }
}

/// A change of ids hides a process's environment from an agent without `CAP_SYS_PTRACE`. The agent
/// needs it to find its supervisors.
fn allow_inspection() {
    let _ = set_dumpable_behavior(DumpableBehavior::Dumpable);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_on_lustre_names_the_metadata_servers() {
        let mounts = mount_table::parse(
            "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:6 / /lustre rw - lustre 10.0.0.1@o2ib:/fs rw\n",
        );
        let user = JobUser::from_pool(2_100_000_007).unwrap();
        let denied = io::Error::from(io::ErrorKind::PermissionDenied);
        let text = user.explain_denial(&mounts, Path::new("/lustre/acme"), &denied);
        assert!(text.contains("create `spillway-2100000007` with the id 2100000007"), "{text}");
        assert_eq!(user.explain_denial(&mounts, Path::new("/home"), &denied), denied.to_string());
    }
}
