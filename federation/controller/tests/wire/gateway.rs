//! Tokens, and the requests that a gateway passes on with them.

use fabric_quic::redeem::login::{UnregisteredToken, gateway_call};
use specs::codec::{Blob, Message};
use specs::fault::FaultCode;
use specs::id::{KeyId, NodeId};
use specs::unit::Millis;
use specs::wire::client::{
    ApiTokenCreate, ApiTokenOptions, Empty, GatewayCall, UserRemove, UserRole,
};
use specs::wire::method::{Method, rpc};

use crate::site::{Site, await_that, call, call_raw, job, submission};
use crate::users::{HOUR, user};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_token_works_once_and_a_reusable_one_until_it_is_revoked() {
    let site = Box::pin(Site::start()).await;
    let once = site.invite("olga", UserRole::Operator, &["acme"]).await;
    let context = site.log_in(&once).await.unwrap();
    assert_eq!(site.log_in(&once).await.err().unwrap().code, FaultCode::TokenUsed);

    let token = site.reusable_token("olga", HOUR, Some(UserRole::Submitter)).await;
    site.log_in(&token).await.unwrap();
    let client = site.connect_as(&site.log_in(&token).await.unwrap(), site.leader).await;
    let view = call(&client, rpc::UserWhoami, &Empty {}).await.unwrap();
    assert_eq!((view.role, view.sees_all_accounts), (UserRole::Submitter, false));
    assert_eq!(view.expires_at, Some(token.expires));

    let key = Some(KeyId(token.id.0));
    let removal = UserRemove { user: user("olga"), key, cancel_jobs: false }.encode();
    call_raw(&site.connect(site.leader).await, Method::UserRemove, &removal).await.unwrap();
    call_raw(&client, Method::UserWhoami, &[]).await.unwrap_err();
    assert_eq!(site.log_in(&token).await.err().unwrap().code, FaultCode::TokenInvalid);
    call_raw(&*site.connect_as(&context, site.leader).await, Method::UserWhoami, &[])
        .await
        .unwrap();

    let brief = site.reusable_token("olga", Millis(1), None).await;
    await_that("the token has expired", async || {
        site.log_in(&brief).await.is_err_and(|fault| fault.code == FaultCode::TokenExpired)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proof_is_valid_for_one_request_on_one_connection_and_both_users_are_recorded() {
    let site = Box::pin(Site::start()).await;
    site.enrol(&NodeId::new("n1").unwrap()).await;
    let gateway = site.add_user("portal", UserRole::Gateway, &[]).await;
    let login_token = site.invite("ada", UserRole::Submitter, &["acme"]).await;
    let token = site.reusable_token("ada", HOUR, None).await;
    let client = site.connect_as(&gateway, site.follower).await;
    let body = submission("one", job("train", "")).encode();
    let address = "192.0.2.7".to_owned();
    let method = Method::JobSubmit;
    let passed = gateway_call(&site.env, &client, &token, method, body.clone(), address).unwrap();

    let other_body = Blob(submission("two", job("train", "")).encode());
    let forgeries = [
        GatewayCall { body: other_body, ..passed.clone() },
        GatewayCall { method: Method::JobCheck, ..passed.clone() },
        gateway_call(&site.env, &client, &login_token, method, body, String::new()).unwrap(),
    ];
    for forgery in forgeries {
        let fault = call_raw(&client, Method::GatewayCall, &forgery.encode()).await.unwrap_err();
        assert_eq!(fault.code, FaultCode::TokenInvalid);
    }
    let second = site.connect_as(&gateway, site.follower).await;
    let fault = call_raw(&second, Method::GatewayCall, &passed.encode()).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::TokenInvalid);

    call_raw(&client, Method::GatewayCall, &passed.encode()).await.unwrap();
    let entry = site.audit_entries("ada").await.remove(0);
    assert_eq!((entry.verb.as_str(), entry.outcome.as_str()), ("job.submit", "done"));
    assert_eq!(entry.actor.address, "192.0.2.7");
    assert_eq!(entry.actor.key, Some(KeyId(token.id.0)));
    assert_eq!(entry.gateway.unwrap().name, "portal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_registers_only_a_key_that_it_holds() {
    let site = Box::pin(Site::start()).await;
    let ada = site.add_user("ada", UserRole::Viewer, &["acme"]).await;
    let client = site.connect_as(&ada, site.follower).await;
    let secret = UnregisteredToken::generate(&site.env).unwrap();
    let own = secret.registration(&site.env, ApiTokenOptions::default()).unwrap();
    let public_key = UnregisteredToken::generate(&site.env).unwrap().public_key();
    let foreign = ApiTokenCreate { public_key, ..own.clone() };
    let fault = call(&client, rpc::ApiTokenCreate, &foreign).await.unwrap_err();
    assert_eq!(fault.code, FaultCode::InvalidArgument);

    let created = call(&client, rpc::ApiTokenCreate, &own).await.unwrap();
    assert_eq!(call(&client, rpc::ApiTokenCreate, &own).await.unwrap(), created);
    site.await_audit_entry("ada", Method::ApiTokenCreate, "done").await;
}
