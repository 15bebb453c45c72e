//! Raises the version of the site, once every member knows the next.

use fabric_quic::pool::CONTROL;
use federation_core::{Command, SetVersion};
use futures::future::join_all;
use specs::codec::Message;
use specs::id::ControllerId;
use specs::unit::Millis;
use specs::version::{ClusterVersion, Versions};
use specs::wire::method::Method;

use super::members::Member;
use super::node::RaftNode;
use super::propose::ProposeError;
use super::version_gate::BUILD;
use super::wire::{TailRequest, TailResponse};

/// How long a member may take to say what it knows.
const ANSWER_SPAN: Millis = Millis(2_000);

/// A member's statement of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVersion {
    pub known: Versions,
    /// Empty from a build that does not say.
    pub build: String,
}

/// A member, and what it knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberVersions {
    pub member: Member,
    /// None if it did not answer.
    pub told: Option<MemberVersion>,
}

impl MemberVersions {
    /// Why the site cannot have a version as long as this member is as it is.
    #[must_use]
    pub fn hinders(&self, version: ClusterVersion) -> Option<String> {
        match &self.told {
            None => Some("it does not answer".to_owned()),
            Some(told) if told.known.has(version) => None,
            Some(told) => Some(format!("it knows {}", told.known)),
        }
    }
}

/// Why the site's version was not raised.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaiseError {
    /// Nothing was done.
    #[error("the site has version {0}, and rises by one")]
    NotNext(ClusterVersion),
    /// Nothing was done. Names the members, each with its reason.
    #[error("not all controllers know it: {0}")]
    Hindered(String),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl RaftNode {
    /// Asks every member what it knows.
    pub async fn member_versions(&self) -> Vec<MemberVersions> {
        self.versions_of(self.members()).await
    }

    async fn versions_of(&self, members: Vec<Member>) -> Vec<MemberVersions> {
        let asked = members.into_iter().map(|member| async move {
            let told = if member.id == self.inner.id {
                Some(MemberVersion { known: self.inner.own.gate.known, build: BUILD.to_owned() })
            } else {
                self.ask_version(member.clone()).await
            };
            MemberVersions { member, told }
        });
        join_all(asked).await
    }

    async fn ask_version(&self, member: Member) -> Option<MemberVersion> {
        let body = TailRequest {}.encode();
        let asked = self.inner.asker.ask(member, CONTROL, Method::RaftTail, body, ANSWER_SPAN);
        let answer = asked.await.ok()?;
        let TailResponse { oldest, newest, build, .. } = TailResponse::decode(&answer).ok()?;
        Some(MemberVersion { known: Versions { oldest, newest }, build })
    }

    /// Raises the site's version, if that is by one and every member, heard since the call, knows
    /// it. False if the site has it already.
    ///
    /// # Errors
    /// As [`RaiseError`] says.
    pub async fn raise_version(&self, to: ClusterVersion) -> Result<bool, RaiseError> {
        // No member comes in meanwhile.
        let _changing = self.inner.changing.lock().await;
        let version = self.confirm().await?.version;
        if to <= version {
            return Ok(false);
        }
        if to != version.next() {
            return Err(RaiseError::NotNext(version));
        }
        let members = self.member_versions().await;
        let why =
            |it: &MemberVersions| it.hinders(to).map(|why| format!("{}: {why}", it.member.id));
        let hindered: Vec<String> = members.iter().filter_map(why).collect();
        if !hindered.is_empty() {
            return Err(RaiseError::Hindered(hindered.join("; ")));
        }
        self.propose(Command::SetVersion(SetVersion { version: to })).await?;
        Ok(true)
    }

    /// Learners that must not vote: they do not know the site's version, or have not said so.
    pub(crate) async fn unfit_learners(&self) -> Vec<ControllerId> {
        let learners = self.members().into_iter().filter(|member| !member.voter).collect();
        let version = self.state().version;
        let mut unfit = Vec::new();
        for it in self.versions_of(learners).await {
            let Some(why) = it.hinders(version) else { continue };
            let id = it.member.id;
            if it.told.is_some() {
                tracing::info!(%id, %version, why, "a controller cannot become a member");
            }
            unfit.push(id);
        }
        unfit
    }
}
