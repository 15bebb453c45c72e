//! `/storage`: what fills the storage of accounts, the largest first.

use askama::Template;
use specs::job::files::size_text;
use specs::wire::client::{QuotaView, StorageItem, StorageQuery};
use specs::wire::method::{Method, rpc};

use super::accounts;
use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::figure::Figure;
use crate::widgets::text::link;

const LIMITS_LISTED: usize = 4;

#[derive(Template)]
#[template(path = "storage.html")]
struct StoragePage {
    total: String,
    figures: Vec<Figure>,
    rows: Vec<StorageRow>,
    /// The size of what is not listed; usually empty.
    further: String,
}

struct StorageRow {
    key: String,
    name: String,
    link: Option<String>,
    kind: &'static str,
    account: String,
    size: String,
    action: Option<Action>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let account = request.account()?;
    let mut views = accounts::read(request).await?;
    views.retain(|view| account.as_ref().is_none_or(|it| view.account.is_within(it)));
    views.sort_by_key(|view| std::cmp::Reverse(view.stored_bytes));
    let _share = request.server.access.limits.reports.take(&request.session.tenant, 1)?;
    let stored = request.client().call(rpc::StorageList, &StorageQuery { account }).await?;
    let may_delete = request.may_call(Method::FilesRemove);
    let listed: u64 = stored.items.iter().map(|item| item.bytes).sum();
    let page = StoragePage {
        total: size_text(listed + stored.further_bytes),
        figures: views.iter().filter_map(limit_figure).take(LIMITS_LISTED).collect(),
        rows: stored.items.iter().map(|item| row(item, may_delete)).collect(),
        further: if stored.further_bytes > 0 {
            size_text(stored.further_bytes)
        } else {
            String::new()
        },
    };
    screen("Storage", &page)
}

fn limit_figure(view: &QuotaView) -> Option<Figure> {
    let value =
        format!("{} of {}", size_text(view.stored_bytes), size_text(view.storage_max_bytes?));
    Some(Figure::new(format!("Storage of {}", view.account), value))
}

fn row(item: &StorageItem, may_delete: bool) -> StorageRow {
    let mut row = StorageRow {
        key: item.account.to_string(),
        name: "Uploads without a job".into(),
        link: None,
        kind: "they give way to new files",
        account: item.account.to_string(),
        size: size_text(item.bytes),
        action: None,
    };
    if let Some(name) = &item.data_set {
        let route = link("/api/v1/data-sets/remove", &[("name", name.as_str())]);
        let effect = "Its files are deleted at all sites. This cannot be undone.";
        let action = Action::new(format!("delete-{name}"), "Delete data set", route, effect);
        row.action = may_delete.then(|| action.asking(format!("Delete {name}?")));
        return StorageRow {
            key: format!("set-{name}"),
            name: name.to_string(),
            kind: "data set",
            ..row
        };
    }
    let Some(job) = item.job else { return row };
    row.key = job.to_string();
    row.name = if item.name.is_empty() { job.to_string() } else { item.name.clone() };
    if item.is_notebook {
        return StorageRow { link: Some("/notebooks".into()), kind: "notebook", ..row };
    }
    row.action = (may_delete && !item.is_active).then(|| Action::delete_files(job, &row.name));
    let kind = if item.is_active { "job that has not ended" } else { "job" };
    StorageRow { link: Some(format!("/jobs/{job}")), kind, ..row }
}
