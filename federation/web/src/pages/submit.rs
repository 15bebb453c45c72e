//! `/submit`: a form, and an editor for job files. `assets/submit.js` sends them to the HTTP API.

use askama::Template;
use specs::wire::method::Method;

use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;
use crate::widgets::text::link;

struct JobExample {
    title: &'static str,
    text: &'static str,
}

const EXAMPLES: &[JobExample] = &[
    JobExample { title: "One GPU", text: include_str!("../../templates/examples/one-gpu.yaml") },
    JobExample { title: "Array", text: include_str!("../../templates/examples/array.yaml") },
    JobExample {
        title: "Several nodes",
        text: include_str!("../../templates/examples/several-nodes.yaml"),
    },
    JobExample {
        title: "With an archive",
        text: include_str!("../../templates/examples/archive.yaml"),
    },
    JobExample { title: "Slurm", text: include_str!("../../templates/examples/batch.sbatch") },
    JobExample {
        title: "Kubernetes",
        text: include_str!("../../templates/examples/kubernetes.yaml"),
    },
];

#[derive(Template)]
#[template(path = "submit.html")]
struct SubmitPage<'a> {
    /// The job that is run again; usually empty.
    from: &'a str,
    is_editor: bool,
    form_link: String,
    editor_link: String,
    examples: &'static [JobExample],
}

pub(super) fn show(request: &PageRequest) -> ApiResult<PageAnswer> {
    if !request.may_call(Method::JobSubmit) {
        return Err(Method::JobSubmit.refusal(request.user.user.as_str()).into());
    }
    let from = request.parameters.text("from");
    let page = SubmitPage {
        from,
        is_editor: request.parameters.flag("editor")?,
        form_link: link("/submit", &[("from", from)]),
        editor_link: link("/submit", &[("from", from), ("editor", "true")]),
        examples: EXAMPLES,
    };
    screen("Submit a job", &page)
}

#[cfg(test)]
mod tests {
    use federation_client::jobs::source::{JobSource, read};
    use specs::unit::Timestamp;

    use super::*;
    use crate::api::submit_options::{RequestSettings, SubmitOptions};

    #[test]
    fn each_example_is_valid_and_has_no_warning() {
        let settings = RequestSettings::new(SubmitOptions::default(), true).unwrap();
        for JobExample { title, text } in EXAMPLES {
            let file = JobSource { name: title, path: "job".as_ref(), text, arguments: Vec::new() };
            let reading = read(file, &settings, Timestamp(0)).unwrap();
            assert_eq!(reading.warnings, [], "{title}");
            assert_eq!(reading.remark, "", "{title}");
        }
    }
}
