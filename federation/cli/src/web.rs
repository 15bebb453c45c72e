//! `federation web`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{future, io};

use clap::Args;
use fabric_daemon::{beside, collection_gauge, systemd};
use federation_terminal::app::{App, shutdown_signal};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::input_file::read_secret;
use federation_terminal::options::{Format, FormatArgs, parse_bytes};
use federation_terminal::output::{self, note, pairs};
use federation_web::{AppsOptions, OidcOptions, TlsFiles, WebOptions, WebServer};
use serde_json::json;
use specs::wire::client::{provider_name, stored_provider_name};

use crate::context::server_client::server_client;

#[derive(Debug, Args)]
pub(crate) struct WebArgs {
    /// The address to listen on; port 0 selects a free port
    #[arg(long, default_value = "127.0.0.1:7170", value_name = "ADDR")]
    listen: SocketAddr,
    /// The certificate chain for HTTPS, as PEM; SIGHUP reads it again
    #[arg(long, requires = "tls_key", value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key, as PEM
    #[arg(long, requires = "tls_cert", value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// A reverse proxy provides TLS, and names the caller in X-Forwarded-For
    #[arg(long)]
    behind_proxy: bool,
    /// The address at which browsers reach a shared server; single sign-on needs it
    #[arg(long, value_name = "URL")]
    public_url: Option<String>,
    /// Serve each endpoint at a host name under this domain [default: localhost, if only this
    /// machine reaches the server]
    #[arg(long, value_name = "DOMAIN")]
    apps_domain: Option<String>,
    /// The certificate chain for *.DOMAIN, as PEM [default: that of --tls-cert]
    #[arg(long, requires_all = ["apps_tls_key", "apps_domain", "tls_cert"], value_name = "FILE")]
    apps_tls_cert: Option<PathBuf>,
    /// That certificate's private key, as PEM
    #[arg(long, requires = "apps_tls_cert", value_name = "FILE")]
    apps_tls_key: Option<PathBuf>,
    /// A file with the secret of the site's client at an OpenID provider; once for each provider
    /// [default: a public client]
    #[arg(long, requires = "public_url", value_name = "[PROVIDER=]FILE")]
    oidc_secret_file: Vec<PathBuf>,
    /// The scopes to request from the default provider, unless `sso set --scopes` names them
    #[arg(long, requires = "public_url", value_delimiter = ',', value_name = "SCOPE")]
    oidc_scopes: Vec<String>,
    /// The largest unpacked size of an uploaded archive
    #[arg(long, default_value = "10Gi", value_parser = parse_bytes, value_name = "SIZE")]
    max_upload: u64,
    /// Serve Prometheus metrics about this process at this address
    #[arg(long, value_name = "IP:PORT")]
    metrics: Option<SocketAddr>,
    /// Stop when stdin is closed, so that the server ends with the program that started it
    #[arg(long)]
    exit_with_stdin: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, args: WebArgs) -> Outcome<()> {
    let options = WebOptions {
        listen: args.listen,
        tls: tls_files(args.tls_cert, args.tls_key),
        is_behind_proxy: args.behind_proxy,
        upload_bytes_max: args.max_upload,
        public_url: args.public_url,
        oidc: OidcOptions {
            secrets: read_secrets(&args.oidc_secret_file)?,
            scopes: args.oidc_scopes,
        },
        apps: AppsOptions {
            domain: args.apps_domain,
            tls: tls_files(args.apps_tls_cert, args.apps_tls_key),
        },
    };
    let (client, saving) = server_client(app)?;
    let server = WebServer::bind(client, options).await?;
    if let Some(address) = args.metrics {
        let collections = server.collections();
        collection_gauge::serve_with(app.env(), address, server.metrics(), move |it| {
            it.measure("web", &collections)
        })
        .await?;
    }
    let stopped = shutdown_signal(app, || server.reload())?;
    print_ready(app, args.format, &server)?;
    systemd::ready(app.env(), &format!("serving {}", server.url()));
    let stdin_closed = async {
        if !args.exit_with_stdin {
            return future::pending().await;
        }
        let _ = beside::run("stdin", || io::copy(&mut io::stdin(), &mut io::sink())).await;
    };
    tokio::select! {
        () = saving => {}
        () = server.run() => {}
        () = stopped => {}
        () = stdin_closed => {}
    }
    server.close().await;
    Ok(())
}

fn tls_files(certificate: Option<PathBuf>, key: Option<PathBuf>) -> Option<TlsFiles> {
    Some(TlsFiles { certificate: certificate?, key: key? })
}

/// A file without a provider's name belongs to the default provider, and no other one gets it.
fn read_secrets(arguments: &[PathBuf]) -> Outcome<BTreeMap<String, String>> {
    let mut secrets = BTreeMap::new();
    for argument in arguments {
        let named = argument.to_str().and_then(|text| text.split_once('='));
        let (name, path) = match named.filter(|_| !argument.exists()) {
            Some((name, path)) => (stored_provider_name(name), Path::new(path)),
            None => ("", argument.as_path()),
        };
        if secrets.insert(name.to_owned(), read_secret(path)?).is_some() {
            let message = format!("the provider {} has two secrets", provider_name(name));
            return Err(Failure::usage(message)
                .with_hint("pass --oidc-secret-file PROVIDER=FILE once for each provider"));
        }
    }
    Ok(secrets)
}

fn print_ready(app: &App, format: FormatArgs, server: &WebServer) -> Outcome<()> {
    let output = app.output(format);
    let url = server.url();
    match (output.format(), server.token()) {
        (Format::Json, token) => output
            .document_line("Web", json!({ "url": url, "token": token, "link": server.link() })),
        (Format::Name, _) => output::line(&url, "\n"),
        (Format::Table, Some(token)) => {
            pairs(&[("URL", url.clone()), ("Token", token.to_owned()), ("Page", server.link())])?;
            note(&format!("try: curl -H \"Authorization: Bearer TOKEN\" {url}/api/v1/jobs"));
            Ok(())
        }
        (Format::Table, None) => {
            let token = "each caller sends a reusable token".into();
            pairs(&[("URL", url), ("Token", token), ("Page", server.link())])
        }
    }
}
