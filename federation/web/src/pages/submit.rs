//! `/submit`: a form, and an editor for job files. `assets/submit.js` sends them to the HTTP API.

use std::collections::BTreeSet;

use askama::Template;
use federation_client::data_sets;
use specs::wire::client::Empty;
use specs::wire::method::{Method, rpc};

use super::request::{PageAnswer, PageRequest, screen};
use super::terms::price_text;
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

/// The command of a web app, for the form.
struct AppExample {
    title: &'static str,
    command: &'static str,
}

const APPS: &[AppExample] = &[
    AppExample { title: "Gradio", command: "GRADIO_SERVER_PORT=$MASTER_PORT python3 app.py" },
    AppExample {
        title: "Streamlit",
        command: "streamlit run app.py --server.address 127.0.0.1 --server.port $MASTER_PORT --server.headless true",
    },
    AppExample { title: "TensorBoard", command: "tensorboard --logdir . --port $MASTER_PORT" },
];
const SUGGESTIONS_MAX: usize = 20;

#[derive(Template)]
#[template(path = "submit.html")]
struct SubmitPage<'a> {
    /// The job that is run again; usually empty.
    from: &'a str,
    is_editor: bool,
    form_link: String,
    editor_link: String,
    examples: &'static [JobExample],
    apps: &'static [AppExample],
    site: String,
    peers: Vec<String>,
    /// The prices that the user's accounts pay.
    prices: Vec<String>,
    /// Suggestions for three fields.
    models: BTreeSet<String>,
    secrets: BTreeSet<String>,
    data_sets: Vec<String>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    if !request.may_call(Method::JobSubmit) {
        return Err(Method::JobSubmit.refusal(request.user.user.as_str()).into());
    }
    let client = request.client();
    let sites = client.call(rpc::SiteList, &Empty {}).await?.sites;
    let prices = client.call(rpc::PriceList, &Empty {}).await?.prices;
    let secrets = client.call(rpc::SecretList, &Empty {}).await?.secrets;
    let sets = data_sets::list(client).await?.sets;
    let peers = sites.iter().filter(|view| !view.own).map(|view| {
        let country = view.country.map(|country| format!(" ({country})")).unwrap_or_default();
        format!("{}{country}", view.site)
    });
    let from = request.parameters.text("from");
    let page = SubmitPage {
        from,
        is_editor: request.parameters.flag("editor")?,
        form_link: link("/submit", &[("from", from)]),
        editor_link: link("/submit", &[("from", from), ("editor", "true")]),
        examples: EXAMPLES,
        apps: APPS,
        site: request.server.site.to_string(),
        peers: peers.collect(),
        prices: prices.iter().take(SUGGESTIONS_MAX).map(price_text).collect(),
        models: sites
            .iter()
            .flat_map(|view| &view.capacity)
            .map(|it| it.class.to_string())
            .collect(),
        secrets: secrets.iter().take(SUGGESTIONS_MAX).map(|it| it.name.to_string()).collect(),
        data_sets: sets
            .iter()
            .take(SUGGESTIONS_MAX)
            .map(|it| format!("{}:data", it.name))
            .collect(),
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
