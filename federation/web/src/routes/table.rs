//! The routes below `/api/v1`. The router, the check of parameters and the OpenAPI document all come
//! from this table, and from that in `management`.

use axum::http::Method;
use axum::response::Response;
use federation_client::documents::api_token::{ApiTokenDocument, NewApiTokenDocument};
use federation_client::documents::capacity::CapacityDocument;
use federation_client::documents::endpoint_key::{EndpointKeyDocument, NewEndpointKeyDocument};
use federation_client::documents::exposed::ExposedEndpointDocument;
use federation_client::documents::gpu::GpuDocument;
use federation_client::documents::history::HistoryDocument;
use federation_client::documents::job::{JobDocument, JobListDocument};
use federation_client::documents::job_files::JobFileDocument;
use federation_client::documents::lending::{GrantDocument, LoanDocument};
use federation_client::documents::node::NodeDocument;
use federation_client::documents::notebook::{
    NotebookDocument, NotebookSettingsDocument, NotebookStartDocument,
};
use federation_client::documents::overview::{NodeJobDocument, OverviewDocument};
use federation_client::documents::price::{CreditDocument, TenantPriceDocument};
use federation_client::documents::pushed_set::PushedSetDocument;
use federation_client::documents::quota::QuotaDocument;
use federation_client::documents::reservation::ReservationDocument;
use federation_client::documents::secret::SecretDocument;
use federation_client::documents::site::SiteDocument;
use federation_client::documents::store::StoreDocument;
use federation_client::documents::usage::{JobUsageDocument, UsageRowDocument};
use federation_client::documents::user::PrincipalDocument;
use federation_client::documents::why::JobWhyDocument;
use futures::future::BoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::api::{
    earlier_job, endpoint_keys, events, files, jobs, notebooks, overview, rerun, secrets, site,
    submit, tokens, usage,
};
use crate::error::ApiResult;
use crate::replicas::readiness::JobReadiness;
use crate::request::ApiRequest;

pub(crate) struct Route {
    pub(crate) id: &'static str,
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) query: &'static [Parameter],
    pub(crate) body: RouteBody,
    pub(crate) answer: RouteAnswer,
    pub(crate) handler: fn(&mut ApiRequest) -> BoxFuture<'_, ApiResult<Response>>,
}

pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) kind: ParameterKind,
    pub(crate) description: &'static str,
}

pub(crate) enum ParameterKind {
    Flag,
    Number,
    Text,
    /// May be repeated.
    Texts,
}

#[derive(PartialEq, Eq)]
pub(crate) enum RouteBody {
    None,
    /// Optional: the parameters of the query as a JSON object.
    Parameters,
    JobFile,
    SecretValue,
}

pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

pub(crate) enum RouteAnswer {
    /// Its kind, and its body.
    Document(&'static str, SchemaOf),
    /// Its kind, and one of its items.
    List(&'static str, SchemaOf),
    JobOrArray,
    Submission,
    /// A submission without a dry run.
    NewJob,
    /// Its possible media types.
    Stream(&'static [&'static str]),
}

pub(crate) fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

pub(super) const fn parameter(
    name: &'static str,
    kind: ParameterKind,
    description: &'static str,
) -> Parameter {
    Parameter { name, kind, description }
}

const LIMIT: Parameter =
    parameter("limit", ParameterKind::Number, "Most items; 1,000 by default, and 0 for all.");
const CURSOR: Parameter =
    parameter("cursor", ParameterKind::Text, "The `cursor` of the previous page.");
const LABEL: Parameter =
    parameter("label", ParameterKind::Texts, "Only jobs with this label, as `NAME=VALUE`.");
const NODE: Parameter =
    parameter("node", ParameterKind::Text, "Only the files from this node of a gang.");
const NOTEBOOK_ACCOUNT: Parameter =
    parameter("account", ParameterKind::Text, "The notebook's account; the caller's by default.");
const NOTEBOOK_USER: Parameter =
    parameter("user", ParameterKind::Text, "Its user; only an admin may name another one.");
const SECRET_ACCOUNT: Parameter =
    parameter("account", ParameterKind::Text, "The secret's account; the caller's by default.");
const JOB_ACCOUNT: Parameter =
    parameter("account", ParameterKind::Text, "Only jobs of this account and its subaccounts.");
const USAGE_USER: Parameter = parameter("user", ParameterKind::Text, "Only jobs of this user.");
const MONTH: Parameter =
    parameter("month", ParameterKind::Text, "As `2026-12`, in UTC; this month by default.");
const GROUPING: Parameter = parameter(
    "by",
    ParameterKind::Text,
    "The rows: `account` (the default), `user`, `job`, `peer` or `label:NAME`.",
);
const CHECKPOINT: Parameter = parameter(
    "checkpoint",
    ParameterKind::Flag,
    "Read the last checkpoint in place of the outputs.",
);

pub(crate) static ROUTES: &[Route] = &[
    Route {
        id: "listJobs",
        method: Method::GET,
        path: "/jobs",
        summary: "List jobs, as `job ls`",
        query: &[
            parameter("all", ParameterKind::Flag, "Include jobs that have ended."),
            parameter("archived", ParameterKind::Flag, "List archived jobs, newest first."),
            parameter("state", ParameterKind::Texts, "Only jobs in these states."),
            LABEL,
            JOB_ACCOUNT,
            parameter("submitter", ParameterKind::Text, "Only jobs that this user submitted."),
            parameter(
                "each",
                ParameterKind::Flag,
                "No effect: each element of an array is listed.",
            ),
            LIMIT,
            CURSOR,
        ],
        body: RouteBody::None,
        answer: RouteAnswer::Document("JobList", schema::<JobListDocument>),
        handler: |request| Box::pin(jobs::list(request)),
    },
    Route {
        id: "submitJob",
        method: Method::POST,
        path: "/jobs",
        summary: "Submit a job file, a Kubernetes file, a script or a command, as `job run`",
        query: &[parameter("dry_run", ParameterKind::Flag, "Only check the job, as `job check`.")],
        body: RouteBody::JobFile,
        answer: RouteAnswer::Submission,
        handler: |request| Box::pin(submit::submit(request)),
    },
    Route {
        id: "rerunJob",
        method: Method::POST,
        path: "/jobs/{job}/rerun",
        summary: "Submit a job or an array again, as `job rerun`",
        query: &[parameter("resume", ParameterKind::Flag, "Continue from its last checkpoint.")],
        body: RouteBody::Parameters,
        answer: RouteAnswer::NewJob,
        handler: |request| Box::pin(rerun::rerun(request)),
    },
    Route {
        id: "getJobForm",
        method: Method::GET,
        path: "/jobs/{job}/form",
        summary: "Show a job as the options of a submission, to change them with `from_job`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("JobForm", schema::<earlier_job::JobFormDocument>),
        handler: |request| Box::pin(earlier_job::form(request)),
    },
    Route {
        id: "getJob",
        method: Method::GET,
        path: "/jobs/{job}",
        summary: "Show a job or an array, as `job show`",
        query: &[parameter(
            "env",
            ParameterKind::Flag,
            "Include the values of the job's variables.",
        )],
        body: RouteBody::None,
        answer: RouteAnswer::JobOrArray,
        handler: |request| Box::pin(jobs::show(request)),
    },
    Route {
        id: "explainJob",
        method: Method::GET,
        path: "/jobs/{job}/why",
        summary: "Explain why a job does not run, as `job why`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("JobWhy", schema::<JobWhyDocument>),
        handler: |request| Box::pin(jobs::why(request)),
    },
    Route {
        id: "getJobReadiness",
        method: Method::GET,
        path: "/jobs/{job}/ready",
        summary: "Tell whether an exposed job takes requests, which `job ready` waits for",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("JobReadiness", schema::<JobReadiness>),
        handler: |request| Box::pin(jobs::ready(request)),
    },
    Route {
        id: "restartJob",
        method: Method::POST,
        path: "/jobs/{job}/restart",
        summary: "Stop the attempt of a job and start the next, as `job restart`",
        query: &[parameter(
            "epoch",
            ParameterKind::Number,
            "Restart only this attempt, so that the request is safe to repeat.",
        )],
        body: RouteBody::Parameters,
        answer: RouteAnswer::List("JobList", schema::<JobDocument>),
        handler: |request| Box::pin(jobs::restart(request)),
    },
    Route {
        id: "cancelJob",
        method: Method::POST,
        path: "/jobs/{job}/cancel",
        summary: "Cancel a job or an array",
        query: &[],
        body: RouteBody::Parameters,
        answer: RouteAnswer::List("JobList", schema::<JobDocument>),
        handler: |request| Box::pin(jobs::cancel(request)),
    },
    Route {
        id: "getJobLogs",
        method: Method::GET,
        path: "/jobs/{job}/logs",
        summary: "Stream the output of a job, as `job logs`",
        query: &[
            parameter(
                "follow",
                ParameterKind::Flag,
                "Continue until the job or the chosen attempt ends.",
            ),
            parameter("task", ParameterKind::Text, "The RANK of a task, or `all`; 0 by default."),
            parameter("stderr", ParameterKind::Flag, "Send stderr in place of stdout."),
            parameter("tail", ParameterKind::Number, "Begin with this many last lines."),
            parameter("epoch", ParameterKind::Number, "The attempt; the last by default."),
            parameter(
                "offset",
                ParameterKind::Number,
                "Skip this many bytes of the attempt's output.",
            ),
        ],
        body: RouteBody::None,
        answer: RouteAnswer::Stream(&["text/plain"]),
        handler: |request| Box::pin(jobs::logs(request)),
    },
    Route {
        id: "listJobFiles",
        method: Method::GET,
        path: "/jobs/{job}/files",
        summary: "List the stored files of a job, as `job files ls`",
        query: &[parameter("uploads", ParameterKind::Flag, "List each uploaded file.")],
        body: RouteBody::None,
        answer: RouteAnswer::List("JobFileList", schema::<JobFileDocument>),
        handler: |request| Box::pin(files::list(request)),
    },
    Route {
        id: "downloadJobOutputs",
        method: Method::GET,
        path: "/jobs/{job}/files/",
        summary: "Download all outputs as tar",
        query: &[NODE, CHECKPOINT],
        body: RouteBody::None,
        answer: RouteAnswer::Stream(&["application/x-tar"]),
        handler: |request| Box::pin(files::download(request)),
    },
    Route {
        id: "downloadJobFile",
        method: Method::GET,
        path: "/jobs/{job}/files/{path}",
        summary: "Download a file, or the content of a folder as tar",
        query: &[NODE, CHECKPOINT],
        body: RouteBody::None,
        answer: RouteAnswer::Stream(&["application/octet-stream", "application/x-tar"]),
        handler: |request| Box::pin(files::download(request)),
    },
    Route {
        id: "watchEvents",
        method: Method::GET,
        path: "/events",
        summary: "Stream the events `job`, `node`, `node-removed` and `reset`",
        query: &[
            parameter(
                "since",
                ParameterKind::Number,
                "The `revision` of a listing; the present by default.",
            ),
            LABEL,
        ],
        body: RouteBody::None,
        answer: RouteAnswer::Stream(&["text/event-stream"]),
        handler: |request| Box::pin(events::stream(request)),
    },
    Route {
        id: "listNodes",
        method: Method::GET,
        path: "/nodes",
        summary: "List nodes, as `node ls`",
        query: &[LIMIT, CURSOR],
        body: RouteBody::None,
        answer: RouteAnswer::List("NodeList", schema::<NodeDocument>),
        handler: |request| Box::pin(site::nodes(request)),
    },
    Route {
        id: "getNode",
        method: Method::GET,
        path: "/nodes/{node}",
        summary: "Show a node, as `node show`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("Node", schema::<NodeDocument>),
        handler: |request| Box::pin(site::node(request)),
    },
    Route {
        id: "drainNode",
        method: Method::POST,
        path: "/nodes/{node}/drain",
        summary: "Place no new jobs on a node",
        query: &[
            parameter("reason", ParameterKind::Text, "Shown with the node."),
            parameter(
                "deadline",
                ParameterKind::Text,
                "Stop its jobs after this span, such as `2h`.",
            ),
        ],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("Node", schema::<NodeDocument>),
        handler: |request| Box::pin(site::drain(request)),
    },
    Route {
        id: "resumeNode",
        method: Method::POST,
        path: "/nodes/{node}/resume",
        summary: "Return a node to service",
        query: &[],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("Node", schema::<NodeDocument>),
        handler: |request| Box::pin(site::resume(request)),
    },
    Route {
        id: "listGpus",
        method: Method::GET,
        path: "/gpus",
        summary: "List GPUs, as `gpu ls`",
        query: &[
            parameter("node", ParameterKind::Text, "Only the GPUs of this node."),
            parameter("unfit", ParameterKind::Flag, "Only GPUs that accept no new jobs."),
            LIMIT,
            CURSOR,
        ],
        body: RouteBody::None,
        answer: RouteAnswer::List("GpuList", schema::<GpuDocument>),
        handler: |request| Box::pin(site::gpus(request)),
    },
    Route {
        id: "quarantineGpu",
        method: Method::POST,
        path: "/gpus/{node}/{index}/quarantine",
        summary: "Place no new jobs on a GPU",
        query: &[parameter("why", ParameterKind::Text, "Shown with the GPU.")],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("Gpu", schema::<GpuDocument>),
        handler: |request| Box::pin(site::quarantine(request)),
    },
    Route {
        id: "releaseGpu",
        method: Method::POST,
        path: "/gpus/{node}/{index}/release",
        summary: "Return a GPU to service",
        query: &[],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("Gpu", schema::<GpuDocument>),
        handler: |request| Box::pin(site::release(request)),
    },
    Route {
        id: "listSites",
        method: Method::GET,
        path: "/sites",
        summary: "List this site and its peers, as `site ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("SiteList", schema::<SiteDocument>),
        handler: |request| Box::pin(site::sites(request)),
    },
    Route {
        id: "listCapacity",
        method: Method::GET,
        path: "/capacity",
        summary: "List the GPUs of each site, as `capacity`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("CapacityList", schema::<CapacityDocument>),
        handler: |request| Box::pin(site::capacity(request)),
    },
    Route {
        id: "listGrants",
        method: Method::GET,
        path: "/grants",
        summary: "List grants, as `grant ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("GrantList", schema::<GrantDocument>),
        handler: |request| Box::pin(site::grants(request)),
    },
    Route {
        id: "listLoans",
        method: Method::GET,
        path: "/loans",
        summary: "List loans, as `loan ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("LoanList", schema::<LoanDocument>),
        handler: |request| Box::pin(site::loans(request)),
    },
    Route {
        id: "listQuotas",
        method: Method::GET,
        path: "/quotas",
        summary: "List quotas, as `account ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("QuotaList", schema::<QuotaDocument>),
        handler: |request| Box::pin(site::quotas(request)),
    },
    Route {
        id: "listDataSets",
        method: Method::GET,
        path: "/data-sets",
        summary: "List pushed data sets, as `data ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("PushedDataSetList", schema::<PushedSetDocument>),
        handler: |request| Box::pin(site::data_sets(request)),
    },
    Route {
        id: "listEndpoints",
        method: Method::GET,
        path: "/endpoints",
        summary: "List the endpoints of exposed jobs, as `endpoint ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("ExposedEndpointList", schema::<ExposedEndpointDocument>),
        handler: |request| Box::pin(site::endpoints(request)),
    },
    Route {
        id: "listNotebooks",
        method: Method::GET,
        path: "/notebooks",
        summary: "List notebooks, as `notebook ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("NotebookList", schema::<NotebookDocument>),
        handler: |request| Box::pin(notebooks::list(request)),
    },
    Route {
        id: "getNotebookSettings",
        method: Method::GET,
        path: "/notebook-settings",
        summary: "Show the images and the idle limit of notebooks",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("NotebookSettings", schema::<NotebookSettingsDocument>),
        handler: |request| Box::pin(notebooks::settings(request)),
    },
    Route {
        id: "startNotebook",
        method: Method::POST,
        path: "/notebooks/{notebook}/start",
        summary: "Start a notebook unless it is started, as `notebook --detach`",
        query: &[
            NOTEBOOK_ACCOUNT,
            parameter("gpus", ParameterKind::Number, "GPUs; 1 by default."),
            parameter("model", ParameterKind::Texts, "An acceptable GPU class."),
            parameter("cpus", ParameterKind::Number, "CPU cores."),
            parameter("memory", ParameterKind::Text, "Memory, such as `64Gi`."),
            parameter("time", ParameterKind::Text, "The time limit, such as `8h`."),
            parameter("image", ParameterKind::Text, "An image; the site's first by default."),
            parameter("idle_limit", ParameterKind::Text, "A shorter idle limit than the site's."),
        ],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("NotebookStarted", schema::<NotebookStartDocument>),
        handler: |request| Box::pin(notebooks::start(request)),
    },
    Route {
        id: "stopNotebook",
        method: Method::POST,
        path: "/notebooks/{notebook}/stop",
        summary: "Stop a notebook, without waiting for its last save",
        query: &[NOTEBOOK_ACCOUNT, NOTEBOOK_USER],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("Notebook", schema::<NotebookDocument>),
        handler: |request| Box::pin(notebooks::stop(request)),
    },
    Route {
        id: "removeNotebook",
        method: Method::POST,
        path: "/notebooks/{notebook}/remove",
        summary: "Delete a stopped notebook's folder, as `notebook rm`",
        query: &[NOTEBOOK_ACCOUNT, NOTEBOOK_USER],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("Notebook", schema::<NotebookDocument>),
        handler: |request| Box::pin(notebooks::remove(request)),
    },
    Route {
        id: "listSecrets",
        method: Method::GET,
        path: "/secrets",
        summary: "List secrets without their values, as `secret ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("SecretList", schema::<SecretDocument>),
        handler: |request| Box::pin(secrets::list(request)),
    },
    Route {
        id: "setSecret",
        method: Method::POST,
        path: "/secrets/{secret}",
        summary: "Create or change a secret, as `secret set`",
        query: &[
            SECRET_ACCOUNT,
            parameter(
                "share",
                ParameterKind::Text,
                "Its peers, separated by commas; none if empty, and unchanged if absent.",
            ),
            parameter("keep_value", ParameterKind::Flag, "Change only the peers."),
        ],
        body: RouteBody::SecretValue,
        answer: RouteAnswer::Document("Secret", schema::<SecretDocument>),
        handler: |request| Box::pin(secrets::set(request)),
    },
    Route {
        id: "removeSecret",
        method: Method::POST,
        path: "/secrets/{secret}/remove",
        summary: "Remove a secret, as `secret rm`",
        query: &[SECRET_ACCOUNT],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("Secret", schema::<SecretDocument>),
        handler: |request| Box::pin(secrets::remove(request)),
    },
    Route {
        id: "listReservations",
        method: Method::GET,
        path: "/reservations",
        summary: "List reservations, as `reservation ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("ReservationList", schema::<ReservationDocument>),
        handler: |request| Box::pin(site::reservations(request)),
    },
    Route {
        id: "getHistory",
        method: Method::GET,
        path: "/history",
        summary: "Show the recorded use of GPUs, the queue and the loans",
        query: &[
            parameter("span", ParameterKind::Text, "How far back, up to `90d`; `24h` by default."),
            parameter(
                "points",
                ParameterKind::Number,
                "Average the samples until about this many points remain.",
            ),
            parameter(
                "series",
                ParameterKind::Texts,
                "Only these series, such as `jobs/queued`, or `gpus` for all below it.",
            ),
        ],
        body: RouteBody::None,
        answer: RouteAnswer::Document("History", schema::<HistoryDocument>),
        handler: |request| Box::pin(site::history(request)),
    },
    Route {
        id: "listEndpointKeys",
        method: Method::GET,
        path: "/endpoint-keys",
        summary: "List the keys of endpoints, as `endpoint key ls`",
        query: &[
            parameter("endpoint", ParameterKind::Text, "Only the keys for this exposed name."),
            parameter("account", ParameterKind::Text, "Only this account and its subaccounts."),
        ],
        body: RouteBody::None,
        answer: RouteAnswer::List("EndpointKeyList", schema::<EndpointKeyDocument>),
        handler: |request| Box::pin(endpoint_keys::list(request)),
    },
    Route {
        id: "addEndpointKey",
        method: Method::POST,
        path: "/endpoint-keys",
        summary: "Add a key for one endpoint, as `endpoint key add`",
        query: &[
            parameter("endpoint", ParameterKind::Text, "The exposed name. It is required."),
            parameter("account", ParameterKind::Text, "By default the caller's default account."),
            parameter("name", ParameterKind::Text, "Unique among the endpoint's keys."),
            parameter("ttl", ParameterKind::Text, "Its lifetime; unlimited by default."),
        ],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("NewEndpointKey", schema::<NewEndpointKeyDocument>),
        handler: |request| Box::pin(endpoint_keys::add(request)),
    },
    Route {
        id: "removeEndpointKey",
        method: Method::POST,
        path: "/endpoint-keys/{key}/remove",
        summary: "Revoke the key of an endpoint, as `endpoint key rm`",
        query: &[],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("EndpointKey", schema::<EndpointKeyDocument>),
        handler: |request| Box::pin(endpoint_keys::remove(request)),
    },
    Route {
        id: "listTokens",
        method: Method::GET,
        path: "/tokens",
        summary: "List the caller's tokens, as `token ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("ApiTokenList", schema::<ApiTokenDocument>),
        handler: |request| Box::pin(tokens::list(request)),
    },
    Route {
        id: "createToken",
        method: Method::POST,
        path: "/tokens",
        summary: "Create a token for the caller, as `token add`",
        query: &[
            parameter("name", ParameterKind::Text, "Unique among the caller's valid tokens."),
            parameter("ttl", ParameterKind::Text, "Its lifetime; at most `30d` by default."),
            parameter("role", ParameterKind::Text, "A role below the caller's, such as `viewer`."),
        ],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("NewApiToken", schema::<NewApiTokenDocument>),
        handler: |request| Box::pin(tokens::create(request)),
    },
    Route {
        id: "revokeToken",
        method: Method::POST,
        path: "/tokens/{token}/revoke",
        summary: "Revoke a token and the tokens created with it, as `token rm`",
        query: &[],
        body: RouteBody::Parameters,
        answer: RouteAnswer::Document("ApiToken", schema::<ApiTokenDocument>),
        handler: |request| Box::pin(tokens::revoke(request)),
    },
    Route {
        id: "whoami",
        method: Method::GET,
        path: "/whoami",
        summary: "Show the caller, as `user whoami`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("Principal", schema::<PrincipalDocument>),
        handler: |request| Box::pin(site::whoami(request)),
    },
    Route {
        id: "getJobUsage",
        method: Method::GET,
        path: "/jobs/{job}/usage",
        summary: "Show the cost and the goodput of a job or an array, as `job usage`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("JobUsage", schema::<JobUsageDocument>),
        handler: |request| Box::pin(usage::of_job(request)),
    },
    Route {
        id: "getJobHistory",
        method: Method::GET,
        path: "/jobs/{job}/history",
        summary: "Show the utilization and the memory of a job's GPUs over time",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::Document("History", schema::<HistoryDocument>),
        handler: |request| Box::pin(usage::job_history(request)),
    },
    Route {
        id: "getUsage",
        method: Method::GET,
        path: "/usage",
        summary: "Sum up the usage of a month, as `usage report`",
        query: &[GROUPING, MONTH, JOB_ACCOUNT, USAGE_USER],
        body: RouteBody::None,
        answer: RouteAnswer::List("UsageList", schema::<UsageRowDocument>),
        handler: |request| Box::pin(usage::report(request)),
    },
    Route {
        id: "downloadUsage",
        method: Method::GET,
        path: "/usage/report.csv",
        summary: "Download the sums of a month, as `usage report -o csv`",
        query: &[GROUPING, MONTH, JOB_ACCOUNT, USAGE_USER],
        body: RouteBody::None,
        answer: RouteAnswer::Stream(&["text/csv"]),
        handler: |request| Box::pin(usage::report_csv(request)),
    },
    Route {
        id: "exportUsage",
        method: Method::GET,
        path: "/usage/export.csv",
        summary: "Download the records of a month in the format FOCUS 1.2, as `usage export`",
        query: &[
            MONTH,
            JOB_ACCOUNT,
            USAGE_USER,
            parameter("lent", ParameterKind::Flag, "The records of guests in place of own jobs."),
        ],
        body: RouteBody::None,
        answer: RouteAnswer::Stream(&["text/csv"]),
        handler: |request| Box::pin(usage::export(request)),
    },
    Route {
        id: "listPrices",
        method: Method::GET,
        path: "/prices",
        summary: "List the prices that tenants pay, as `usage price ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("TenantPriceList", schema::<TenantPriceDocument>),
        handler: |request| Box::pin(usage::prices(request)),
    },
    Route {
        id: "listCredits",
        method: Method::GET,
        path: "/credits",
        summary: "List credits, as `usage credit ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("CreditList", schema::<CreditDocument>),
        handler: |request| Box::pin(usage::credits(request)),
    },
    Route {
        id: "listStores",
        method: Method::GET,
        path: "/stores",
        summary: "List stores, as `store ls`",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("StoreList", schema::<StoreDocument>),
        handler: |request| Box::pin(overview::stores(request)),
    },
    Route {
        id: "getOverview",
        method: Method::GET,
        path: "/overview",
        summary: "Count the site's GPUs by use, and its loans",
        query: &[parameter("map", ParameterKind::Flag, "Include the state of each GPU.")],
        body: RouteBody::None,
        answer: RouteAnswer::Document("Overview", schema::<OverviewDocument>),
        handler: |request| Box::pin(overview::site(request)),
    },
    Route {
        id: "listNodeJobs",
        method: Method::GET,
        path: "/nodes/{node}/jobs",
        summary: "List the jobs on a node, with their GPUs",
        query: &[],
        body: RouteBody::None,
        answer: RouteAnswer::List("NodeJobList", schema::<NodeJobDocument>),
        handler: |request| Box::pin(overview::node_jobs(request)),
    },
    Route {
        id: "search",
        method: Method::GET,
        path: "/search",
        summary: "Find jobs, nodes and accounts",
        query: &[
            parameter("q", ParameterKind::Text, "A part of a name, or the beginning of an id."),
            parameter("before", ParameterKind::Number, "The `before` of the previous answer."),
        ],
        body: RouteBody::None,
        answer: RouteAnswer::Document("Search", schema::<overview::SearchDocument>),
        handler: |request| Box::pin(overview::search(request)),
    },
];
