//! `federation store endpoint …`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::input_file;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use specs::id::{Country, EndpointName, SecretName};
use specs::version::ClusterVersion;
use specs::wire::bucket::BucketServer;
use specs::wire::client::{
    BucketEndpoint, BucketKeyNames, ENDPOINT_CA_BYTES_MAX, Empty, EndpointAdd, EndpointRemove,
};
use specs::wire::method::rpc;

const KEY_ID_DEFAULT: &str = "AWS_ACCESS_KEY_ID";

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointCommand {
    /// Register an S3 server, so that jobs can name its buckets
    Add(Box<EndpointAddArgs>),
    /// List the S3 servers of the site
    Ls(FormatArgs),
    /// Remove an S3 server; its running imports and exports stop
    Rm {
        /// The endpoint's name
        name: EndpointName,
    },
}

#[derive(Debug, Args)]
pub(crate) struct EndpointAddArgs {
    /// A name for messages and the audit log
    name: EndpointName,
    /// The server, as `https://HOST[:PORT]` or `http://HOST[:PORT]`
    #[arg(long)]
    url: String,
    /// The country in which it stores objects, or `EU`
    #[arg(long)]
    country: Country,
    /// A bucket that it serves, or a prefix with a final `*`; may be repeated
    #[arg(long = "bucket", value_name = "NAME", default_value = "*")]
    buckets: Vec<String>,
    /// The region with which requests are signed
    #[arg(long, default_value = "us-east-1")]
    region: String,
    /// A PEM file with the authority that has signed the server's certificate
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Put the bucket into the host name of requests, and not into their path
    #[arg(long)]
    virtual_hosted: bool,
    /// The secret in which each account has its key id
    #[arg(long, value_name = "SECRET", default_value = KEY_ID_DEFAULT, requires = "key_secret")]
    key_id_secret: SecretName,
    /// The secret in which each account has its secret key
    #[arg(
        long,
        value_name = "SECRET",
        default_value = "AWS_SECRET_ACCESS_KEY",
        requires = "key_id_secret"
    )]
    key_secret: SecretName,
    /// The secret with an optional session token [default: AWS_SESSION_TOKEN with the default key id]
    #[arg(long, value_name = "SECRET")]
    token_secret: Option<SecretName>,
    /// Send requests without keys; every account can then do what the server allows to anyone
    #[arg(long, conflicts_with_all = ["key_id_secret", "key_secret", "token_secret"])]
    unsigned: bool,
    /// Replace the endpoint of that name
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) async fn run(app: &App, command: EndpointCommand) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::DATA, "an S3 endpoint").await?;
    match command {
        EndpointCommand::Add(args) => {
            let output = app.output(args.format);
            let request = EndpointAdd { replaces: args.replace, endpoint: endpoint_of(*args)? };
            client.call(rpc::EndpointAdd, &request).await?;
            if request.endpoint.server.url.starts_with("http:") {
                note("warning: objects and session tokens travel to this endpoint unencrypted");
            }
            output.list(&[request.endpoint], None)?;
        }
        EndpointCommand::Ls(format) => {
            let all = client.call(rpc::EndpointList, &Empty {}).await?;
            app.output(format).list(&all.endpoints, Some(all.revision))?;
        }
        EndpointCommand::Rm { name } => {
            app.note_deleted([client.call(rpc::EndpointRemove, &EndpointRemove { name }).await?]);
        }
    }
    client.close().await;
    Ok(())
}

fn endpoint_of(args: EndpointAddArgs) -> Outcome<BucketEndpoint> {
    // The token that belongs to the default keys must not reach a server with other keys.
    let has_default_keys = args.key_id_secret.as_str() == KEY_ID_DEFAULT;
    let default_token = SecretName::new("AWS_SESSION_TOKEN").ok().filter(|_| has_default_keys);
    let keys = BucketKeyNames {
        access_key_id: args.key_id_secret,
        secret_access_key: args.key_secret,
        session_token: args.token_secret.or(default_token),
    };
    let server = BucketServer {
        url: args.url.trim_end_matches('/').to_owned(),
        region: args.region,
        ca: args.ca.as_deref().map(read_ca).transpose()?.unwrap_or_default(),
        is_virtual_hosted: args.virtual_hosted,
    };
    crate::site::country::warn(args.country.warning());
    let keys = (!args.unsigned).then_some(keys);
    let endpoint = BucketEndpoint {
        name: args.name,
        server,
        country: args.country,
        buckets: args.buckets,
        keys,
    };
    endpoint.check().map_err(Failure::usage)?;
    Ok(endpoint)
}

fn read_ca(path: &Path) -> Outcome<String> {
    let text = input_file::read_text(path, ENDPOINT_CA_BYTES_MAX as u64)?;
    let mut roots = RootCertStore::empty();
    let is_valid = CertificateDer::pem_slice_iter(text.as_bytes())
        .all(|parsed| parsed.is_ok_and(|certificate| roots.add(certificate).is_ok()));
    if !is_valid || roots.is_empty() {
        let name = input_file::name(path);
        return Err(Failure::usage(format!("{name} is not a PEM file with valid certificates")));
    }
    Ok(text)
}
