//! A request that a controller answers or forwards, and its sender.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use fabric_quic::pki::KeyFacts;
use fabric_quic::service::Request;
use federation_core::{Audited, Command, Principal};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{CallId, KeyId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::Actor;
use specs::wire::method::{Method, Plane};

use crate::reachability::agent_channels::AgentChannel;

/// A request that was received directly or forwarded.
#[derive(Clone)]
pub(crate) struct ClientRequest {
    pub(crate) caller: Identity,
    /// None for an anonymous caller, and if an earlier release forwarded the request.
    pub(crate) key: Option<KeyFacts>,
    /// The caller's IP address.
    pub(crate) address: String,
    pub(crate) method: Method,
    pub(crate) body: Bytes,
    /// Binds a proof to the connection of the original caller.
    pub(crate) exporter: [u8; 32],
    /// The time left to answer.
    pub(crate) deadline: Millis,
    /// The same for all repetitions of a request. None if an earlier release forwarded it.
    pub(crate) call: Option<CallId>,
    /// Set once a user is authenticated.
    pub(crate) principal: Option<Principal>,
    /// The gateway that passed on the request.
    pub(crate) gateway: Option<Actor>,
    /// Present for a report that came as a short one, on the connection of its agent.
    pub(crate) channel: Option<Arc<AgentChannel>>,
}

specs::message! {
    /// A request as one controller forwards it to another.
    pub struct Forwarded {
        1 => method: Method,
        2 => body: Blob,
        /// The caller's identity as a URI; empty for an anonymous caller.
        3 => caller: String,
        4 => exporter: Blob,
        5 => call: Option<CallId>,
        6 => key: Option<KeyFacts>,
        7 => address: String,
    }
}

impl From<Request> for ClientRequest {
    fn from(request: Request) -> Self {
        let connection = &request.connection;
        Self {
            key: connection.peer_key().cloned(),
            address: connection.remote_address().ip().to_string(),
            exporter: connection.exporter(),
            deadline: request.deadline,
            call: Some(request.call),
            caller: request.caller,
            method: request.method,
            body: request.body,
            principal: None,
            gateway: None,
            channel: None,
        }
    }
}

impl ClientRequest {
    /// A request of this controller to its leader.
    pub(crate) fn own(caller: Identity, key: KeyId, method: Method, body: Vec<u8>) -> Self {
        Self {
            caller,
            key: Some(KeyFacts {
                id: key,
                not_after: Timestamp(u64::MAX),
                voucher: Blob::default(),
                validity: Millis::ZERO,
            }),
            address: String::new(),
            method,
            body: body.into(),
            exporter: [0; 32],
            deadline: method.deadline(),
            call: None,
            principal: None,
            gateway: None,
            channel: None,
        }
    }

    pub(crate) fn to_forwarded(&self) -> Forwarded {
        Forwarded {
            method: self.method,
            body: Blob(self.body.to_vec()),
            caller: self.caller.uri().unwrap_or_default(),
            exporter: Blob(self.exporter.to_vec()),
            call: self.call,
            key: self.key.clone(),
            address: self.address.clone(),
        }
    }

    /// Decodes the request that another controller has forwarded in this one.
    pub(crate) fn into_inner(self) -> Result<Self, Fault> {
        let inner: Forwarded = decode(&self.body)?;
        let caller = if inner.caller.is_empty() {
            Identity::Anonymous
        } else {
            inner.caller.parse().map_err(|_| {
                Fault::new(FaultCode::InvalidArgument, "the forwarded identity cannot be read")
            })?
        };
        let exporter = inner.exporter.0.try_into().map_err(|_| {
            Fault::new(FaultCode::InvalidArgument, "the forwarded exporter has a wrong length")
        })?;
        if inner.method.plane() == Plane::Raft {
            return Err(Fault::new(FaultCode::Forbidden, "only users' requests are forwarded"));
        }
        Ok(Self {
            caller,
            key: inner.key,
            address: inner.address,
            method: inner.method,
            body: Bytes::from(inner.body.0),
            exporter,
            call: inner.call,
            ..self
        })
    }

    /// The authenticated user.
    pub(crate) fn principal(&self) -> Result<&Principal, Fault> {
        self.principal.as_ref().ok_or_else(|| {
            Fault::new(FaultCode::Forbidden, format!("{} is not a user", self.caller))
        })
    }

    pub(crate) fn key_id(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.id)
    }

    /// The name of a user, the SPIFFE id of a process, or `anonymous`.
    pub(crate) fn user(&self) -> String {
        match &self.caller {
            Identity::User { user, .. } => user.as_str().to_owned(),
            Identity::Controller { .. }
            | Identity::Agent { .. }
            | Identity::Store { .. }
            | Identity::Anonymous => self.caller.to_string(),
        }
    }

    pub(crate) fn actor(&self) -> Actor {
        Actor { name: self.user(), key: self.key_id(), address: self.address.clone() }
    }

    /// The envelope in which the commands of this request enter the log.
    pub(crate) fn envelope(&self, at: Timestamp, commands: Vec<Command>) -> Audited {
        Audited {
            actor: self.actor(),
            gateway: self.gateway.clone(),
            method: self.method,
            at,
            commands,
            objects: Vec::new(),
            attempt: self.principal.as_ref().and_then(Principal::attempt_key),
        }
    }
}

/// Decodes a request's body.
pub(crate) fn decode<M: Message>(body: &[u8]) -> Result<M, Fault> {
    M::decode(body).map_err(|error| {
        Fault::new(FaultCode::InvalidArgument, format!("the request cannot be read: {error}"))
    })
}

/// An encoded answer of type `M`. A handler returns it to choose where the encoding runs.
pub(crate) struct Encoded<M>(Bytes, PhantomData<M>);

impl<M: Message> Encoded<M> {
    pub(crate) fn new(message: M) -> Self {
        Self(message.into_body(), PhantomData)
    }
}

/// An answer of type `M`, plain or [`Encoded`].
pub(crate) trait IntoBody<M> {
    fn into_body(self) -> Bytes;
}

impl<M: Message> IntoBody<M> for M {
    fn into_body(self) -> Bytes {
        self.encode().into()
    }
}

impl<M> IntoBody<M> for Encoded<M> {
    fn into_body(self) -> Bytes {
        self.0
    }
}
