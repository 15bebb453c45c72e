//! Nodes, GPUs and the other listings of a site.

use std::num::NonZeroU32;

use axum::response::Response;
use federation_client::documents::history::HistoryDocument;
use federation_client::documents::{Listed, capacity, list_body, to_json};
use federation_client::{Client, pages};
use specs::codec::{Blob, Message};
use specs::fault::FaultCode;
use specs::id::{GpuIndex, NodeId, Revision, UserId};
use specs::jobfile::span_or_hint;
use specs::unit::Millis;
use specs::wire::client::{
    CordonGpuRequest, Empty, HistoryQuery, NO_DEADLINE, NodeDrain, QuotaListRequest,
};
use specs::wire::endpoint::{Audience, ShareRequest};
use specs::wire::listing::{GpuList, Page};
use specs::wire::method::rpc;

use crate::error::{ApiError, ApiResult};
use crate::request::{ApiRequest, Parameters};
use crate::response;

pub(crate) const DEFAULT_LIMIT: u32 = 1_000;
const DEFAULT_HISTORY_SPAN: Millis = Millis(86_400_000);
pub(crate) const CURSOR_HINT: &str = "pass the `cursor` of this listing's previous page";

specs::message! {
    /// Where a listing of nodes or GPUs continues. The site's pages have a size in bytes, so they do
    /// not end where those of the API do.
    pub struct ItemCursor {
        /// The site's page that has the next item.
        1 => page: Blob,
        /// The last item that the caller has.
        2 => node: NodeId,
        3 => index: u32,
    }
}

/// Collects one page of the API from the pages of the site.
struct Pager<T> {
    kind: String,
    limit: usize,
    cursor: Option<ItemCursor>,
    items: Vec<T>,
    revision: Option<Revision>,
    /// The site's page to read next; `None` once the page of the API is complete.
    page: Option<Blob>,
    has_more: bool,
}

impl<T: Listed> Pager<T> {
    fn new(parameters: &Parameters) -> ApiResult<Self> {
        let kind = format!("{}List", T::KIND);
        let limit = NonZeroU32::new(parameters.get("limit")?.unwrap_or(DEFAULT_LIMIT));
        let limit = limit.map_or(usize::MAX, |limit| limit.get() as usize);
        let cursor = parameters.get_with("cursor", |text| {
            let bytes = text.strip_prefix(&kind).and_then(|digits| hex::decode(digits).ok());
            let cursor = bytes.and_then(|bytes| ItemCursor::decode(&bytes).ok());
            cursor.ok_or_else(|| CURSOR_HINT.to_owned())
        })?;
        let page = Some(cursor.as_ref().map(|cursor| cursor.page.clone()).unwrap_or_default());
        Ok(Self { kind, limit, cursor, items: Vec::new(), revision: None, page, has_more: false })
    }

    /// Takes the items of the page that was asked for. They are ordered by `key`.
    fn add(
        &mut self,
        revision: Revision,
        items: Vec<T>,
        next: Blob,
        key: fn(&T) -> (&NodeId, u32),
    ) {
        let page = self.page.take().unwrap_or_default();
        self.revision.get_or_insert(revision);
        for item in items {
            let (node, index) = key(&item);
            if self.cursor.as_ref().is_some_and(|last| (node, index) <= (&last.node, last.index)) {
                continue;
            }
            if self.items.len() == self.limit {
                self.has_more = true;
                return;
            }
            self.cursor = Some(ItemCursor { page: page.clone(), node: node.clone(), index });
            self.items.push(item);
        }
        self.page = Some(next).filter(|next| !next.0.is_empty() && *next != page);
    }

    fn respond(self) -> Response {
        let mut body = list_body(&self.items);
        if let Some(cursor) = self.cursor.filter(|_| self.has_more) {
            body["cursor"] = format!("{}{}", self.kind, hex::encode(cursor.encode())).into();
        }
        response::document(&self.kind, body, self.revision)
    }
}

pub(crate) async fn nodes(request: &mut ApiRequest) -> ApiResult<Response> {
    let mut pager = Pager::new(&request.parameters)?;
    while let Some(after) = pager.page.clone() {
        let views =
            request.session.client.call(rpc::NodeList, &Page { is_paged: true, after }).await?;
        pager.add(views.revision, views.nodes, views.next, |view| (&view.node, 0));
    }
    Ok(pager.respond())
}

pub(crate) async fn gpus(request: &mut ApiRequest) -> ApiResult<Response> {
    let mut pager = Pager::new(&request.parameters)?;
    let node = request.parameters.get("node")?;
    let unfit = request.parameters.flag("unfit")?;
    let mut query = GpuList { is_paged: true, node, unfit, ..GpuList::default() };
    while let Some(after) = pager.page.clone() {
        query.after = after;
        let views = request.session.client.call(rpc::GpuList, &query).await?;
        pager.add(views.revision, views.gpus, views.next, |view| (&view.node, view.index.0.into()));
    }
    Ok(pager.respond())
}

pub(crate) async fn node(request: &mut ApiRequest) -> ApiResult<Response> {
    let name = request.parameters.required("node")?;
    let (view, revision) = pages::node(&mut request.session.client, &name).await?;
    Ok(response::one(&view, Some(revision)))
}

pub(crate) async fn drain(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let why = parameters.get("reason")?.unwrap_or_default();
    let deadline = parameters.get_with("deadline", |text| {
        if text == "none" { Ok(NO_DEADLINE) } else { span_or_hint(text) }
    })?;
    let drain = NodeDrain { node: parameters.required("node")?, drain: true, why, deadline };
    request.session.client.call(rpc::NodeDrain, &drain).await?;
    node(request).await
}

pub(crate) async fn resume(request: &mut ApiRequest) -> ApiResult<Response> {
    let name = request.parameters.required("node")?;
    let resume = NodeDrain { node: name, drain: false, why: String::new(), deadline: None };
    request.session.client.call(rpc::NodeDrain, &resume).await?;
    node(request).await
}

pub(crate) async fn quarantine(request: &mut ApiRequest) -> ApiResult<Response> {
    let why = request.parameters.get::<String>("why")?.filter(|why| !why.is_empty());
    let why = why.unwrap_or_else(|| "an operator said so".into());
    withhold(&mut request.session.client, &request.parameters, Some(why)).await
}

pub(crate) async fn release(request: &mut ApiRequest) -> ApiResult<Response> {
    withhold(&mut request.session.client, &request.parameters, None).await
}

async fn withhold(
    client: &mut Client,
    parameters: &Parameters,
    why: Option<String>,
) -> ApiResult<Response> {
    let node: NodeId = parameters.required("node")?;
    let index = GpuIndex(parameters.required("index")?);
    client.call(rpc::GpuWithhold, &CordonGpuRequest { node: node.clone(), index, why }).await?;
    let views = pages::gpus(client, GpuList { node: Some(node), ..GpuList::default() }).await?;
    let view = views.gpus.iter().find(|view| view.index == index);
    let view = view.ok_or_else(|| {
        ApiError::new(FaultCode::NotFound, format!("the node has no GPU {index}"))
    })?;
    Ok(response::one(view, Some(views.revision)))
}

pub(crate) async fn sites(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = request.session.client.call(rpc::SiteList, &Empty {}).await?;
    Ok(response::list(&views.sites, Some(views.revision)))
}

pub(crate) async fn capacity(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = request.session.client.call(rpc::Capacity, &Empty {}).await?;
    Ok(response::list(&capacity::rows(&views.sites), Some(views.revision)))
}

pub(crate) async fn grants(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = pages::grants(&mut request.session.client).await?;
    Ok(response::list(&views.grants, Some(views.revision)))
}

pub(crate) async fn loans(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = pages::loans(&mut request.session.client).await?;
    Ok(response::list(&views.loans, Some(views.revision)))
}

pub(crate) async fn endpoints(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = request.session.client.call(rpc::ExposedList, &Empty {}).await?;
    Ok(response::list(&views.endpoints, None))
}

pub(crate) async fn share(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let users = parameters.get_with("users", |text| {
        let names = text.split([',', ' ']).filter(|name| !name.is_empty() && text != "none");
        names.map(UserId::new).collect::<Result<_, _>>().map_err(|error| error.to_string())
    })?;
    let change = ShareRequest {
        endpoint: parameters.required("endpoint")?,
        account: parameters.get("account")?,
        audience: Audience {
            has_account: parameters.flag("with_account")?,
            users: users.unwrap_or_default(),
        },
    };
    Ok(response::one(&request.session.client.call(rpc::ExposedShare, &change).await?, None))
}

pub(crate) async fn data_sets(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = federation_client::data_sets::list(&mut request.session.client).await?;
    Ok(response::list(&views.sets, Some(views.revision)))
}

pub(crate) async fn quotas(request: &mut ApiRequest) -> ApiResult<Response> {
    let query = QuotaListRequest { with_guests: false };
    let views = request.session.client.call(rpc::QuotaList, &query).await?;
    Ok(response::list(&views.quotas, Some(views.revision)))
}

pub(crate) async fn reservations(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = request.session.client.call(rpc::ReservationList, &Empty {}).await?;
    Ok(response::list(&views.reservations, Some(views.revision)))
}

pub(crate) async fn history(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let query = HistoryQuery {
        span: parameters.get_with("span", span_or_hint)?.unwrap_or(DEFAULT_HISTORY_SPAN),
        points: parameters.get("points")?.unwrap_or(0),
        series: parameters.all("series").to_vec(),
    };
    let view = request.session.client.call(rpc::HistoryShow, &query).await?;
    Ok(response::document("History", to_json(HistoryDocument::from(&view)), None))
}

pub(crate) async fn whoami(request: &mut ApiRequest) -> ApiResult<Response> {
    Ok(response::one(&request.session.client.call(rpc::UserWhoami, &Empty {}).await?, None))
}
