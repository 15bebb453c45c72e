//! `federation job check`: shows how job files are parsed, and where their jobs could run. Submits
//! nothing.

use federation_client::Client;
use federation_client::documents::job_file::{EnvValues, as_file, yaml};
use federation_client::documents::why::check_answer;
use federation_client::jobs::files::upload::PendingUploads;
use federation_client::jobs::source::binding_note;
use federation_client::jobs::submit::check;
use federation_slurm::folder_access;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::{self, Console, note, pairs};
use specs::job::JobSpec;
use specs::job::credentials::looks_secret;
use specs::wire::client::SiteGroup;
use specs::wire::listing::JobChecked;
use specs::wire::method::Method;

use super::architectures::ImageArchitectures;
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
    let mut images = ImageArchitectures::default();
    for (nth, (input, mut detached)) in valid.iter().zip(dependencies::detach(&valid)).enumerate() {
        if nth > 0 {
            output::line(separator(args.format), "")?;
        }
        let scanned = PendingUploads::scan(std::iter::once(&input.spec), &Console);
        let response = match (&mut client, &mut detached) {
            (Some(client), Ok(detached)) => {
                Box::pin(images.infer(client, detached)).await;
                scanned.iter().for_each(|uploads| uploads.infer_architecture(detached));
                Some(check(client, detached).await)
            }
            (None, _) | (_, Err(_)) => None,
        };
        if let Some(Ok(checked)) = &response {
            print_answer(app, args.format, &input.spec, checked)?;
        }
        print(args.format, input)?;
        print_notes(input);
        let failures = [scanned.err().map(Failure::from), detached.err().map(Failure::from)];
        for failure in failures.into_iter().flatten() {
            exit_code = failure.exit_code();
            output::failure(&failure, app.terminal());
        }
        match response {
            Some(Ok(checked)) => {
                let warning = folder_access::warning(&input.spec, checked.unix_user.as_ref());
                warning.inspect(|warning| note(&format!("warning: {warning}")));
                exit_code = print_response(app, args.format, &checked)?.unwrap_or(exit_code)
            }
            Some(Err(failure)) => {
                let failure = name_method(failure.into(), Method::JobCheck);
                note(&format!("could not check where the job can run: {}", failure.message()));
                client = None;
            }
            None => {}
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

/// Prints the line that says when and where the job would start.
fn print_answer(
    app: &App,
    format: CheckFormat,
    spec: &JobSpec,
    checked: &JobChecked,
) -> Outcome<()> {
    let Some(line) = check_answer(spec, checked) else { return Ok(()) };
    if let CheckFormat::Table = format {
        app.output(FormatArgs::TABLE).headline(&line)?;
        return output::line("", "\n");
    }
    note(&line);
    Ok(())
}

fn print_notes(input: &Input) {
    if !input.remark.is_empty() {
        note(&format!("note: {}", input.remark));
    }
    input.print_warnings();
    if let Some(text) = binding_note(&input.spec) {
        note(&format!("note: {text}"));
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
            rows.extend(spec_rows(&without_credentials(spec), EnvValues::Shown));
            pairs(&rows)
        }
    }
}

fn without_credentials(spec: &JobSpec) -> JobSpec {
    let mut shown = spec.clone();
    for (_, value) in shown.env.iter_mut().filter(|(name, value)| looks_secret(name, value)) {
        *value = "(hidden)".into();
    }
    shown
}

/// Prints the site's response. Returns the exit code of a refusal.
fn print_response(app: &App, format: CheckFormat, checked: &JobChecked) -> Outcome<Option<u8>> {
    let groups = SiteGroup::nearest_first(&checked.sites);
    if let CheckFormat::Table = format {
        output::line("", "\n")?;
        let format = FormatArgs::TABLE;
        app.output(format).list(&groups, None)?;
    } else {
        // Stdout carries only the job file, so that it can be redirected.
        for group in &groups {
            let change = &group.why.change;
            note(&if change.is_empty() { group.to_string() } else { format!("{group}; {change}") });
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
