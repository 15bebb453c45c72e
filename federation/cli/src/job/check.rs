//! `federation job check`: shows how job files are parsed, and where their jobs could run. Submits
//! nothing.

use std::path::Path;
use std::sync::Arc;

use specs::fault::FaultCode;
use specs::job::JobSpec;
use specs::wire::listing::{JobCheck, JobChecked};
use specs::wire::method::Method;

use super::args::{CheckFormat, JobCheckArgs};
use super::file::{Values, as_file, yaml};
use super::input::{self, Input};
use super::spec::{asked, gang};
use super::warnings;
use crate::app::App;
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::options::{Format, FormatArgs};
use crate::output::{self, note, pairs};

pub(crate) async fn run(app: &App, args: JobCheckArgs) -> Outcome<()> {
    let mut verdict = 0;
    let mut sound = Vec::new();
    for input in input::read(&args.files, &args.job) {
        match input {
            Ok(input) => sound.push(input),
            Err(failure) => {
                verdict = failure.exit_code();
                output::failure(&failure, app.terminal());
            }
        }
    }
    // A file can be checked without a site.
    let mut client = if sound.is_empty() { None } else { client(app) };
    for (nth, Input { file, spec }) in sound.iter().enumerate() {
        if nth > 0 {
            output::line(separator(args.format), "")?;
        }
        print(args.format, file, spec)?;
        warnings::print(file, spec);
        warnings::suggest_binding(spec);
        let Some(asked) = &mut client else { continue };
        match ask(asked, spec).await {
            Ok(checked) => verdict = told(app, args.format, &checked)?.unwrap_or(verdict),
            Err(failure) => {
                note(&format!("no site was asked where it could run: {}", failure.message()));
                client = None;
            }
        }
    }
    if let Some(client) = client {
        client.close().await;
    }
    if verdict == 0 { Ok(()) } else { Err(Failure::Exit(verdict)) }
}

/// Returns `None`, and prints why, if no site is configured.
fn client(app: &App) -> Option<Client> {
    app.unstale_client()
        .inspect_err(|failure| {
            note(&format!("no site was asked where it could run: {}", failure.message()));
        })
        .ok()
}

async fn ask(client: &mut Client, spec: &JobSpec) -> Outcome<JobChecked> {
    let question = JobCheck { spec: Arc::new(spec.clone()) };
    client.read(Method::JobCheck, &question).await.map_err(|failure| {
        if failure.code() != Some(FaultCode::Unimplemented) {
            return failure;
        }
        let message = "the site's controllers are of an older release, which cannot check jobs";
        Failure::new(FaultCode::VersionMismatch, message)
    })
}

/// The priority. Only the site knows an account's default for jobs that specify none.
fn priority(spec: &JobSpec) -> String {
    let of_account =
        if spec.is_priority_default { " unless its account has a default" } else { "" };
    format!("{}{of_account}", spec.priority)
}

/// The text between the descriptions of two jobs.
fn separator(format: CheckFormat) -> &'static str {
    match format {
        CheckFormat::Json => "",
        CheckFormat::Yaml => "---\n",
        CheckFormat::Table => "\n",
    }
}

/// Prints the parsed job.
fn print(format: CheckFormat, file: &Path, spec: &JobSpec) -> Outcome<()> {
    match format {
        CheckFormat::Json => output::line(&format!("{:#}", as_file(spec, Values::Told)), "\n"),
        CheckFormat::Yaml => output::line(&yaml(&as_file(spec, Values::Told)), ""),
        CheckFormat::Table => {
            let mut told = vec![
                ("File", file.display().to_string()),
                ("Name", spec.name().to_owned()),
                ("Class", format!("{}, priority {}", spec.class, priority(spec))),
                ("Gang", gang(spec)),
            ];
            if spec.array > 1 {
                let most = match spec.array_running_max {
                    0 => String::new(),
                    most => format!(", at most {most} at a time"),
                };
                told.push(("Array", format!("{} jobs{most}", spec.array)));
            }
            told.extend(asked(spec, Values::Told));
            pairs(&told)
        }
    }
}

/// Prints the site's response. Returns the exit code of a refusal.
fn told(app: &App, format: CheckFormat, checked: &JobChecked) -> Outcome<Option<u8>> {
    if let CheckFormat::Table = format {
        output::line("", "\n")?;
        let format = FormatArgs { format: Format::Table, no_headers: false };
        app.output(format).list(&checked.sites, None)?;
    } else {
        // Stdout carries only the job file, so that it can be redirected.
        for site in &checked.sites {
            let change = if site.change.is_empty() { "" } else { &format!("; {}", site.change) };
            note(&format!("{}: {}{change}", site.site, site.constraint));
        }
    }
    for it in &checked.queue {
        let change = if it.change.is_empty() { "" } else { &format!("; {}", it.change) };
        note(&format!("queue: {}{change}", it.constraint));
    }
    let Some(fault) = &checked.refusal else { return Ok(None) };
    let failure = Failure::from(fault.clone());
    note(&format!("it would be refused: {}", fault.message));
    if !fault.hint.is_empty() {
        note(&format!("  hint: {}", fault.hint));
    }
    Ok(Some(failure.exit_code()))
}
