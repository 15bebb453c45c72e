//! `federation job check`: shows how job files are parsed, and where their jobs could run. Submits
//! nothing.

use federation_client::Client;
use federation_client::documents::job_file::{EnvValues, as_file, yaml};
use federation_client::jobs::files::upload::PendingUploads;
use federation_client::jobs::source::binding_note;
use federation_client::jobs::submit::check;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Console, note, pairs};
use specs::job::JobSpec;
use specs::wire::listing::JobChecked;
use specs::wire::method::Method;

use super::args::{CheckFormat, JobCheckArgs};
use super::describe::{gang, spec_rows};
use super::input::{self, Input};
use super::{cost, dependencies};
use crate::access::refusal::name_method;

pub(crate) async fn run(app: &App, args: JobCheckArgs) -> Outcome<()> {
    let mut exit_code = 0;
    let mut valid = Vec::new();
    for input in input::read(&args.files, &args.job, app.env().clock.wall()) {
        match input {
            Ok(input) => valid.push(input),
            Err(failure) => {
                exit_code = failure.exit_code();
                output::failure(&failure, app.terminal());
            }
        }
    }
    // A file can be checked without a site.
    let mut client = if valid.is_empty() { None } else { client(app) };
    for (nth, (input, detached)) in valid.iter().zip(dependencies::detach(&valid)).enumerate() {
        let Input { spec, remark, .. } = input;
        if nth > 0 {
            output::line(separator(args.format), "")?;
        }
        print(args.format, input)?;
        if !remark.is_empty() {
            note(&format!("note: {remark}"));
        }
        input.print_warnings();
        if let Some(text) = binding_note(spec) {
            note(&format!("note: {text}"));
        }
        if let Err(failure) =
            PendingUploads::scan(std::iter::once(spec), &Console).map_err(Failure::from)
        {
            exit_code = failure.exit_code();
            output::failure(&failure, app.terminal());
        }
        let detached = match detached.map_err(Failure::from) {
            Ok(detached) => detached,
            Err(failure) => {
                exit_code = failure.exit_code();
                output::failure(&failure, app.terminal());
                continue;
            }
        };
        let Some(site_client) = &mut client else { continue };
        match check(site_client, &detached).await {
            Ok(checked) => {
                exit_code = print_response(app, args.format, &checked)?.unwrap_or(exit_code)
            }
            Err(failure) => {
                let failure = name_method(failure.into(), Method::JobCheck);
                note(&format!("could not check where the job can run: {}", failure.message()));
                client = None;
            }
        }
    }
    if let Some(client) = client {
        client.close().await;
    }
    if exit_code == 0 { Ok(()) } else { Err(Failure::Exit(exit_code)) }
}

/// Returns `None`, and prints why, if no site is configured.
fn client(app: &App) -> Option<Client> {
    app.consistent_client()
        .inspect_err(|failure| {
            note(&format!("could not check where the job can run: {}", failure.message()));
        })
        .ok()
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
fn print(format: CheckFormat, input: &Input) -> Outcome<()> {
    let Input { file, spec, warnings, .. } = input;
    match format {
        CheckFormat::Json => {
            let mut document = as_file(spec, EnvValues::Shown);
            if spec.script.is_some() && !warnings.is_empty() {
                let name = federation_terminal::input_file::name(file);
                document["warnings"] = warnings.iter().map(|it| it.summary(&name)).collect();
            }
            output::line(&format!("{document:#}"), "\n")
        }
        CheckFormat::Yaml => output::line(&yaml(&as_file(spec, EnvValues::Shown)), ""),
        CheckFormat::Table => {
            let mut rows = vec![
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
                rows.push(("Array", format!("{} jobs{most}", spec.array)));
            }
            rows.extend(spec_rows(spec, EnvValues::Shown));
            pairs(&rows)
        }
    }
}

/// Prints the site's response. Returns the exit code of a refusal.
fn print_response(app: &App, format: CheckFormat, checked: &JobChecked) -> Outcome<Option<u8>> {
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
    for why in &checked.queue {
        let change = if why.change.is_empty() { "" } else { &format!("; {}", why.change) };
        note(&format!("queue: {}{change}", why.constraint));
    }
    cost::note_highest(checked.highest_cost);
    if !checked.remark.is_empty() {
        note(&format!("note: {}", checked.remark));
    }
    let Some(fault) = &checked.refusal else { return Ok(None) };
    let failure = Failure::from(fault.clone());
    note(&format!("it would be refused: {}", fault.message));
    if !fault.hint.is_empty() {
        note(&format!("  hint: {}", fault.hint));
    }
    Ok(Some(failure.exit_code()))
}
