//! Errors as JSON documents with an HTTP status.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use fabric_quic::token::hide_tokens;
use federation_client::ClientError;
use federation_client::documents::to_json;
use federation_client::jobs::source::{ManifestErrors, Problem, ReadError};
use schemars::JsonSchema;
use serde::Serialize;
use specs::fault::{Fault, FaultCode, FaultDetail};
use specs::jobfile::JobFileError;
use specs::wire::client::SIGN_IN_HINT;

pub(crate) type ApiResult<T> = Result<T, ApiError>;

#[derive(Debug, Clone)]
pub(crate) struct ApiError {
    status: StatusCode,
    document: Box<ErrorDocument>,
}

/// Why a request failed.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub(crate) struct ErrorDocument {
    /// The error code of the command line, such as `not-found`.
    code: &'static str,
    message: String,
    /// What to do; may be empty.
    hint: String,
    /// The id of the request to the site. For a submission, it is the idempotency key.
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<String>,
    /// The invalid field of a job file.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    /// The line in the job file or script, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<usize>,
    /// The column in that line, from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    column: Option<usize>,
    /// Each error of a script, or of a Kubernetes file with several obstacles. The message lists
    /// them too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<ProblemDocument>,
}

/// One error of a script or a Kubernetes file.
#[derive(Debug, Clone, Serialize, JsonSchema)]
struct ProblemDocument {
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<usize>,
    message: String,
    hint: String,
}

impl ApiError {
    pub(crate) fn new(code: FaultCode, message: impl Into<String>) -> Self {
        let document = ErrorDocument {
            code: code.as_str(),
            message: message.into(),
            ..ErrorDocument::default()
        };
        Self { status: status_of(code), document: Box::new(document) }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(FaultCode::InvalidArgument, message)
    }

    /// Replaces the hint of a refused token, unless the site says that a sign-in revives it.
    pub(crate) fn with_token_hint(self, hint: &str) -> Self {
        if self.document.hint == SIGN_IN_HINT { self } else { self.with_hint(hint) }
    }

    pub(crate) fn too_large(message: impl Into<String>) -> Self {
        Self::invalid(message).with_status(StatusCode::PAYLOAD_TOO_LARGE)
    }

    pub(crate) fn of_reading(error: ReadError, file: &str) -> Self {
        match error {
            ReadError::JobFile(error) => error.into(),
            ReadError::Script(problems) => {
                Self::of_problems(Problem::fault(&problems, file), &problems)
            }
            ReadError::Manifest(found) => Self::of_manifest(&found, file),
            ReadError::Settings(problem) => Self::invalid(problem.message).with_hint(problem.hint),
        }
    }

    fn of_manifest(found: &ManifestErrors, file: &str) -> Self {
        let mut error = Self::of_problems(found.fault(file), &found.problems());
        if let Some(first) = found.errors.first().cloned().map(Self::from) {
            error.document.field = first.document.field;
            error.document.column = first.document.column;
        }
        error
    }

    fn of_problems(fault: Fault, problems: &[Problem]) -> Self {
        let mut error = Self::from(fault);
        error.document.line = problems.iter().find_map(|problem| problem.line);
        error.document.problems.extend(problems.iter().map(|problem| ProblemDocument {
            line: problem.line,
            message: hide_tokens(&problem.message),
            hint: hide_tokens(&problem.hint),
        }));
        error
    }

    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.document.hint = hint.into();
        self
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub(crate) fn code(&self) -> &'static str {
        self.document.code
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    /// The message and the hint, for a page.
    pub(crate) fn message(&self) -> String {
        hide_tokens(&self.document.message)
    }

    pub(crate) fn hint(&self) -> String {
        hide_tokens(&self.document.hint)
    }

    pub(crate) fn is_unauthorized(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED
    }

    /// Removes a text, such as the path of a temporary folder, from the message and the hint.
    pub(crate) fn without(mut self, text: &str) -> Self {
        self.document.message = self.document.message.replace(text, "");
        self.document.hint = self.document.hint.replace(text, "");
        self
    }

    #[cfg(test)]
    pub(crate) fn summary(&self) -> String {
        format!("{} {}", self.status.as_u16(), self.document.message)
    }
}

fn status_of(code: FaultCode) -> StatusCode {
    match code {
        FaultCode::InvalidArgument => StatusCode::BAD_REQUEST,
        FaultCode::TokenExpired | FaultCode::TokenUsed | FaultCode::TokenInvalid => {
            StatusCode::UNAUTHORIZED
        }
        FaultCode::Forbidden => StatusCode::FORBIDDEN,
        FaultCode::NotFound => StatusCode::NOT_FOUND,
        FaultCode::Conflict => StatusCode::CONFLICT,
        FaultCode::Unplaceable => StatusCode::UNPROCESSABLE_ENTITY,
        FaultCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        FaultCode::Unimplemented | FaultCode::VersionMismatch => StatusCode::NOT_IMPLEMENTED,
        FaultCode::Unreachable
        | FaultCode::NotLeader
        | FaultCode::Timeout
        | FaultCode::Busy
        | FaultCode::OutcomeUnknown => StatusCode::SERVICE_UNAVAILABLE,
        FaultCode::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
    }
}

impl From<Fault> for ApiError {
    fn from(fault: Fault) -> Self {
        Self::new(fault.code, fault.message).with_hint(fault.hint)
    }
}

impl From<ClientError> for ApiError {
    fn from(ClientError { fault, request }: ClientError) -> Self {
        let detail = fault.detail();
        let mut error = Self::from(fault);
        // The client's advice for a silent site is about the server's own context.
        if detail == Some(FaultDetail::NoAnswer(())) {
            error.document.hint = "repeat the request later".into();
        }
        // A job file has fields in place of the command's flags.
        if let Some(FaultDetail::NoDefaultAccount(user)) = detail {
            error.document.hint = format!(
                "name one in `spec.account` or the option `account`, or let an admin run \
                 `federation user set {user} --account A`"
            );
        }
        error.document.request = Some(request).filter(|request| !request.is_empty());
        error
    }
}

impl From<askama::Error> for ApiError {
    fn from(error: askama::Error) -> Self {
        Self::new(FaultCode::Internal, format!("cannot render the page: {error}"))
    }
}

impl From<JobFileError> for ApiError {
    fn from(cause: JobFileError) -> Self {
        let field = (!cause.path().is_root()).then(|| cause.path().to_string());
        let place = cause.place().map(|it| format!("line {}, column {}: ", it.line, it.column));
        let subject = field.as_ref().map(|field| format!("`{field}`: "));
        let message = format!(
            "{}{}{}",
            place.unwrap_or_default(),
            subject.unwrap_or_default(),
            cause.reason()
        );
        let mut error = Self::invalid(message).with_hint(cause.hint());
        error.document.field = field;
        error.document.line = cause.place().map(|place| place.line);
        error.document.column = cause.place().map(|place| place.column);
        error
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let Self { status, mut document } = self;
        // A message may quote a token that was put into the wrong place.
        document.message = hide_tokens(&document.message);
        document.hint = hide_tokens(&document.hint);
        if status == StatusCode::INTERNAL_SERVER_ERROR {
            tracing::warn!(
                error = document.message,
                "a request failed with an internal error; answering with status 500"
            );
        }
        let mut response = (
            status,
            [(header::CONTENT_TYPE, "application/json")],
            format!("{:#}\n", to_json(document)),
        )
            .into_response();
        let headers = response.headers_mut();
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
