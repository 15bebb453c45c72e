//! Raises the version of the site once every member supports the next.

use fabric_quic::pool::CONTROL;
use federation_state::command::{Command, SetVersion};
use futures::future::join_all;
use specs::codec::Message;
use specs::id::ControllerId;
use specs::unit::Millis;
use specs::version::{ClusterVersion, Versions};
use specs::wire::method::Method;

use crate::members::Member;
use crate::node::RaftNode;
use crate::propose::ProposeError;
use crate::version_gate::BUILD;
use crate::wire::{TailRequest, TailResponse};

/// The timeout of a version query.
const QUERY_TIMEOUT: Millis = Millis(2_000);

/// The versions that a member supports, and its build.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVersion {
    pub known: Versions,
    /// Empty for a build that does not report it.
    pub build: String,
}

/// A member and its answer to a version query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVersions {
    pub member: Member,
    /// None if it did not answer.
    pub reported: Option<MemberVersion>,
}

impl MemberVersions {
    /// Why this member prevents the site from having `version`.
    #[must_use]
    pub fn hinders(&self, version: ClusterVersion) -> Option<String> {
        match &self.reported {
            None => Some("it does not answer".to_owned()),
            Some(reported) if reported.known.has(version) => None,
            Some(reported) => Some(format!("it knows {}", reported.known)),
        }
    }
}

/// Why the site's version was not raised.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaiseError {
    /// Nothing was done.
    #[error("the site has version {0}, and can only be raised by one")]
    NotNext(ClusterVersion),
    /// Nothing was done. Names the members, each with its reason.
    #[error("not all controllers support it: {0}")]
    Hindered(String),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl RaftNode {
    /// Queries every member for the versions that it supports.
    pub async fn member_versions(&self) -> Vec<MemberVersions> {
        self.versions_of(self.members()).await
    }

    async fn versions_of(&self, members: Vec<Member>) -> Vec<MemberVersions> {
        let query = members.into_iter().map(|member| async move {
            let reported = if member.id == self.inner.id {
                Some(MemberVersion { known: self.inner.own.gate.known, build: BUILD.to_owned() })
            } else {
                self.query_version(member.clone()).await
            };
            MemberVersions { member, reported }
        });
        join_all(query).await
    }

    async fn query_version(&self, member: Member) -> Option<MemberVersion> {
        let body = TailRequest {}.encode();
        let query = self.inner.calls.call(member, CONTROL, Method::RaftTail, body, QUERY_TIMEOUT);
        let answer = query.await.ok()?;
        let TailResponse { oldest, newest, build, .. } = TailResponse::decode(&answer).ok()?;
        Some(MemberVersion { known: Versions { oldest, newest }, build })
    }

    /// Raises the site's version by one, if every member confirms during this call that it supports
    /// `to`. Returns false if the site already has that version.
    ///
    /// # Errors
    /// See [`RaiseError`].
    pub async fn raise_version(&self, to: ClusterVersion) -> Result<bool, RaiseError> {
        self.raise_version_with(to, Command::SetVersion(SetVersion { version: to })).await
    }

    /// As [`RaftNode::raise_version`], with a command that contains the [`SetVersion`].
    pub async fn raise_version_with(
        &self,
        to: ClusterVersion,
        command: Command,
    ) -> Result<bool, RaiseError> {
        // Blocks membership changes until the version is raised.
        let _changing = self.inner.changing.lock().await;
        let version = self.confirm().await?.version;
        if to <= version {
            return Ok(false);
        }
        if to != version.next() {
            return Err(RaiseError::NotNext(version));
        }
        let members = self.member_versions().await;
        let hindered: Vec<String> = members
            .iter()
            .filter_map(|versions| {
                Some(format!("{}: {}", versions.member.id, versions.hinders(to)?))
            })
            .collect();
        if !hindered.is_empty() {
            return Err(RaiseError::Hindered(hindered.join("; ")));
        }
        self.propose(command).await?;
        Ok(self.state().version >= to)
    }

    /// Learners that must not vote, because they have not confirmed that they support the site's
    /// version.
    pub async fn unfit_learners(&self) -> Vec<ControllerId> {
        let learners = self.members().into_iter().filter(|member| !member.voter).collect();
        let version = self.state().version;
        let mut unfit = Vec::new();
        for versions in self.versions_of(learners).await {
            let Some(why) = versions.hinders(version) else { continue };
            let id = versions.member.id;
            if versions.reported.is_some() {
                tracing::info!(%id, %version, why, "a controller cannot become a member");
            }
            unfit.push(id);
        }
        unfit
    }
}
