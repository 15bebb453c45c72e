//! `/submit`: an editor for job files and scripts. `assets/submit.js` sends them to the HTTP API.

use askama::Template;
use specs::wire::method::Method;

use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;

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
struct SubmitPage {
    examples: &'static [JobExample],
}

pub(super) fn show(request: &PageRequest) -> ApiResult<PageAnswer> {
    if !request.may_call(Method::JobSubmit) {
        return Err(Method::JobSubmit.refusal(request.user.user.as_str()).into());
    }
    screen("Submit a job", &SubmitPage { examples: EXAMPLES })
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
