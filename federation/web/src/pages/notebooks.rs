//! `/notebooks`: the user's notebooks. `assets/notebooks.js` starts one through the HTTP API.

use askama::Template;
use federation_client::display::files_text;
use federation_client::documents::job_file::{EnvValues, as_file};
use federation_client::documents::notebook::state_word;
use federation_client::jobs::notebook;
use serde_json::json;
use specs::job::files::size_text;
use specs::unit::Millis;
use specs::wire::client::{JobSelector, JobState, JobWhy, SiteGroup};
use specs::wire::method::{Method, rpc};
use specs::wire::notebook::NotebookView;

use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::state::{Badge, badge};
use crate::widgets::text::{Moment, counted, duration, moment, plain_output};

/// Most notebooks whose jobs one page asks about.
const EXPLAINED_MAX: usize = 10;
const OTHERS_MAX: usize = 200;

#[derive(Template)]
#[template(path = "notebooks.html")]
struct NotebooksPage {
    cards: Vec<NotebookCard>,
    /// For an admin, the notebooks of other users that have not stopped.
    others: Vec<NotebookView>,
    may_start: bool,
    has_addresses: bool,
    default_account: String,
    images: Vec<String>,
    idle_limit: Option<String>,
}

struct NotebookCard {
    view: NotebookView,
    badge: Badge,
    /// Present while it runs.
    url: Option<String>,
    saved_at: Option<Moment>,
    size: String,
    /// Its GPUs and its site, while it has not ended.
    place: String,
    /// Why it waits, or has failed.
    reasons: Vec<String>,
    stderr: String,
    /// The form's values for its last start, as JSON; empty if they are unknown.
    fields: String,
    action: Option<Action>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let mut views = notebook::list(request.client()).await?;
    let others = views.notebooks.iter().filter(|view| !view.is_own && view.is_active);
    let others = others.take(OTHERS_MAX).cloned().collect();
    views.notebooks.retain(|view| view.is_own);
    views.notebooks.sort_by_key(|view| std::cmp::Reverse(view.job));
    let mut cards = Vec::from_iter(views.notebooks.into_iter().map(|view| card(request, view)));
    for card in cards.iter_mut().take(EXPLAINED_MAX) {
        let selector = JobSelector { text: card.view.job.to_string() };
        if let Ok(why) = request.client().call(rpc::JobWhy, &selector).await {
            card.explain(why);
        }
    }
    let page = NotebooksPage {
        cards,
        others,
        may_start: request.may_call(Method::JobSubmit),
        has_addresses: request.server.apps_domain.is_some(),
        default_account: request.user.accounts.first().map(ToString::to_string).unwrap_or_default(),
        images: views.settings.images,
        idle_limit: Some(views.settings.idle_limit).filter(|it| *it != Millis::ZERO).map(duration),
    };
    screen("Notebooks", &page)
}

fn card(request: &PageRequest, view: NotebookView) -> NotebookCard {
    let is_running = view.state == Some(JobState::Running);
    let is_stopped = view.state.is_none() && !view.is_saving;
    let colour = if is_running {
        "running"
    } else if is_stopped {
        "cancelled"
    } else {
        "queued"
    };
    let domain = request.server.apps_domain.as_ref().filter(|_| is_running);
    let size =
        view.saved.as_ref().map(|it| format!("{}, {}", files_text(it.files), size_text(it.bytes)));
    let action = if view.is_active {
        Some(Action::stop_notebook(&view))
    } else {
        view.state.is_none().then(|| Action::remove_notebook(&view))
    };
    NotebookCard {
        badge: badge(colour, state_word(&view)),
        url: domain.map(|domain| domain.origin(view.endpoint().label().as_str())),
        saved_at: view.saved.as_ref().map(|save| moment(save.at)),
        size: size.unwrap_or_default(),
        place: String::new(),
        reasons: Vec::new(),
        stderr: String::new(),
        fields: String::new(),
        action: action.filter(|_| request.may_call(Method::NotebookRemove)),
        view,
    }
}

impl NotebookCard {
    fn explain(&mut self, why: JobWhy) {
        let file = as_file(&why.job.spec, EnvValues::Hidden);
        let spec = &file["spec"];
        let fields = json!({
            "gpus": spec["resources"]["gpus"]["count"],
            "model": spec["resources"]["gpus"]["model"],
            "memory": spec["resources"]["memory"],
            "time": spec["time"]["limit"],
            "image": spec["run"]["image"],
        });
        self.fields = fields.to_string();
        if !why.job.state.is_terminal() {
            let site = why.job.host.as_ref().map(|site| format!(" at {site}")).unwrap_or_default();
            self.place = format!("{}{site}.", counted(why.job.spec.gpus().0, "GPU"));
        }
        if why.job.state == JobState::Queued {
            self.reasons.extend(why.queue.into_iter().map(|it| it.constraint));
            self.reasons
                .extend(SiteGroup::nearest_first(&why.sites).iter().map(ToString::to_string));
        }
        if let Some(failure) = why.failure.filter(|_| why.job.state.is_terminal()) {
            self.reasons.push(format!("Its last run failed: {}", failure.description));
            self.stderr = plain_output(failure.stderr.as_bytes());
        }
    }
}
