use fabric_quic::env::BoxFuture;
use fabric_quic::identity::Identity;
use fabric_quic::pki::Authority;
use fabric_quic::service::{Request, Service};
use parking_lot::Mutex;
use specs::id::{ControllerId, NodeId, UserId};
use specs::wire::client::{Empty, NodeDrain};
use specs::wire::method::rpc;

use super::*;

/// A method that reads, and whose messages may be empty.
#[derive(Clone, Copy)]
struct EmptyRead;

impl Rpc for EmptyRead {
    const METHOD: Method = Method::NodeList;
    type Request = Empty;
    type Answer = Empty;
}

/// A controller that returns scripted responses, and then repeats the last.
struct Scripted {
    answers: Mutex<VecDeque<Result<Bytes, FaultCode>>>,
    calls: Mutex<Vec<CallId>>,
    env: Env,
    /// The delay of each response.
    hold: Millis,
}

impl Service for Scripted {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        self.calls.lock().push(request.call);
        let mut answers = self.answers.lock();
        let answer =
            if answers.len() > 1 { answers.pop_front() } else { answers[0].clone().into() };
        let answer = answer.expect("there is always one").map_err(|code| Fault::new(code, "so"));
        let held = self.env.sleep(self.hold);
        Box::pin(async move {
            held.await;
            answer
        })
    }
}

/// A site with controllers that run within the test.
struct Site {
    env: Env,
    authority: Authority,
    name: SiteId,
    running: Vec<(Endpoint, Arc<Scripted>)>,
}

impl Site {
    fn new() -> Self {
        let env = Env::system();
        let name = SiteId::new("berlin").unwrap();
        let authority = Authority::create(&env, &name).unwrap();
        Self { env, authority, name, running: Vec::new() }
    }

    /// Starts another controller, and returns its address.
    fn run(&mut self, answers: Vec<Result<Bytes, FaultCode>>) -> String {
        self.run_slow(answers, Millis::ZERO)
    }

    /// Like [`Site::run`], with delayed responses.
    fn run_slow(&mut self, answers: Vec<Result<Bytes, FaultCode>>, hold: Millis) -> String {
        let id = ControllerId(u64::try_from(self.running.len()).unwrap() + 1);
        let own = Identity::Controller { site: self.name.clone(), id };
        let credentials = self.authority.credentials(&self.env, &own).unwrap();
        let trust = Arc::new(TrustStore::new());
        trust.trust(&self.name, self.authority.certificate()).unwrap();
        let answers = Mutex::new(answers.into());
        let env = self.env.clone();
        let service = Arc::new(Scripted { answers, calls: Mutex::default(), env, hold });
        let listen = (Ipv4Addr::LOCALHOST, 0).into();
        let config = EndpointConfig { listen, credentials: Some(credentials), trust };
        let endpoint = Endpoint::bind(&self.env, config, service.clone()).unwrap();
        let address = endpoint.local_address().to_string();
        self.running.push((endpoint, service));
        address
    }

    fn calls(&self, nth: usize) -> Vec<CallId> {
        self.running[nth].1.calls.lock().clone()
    }

    fn client(&self, servers: Vec<String>, budget: Millis) -> Client {
        let user = UserId::new("admin").unwrap();
        let user = Identity::User { site: self.name.clone(), user };
        let credentials = self.authority.credentials(&self.env, &user).unwrap();
        Client::new(
            &self.env,
            Target { servers, credentials, budget, is_stale: false, names: None },
        )
        .unwrap()
    }
}

fn drain() -> NodeDrain {
    let node = NodeId::new("n1").unwrap();
    NodeDrain { node, drain: true, why: String::new(), deadline: None }
}

const LONG: Millis = Millis(60_000);
/// For requests that use up their budget. It covers the handshakes on a busy machine.
const SHORT: Millis = Millis(3_000);

#[tokio::test]
async fn a_retried_request_reuses_its_id() {
    let mut site = Site::new();
    let first = site.run(vec![Err(FaultCode::NotLeader)]);
    let second = site.run(vec![Err(FaultCode::Busy), Ok(Bytes::new())]);
    let mut client = site.client(vec![first, second], LONG);
    client.call(rpc::NodeDrain, &drain()).await.unwrap();
    let calls = [site.calls(0), site.calls(1)].concat();
    assert!(calls.len() >= 3, "{calls:?}");
    assert!(calls.iter().all(|call| *call == calls[0]), "{calls:?}");
}

#[tokio::test]
async fn an_unconfirmed_change_has_an_unknown_outcome() {
    let mut site = Site::new();
    let server = site.run(vec![Err(FaultCode::OutcomeUnknown), Err(FaultCode::NotLeader)]);
    let mut client = site.client(vec![server], SHORT);
    let outcome: ClientResult<Empty> = client.call(rpc::NodeDrain, &drain()).await;
    assert_eq!(outcome.unwrap_err().code().exit_code(), 8);
}

#[tokio::test]
async fn an_unanswered_read_is_safe_to_repeat() {
    let mut site = Site::new();
    let server = site.run(vec![Err(FaultCode::OutcomeUnknown)]);
    let mut client = site.client(vec![server], SHORT);
    let outcome: ClientResult<Empty> = client.call(EmptyRead, &Empty {}).await;
    assert_eq!(outcome.unwrap_err().code().exit_code(), 7);
}

#[tokio::test]
async fn a_refusal_is_final() {
    let mut site = Site::new();
    let server = site.run(vec![Err(FaultCode::Forbidden), Ok(Bytes::new())]);
    let mut client = site.client(vec![server], LONG);
    let outcome: ClientResult<Empty> = client.call(rpc::NodeDrain, &drain()).await;
    assert_eq!(outcome.unwrap_err().code().exit_code(), 4);
    assert_eq!(site.calls(0).len(), 1);
}

#[tokio::test]
async fn a_controller_that_is_down_is_skipped() {
    let mut site = Site::new();
    let up = site.run(vec![Ok(Bytes::new())]);
    let silent = site.env.sockets.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let down = silent.local_addr().unwrap().to_string();
    let mut client = site.client(vec![down, up], LONG);
    client.call(EmptyRead, &Empty {}).await.unwrap();
}

#[tokio::test]
async fn a_returned_fault_is_preferred_to_a_timeout() {
    let mut site = Site::new();
    let unled = site.run(vec![Err(FaultCode::NotLeader)]);
    let lost = site.run(vec![Err(FaultCode::OutcomeUnknown)]);
    let mut client = site.client(vec![unled, lost], SHORT);
    let outcome: ClientResult<Empty> = client.call(EmptyRead, &Empty {}).await;
    let failure = outcome.unwrap_err();
    assert!(!site.calls(0).is_empty() && !site.calls(1).is_empty());
    assert_eq!(failure.code(), FaultCode::NotLeader, "{failure:?}");
}

#[tokio::test]
async fn a_request_that_takes_longer_than_the_first_attempt_is_answered() {
    let mut site = Site::new();
    let slow = site.run_slow(vec![Ok(Bytes::new())], TRY_SPAN.plus(Millis(500)));
    let mut client = site.client(vec![slow], LONG);
    client.call(rpc::NodeDrain, &drain()).await.unwrap();
    assert!(site.calls(0).len() > 1);
}

#[tokio::test]
async fn a_request_is_hedged_while_a_controller_is_silent() {
    let mut site = Site::new();
    let silent = site.run_slow(vec![Ok(Bytes::new())], Millis(60_000));
    let other = site.run(vec![Ok(Bytes::new())]);
    let mut client = site.client(vec![silent.clone(), other.clone()], LONG);
    let begun = client.env.clock.now();
    client.call(rpc::NodeDrain, &drain()).await.unwrap();
    assert!(client.env.clock.now().since(begun) < TRY_SPAN);
    assert!(!site.calls(0).is_empty());
    assert_eq!(site.calls(1).len(), 1);
    assert_eq!(client.servers, [other, silent], "the next question goes to who answers");
}

#[tokio::test]
async fn a_long_poll_does_not_use_up_the_timeout() {
    let mut site = Site::new();
    let hold = SHORT;
    let busy = vec![Err(FaultCode::Busy), Err(FaultCode::Busy), Ok(Bytes::new())];
    let server = site.run_slow(busy, hold);
    let mut client = site.client(vec![server], hold);
    let Empty {} = client.poll(EmptyRead, &Empty {}, hold).await.unwrap();
    assert_eq!(site.calls(0).len(), 3);
}

#[tokio::test]
async fn a_controller_of_another_authority_is_not_trusted() {
    let mut other = Site::new();
    let server = other.run(vec![Ok(Bytes::new())]);
    let mut client = Site::new().client(vec![server], LONG);
    let outcome: ClientResult<Empty> = client.call(EmptyRead, &Empty {}).await;
    assert_eq!(outcome.unwrap_err().code().exit_code(), 4);
    assert!(other.calls(0).is_empty());
}

#[tokio::test]
async fn a_refused_certificate_is_reported_although_another_controller_is_silent() {
    let mut other = Site::new();
    let foreign = other.run(vec![Ok(Bytes::new())]);
    let silent = other.env.sockets.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let down = silent.local_addr().unwrap().to_string();
    let mut client = Site::new().client(vec![foreign, down], SHORT.times(3));
    let failure = client.call(EmptyRead, &Empty {}).await.unwrap_err();
    assert_eq!(failure.code(), FaultCode::Unreachable);
    assert!(failure.fault.message.contains("certificate"), "{failure:?}");
}
