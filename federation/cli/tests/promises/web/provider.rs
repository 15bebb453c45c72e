//! An OpenID provider on the loopback interface. It signs in the person that the test names, and
//! issues bad ID tokens on request. Its codes work repeatedly, so that a replay reaches the site.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
use serde_json::{Value, json};

use super::wall_seconds;

pub(super) const CLIENT_ID: &str = "spillway";
pub(super) const CLIENT_SECRET: &str = "sesame";

type Fields = BTreeMap<String, String>;

#[derive(Debug, Clone, Copy)]
pub(super) enum IdToken {
    Valid,
    Expired,
    /// The token of the previous sign-in.
    Replayed,
    ForAnotherClient,
    SignedByAnotherKey,
}

pub(super) struct Provider {
    pub(super) issuer: String,
    address: SocketAddr,
    /// The thread ends with the first connection after this is dropped.
    state: Option<Arc<Mutex<ProviderState>>>,
}

struct ProviderState {
    issuer: String,
    key: EncodingKey,
    /// The claims about the person that signs in next.
    person: Value,
    next_token: IdToken,
    last_token: String,
    /// The requests for authorization. A code is an index.
    authorizations: Vec<Fields>,
}

struct ProviderRequest {
    path: String,
    authorization: String,
    /// The query and the form.
    fields: Fields,
}

impl Provider {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let issuer = format!("http://{address}");
        let state = Arc::new(Mutex::new(ProviderState {
            issuer: issuer.clone(),
            key: new_key(),
            person: json!({}),
            next_token: IdToken::Valid,
            last_token: String::new(),
            authorizations: Vec::new(),
        }));
        let served = Arc::downgrade(&state);
        thread::spawn(move || serve(&listener, &served));
        Self { issuer, address, state: Some(state) }
    }

    pub(super) fn set_person(&self, subject: &str, name: &str, groups: &[&str]) {
        self.state.as_ref().unwrap().lock().person =
            json!({ "sub": subject, "preferred_username": name, "groups": groups });
    }

    pub(super) fn issue(&self, token: IdToken) {
        self.state.as_ref().unwrap().lock().next_token = token;
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        self.state = None;
        let _ = TcpStream::connect(self.address);
    }
}

fn serve(listener: &TcpListener, state: &Weak<Mutex<ProviderState>>) {
    for mut stream in listener.incoming().flatten() {
        let Some(state) = state.upgrade() else { return };
        let Ok(request) = read_request(&stream) else { continue };
        let response = state.lock().answer(&request);
        let _ = stream.write_all(response.as_bytes());
    }
}

fn read_request(stream: &TcpStream) -> io::Result<ProviderRequest> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let mut body = vec![0_u8; header(&head, "content-length").parse().unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let target = head.split(' ').nth(1).unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut fields: Fields = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    fields.extend(form_urlencoded::parse(&body).into_owned());
    let authorization = header(&head, "authorization").to_owned();
    Ok(ProviderRequest { path: path.to_owned(), authorization, fields })
}

fn header<'a>(head: &'a str, name: &str) -> &'a str {
    let mut headers = head.lines().filter_map(|line| line.split_once(": "));
    headers.find(|(it, _)| it.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
}

impl ProviderState {
    fn answer(&mut self, request: &ProviderRequest) -> String {
        match request.path.as_str() {
            "/.well-known/openid-configuration" => response("200 OK", &self.discovery()),
            "/keys" => {
                let key = Jwk::from_encoding_key(&self.key, Algorithm::ES256).unwrap();
                response("200 OK", &json!({ "keys": [key] }))
            }
            "/authorize" => self.authorize(&request.fields),
            "/token" => match self.exchange(request) {
                Ok(token) => response("200 OK", &json!({ "id_token": token })),
                Err(error) => response("400 Bad Request", &json!({ "error": error })),
            },
            _ => response("404 Not Found", &json!({})),
        }
    }

    fn discovery(&self) -> Value {
        let issuer = &self.issuer;
        json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/authorize"),
            "token_endpoint": format!("{issuer}/token"),
            "jwks_uri": format!("{issuer}/keys"),
        })
    }

    fn authorize(&mut self, query: &Fields) -> String {
        if query["client_id"] != CLIENT_ID || query["code_challenge_method"] != "S256" {
            return response("400 Bad Request", &json!({ "error": "invalid_request" }));
        }
        let code = self.authorizations.len();
        self.authorizations.push(query.clone());
        let location = format!("{}?code={code}&state={}", query["redirect_uri"], query["state"]);
        response(&format!("303 See Other\r\nLocation: {location}"), &json!({}))
    }

    fn exchange(&mut self, request: &ProviderRequest) -> Result<String, &'static str> {
        let credentials = STANDARD.encode(format!("{CLIENT_ID}:{CLIENT_SECRET}"));
        if request.authorization != format!("Basic {credentials}") {
            return Err("invalid_client");
        }
        let form = &request.fields;
        let granted = &self.authorizations[form["code"].parse::<usize>().unwrap()];
        let sha256 = TLS13_AES_128_GCM_SHA256.tls13().unwrap().common.hash_provider;
        let challenge = URL_SAFE_NO_PAD.encode(sha256.hash(form["code_verifier"].as_bytes()));
        if granted["code_challenge"] != challenge || granted["redirect_uri"] != form["redirect_uri"]
        {
            return Err("invalid_grant");
        }
        let token = self.id_token(&granted["nonce"]);
        self.last_token.clone_from(&token);
        Ok(token)
    }

    fn id_token(&self, nonce: &str) -> String {
        let now = wall_seconds();
        let mut claims = self.person.clone();
        claims["iss"] = json!(self.issuer);
        claims["aud"] = json!(CLIENT_ID);
        claims["nonce"] = json!(nonce);
        claims["iat"] = json!(now - 60);
        claims["exp"] = json!(now + 300);
        match self.next_token {
            IdToken::Valid => {}
            IdToken::Expired => claims["exp"] = json!(now - 30),
            IdToken::Replayed => return self.last_token.clone(),
            IdToken::ForAnotherClient => claims["aud"] = json!("grafana"),
            IdToken::SignedByAnotherKey => return sign(&claims, &new_key()),
        }
        sign(&claims, &self.key)
    }
}

fn new_key() -> EncodingKey {
    EncodingKey::from_ec_der(
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_der(),
    )
}

fn sign(claims: &Value, key: &EncodingKey) -> String {
    jsonwebtoken::encode(&Header::new(Algorithm::ES256), claims, key).unwrap()
}

/// `head` is the status, and any further headers.
fn response(head: &str, body: &Value) -> String {
    let body = body.to_string();
    let length = body.len();
    format!("HTTP/1.1 {head}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
}
