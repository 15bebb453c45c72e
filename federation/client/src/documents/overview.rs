//! The summaries that the web page shows.

use specs::wire::client::{
    ClassOverview, JobCounts, JobSummary, MapCell, MapNode, NodeJob, PeerOverview, SiteOverview,
};

use super::each;
use super::job::JobDocument;

document! {
    /// The GPUs of a site, and its loans.
    pub struct OverviewDocument(view: &SiteOverview) {
        classes: Vec<ClassUseDocument> = each(&view.classes),
        peers: Vec<PeerLoansDocument> = each(&view.peers),
        /// The queued jobs of all accounts.
        queued_jobs: u32 = view.queued_jobs,
        nodes: u32 = view.node_count,
        unfit_nodes: u32 = view.unfit_node_count,
        unfit_gpus: u32 = view.unfit_gpu_count,
        /// Empty unless it was requested.
        map: Vec<MapNodeDocument> = each(&view.map),
    }
}

document! {
    /// The GPUs of one class, by their allocation.
    pub struct ClassUseDocument(view: &ClassOverview) {
        class: String = view.class.to_string(),
        own: u32 = view.gpus.own,
        lent: u32 = view.gpus.lent,
        free: u32 = view.gpus.free,
        unfit: u32 = view.gpus.unfit,
    }
}

document! {
    /// The GPUs of the loans to and from a peer.
    pub struct PeerLoansDocument(view: &PeerOverview) {
        site: String = view.site.site.to_string(),
        lent: u32 = view.lent.gpus,
        lent_recalled: u32 = view.lent.recalled,
        borrowed: u32 = view.borrowed.gpus,
        borrowed_recalled: u32 = view.borrowed.recalled,
    }
}

document! {
    /// A node in the map of GPUs.
    pub struct MapNodeDocument(view: &MapNode) {
        node: String = view.node.to_string(),
        hall: String = view.hall.clone(),
        rack: String = view.rack.clone(),
        /// For each GPU: `free`, `own`, `lent` or `unfit`.
        allocation: Vec<&'static str> = cells(view).map(|it| it.allocation.as_str()).collect(),
        /// For each GPU: `fit`, `testing`, `faulty`, `drained` or `down`.
        fitness: Vec<&'static str> = cells(view).map(|it| it.fitness.as_str()).collect(),
    }
}

document! {
    /// A job on a node.
    pub struct NodeJobDocument(view: &NodeJob) {
        id: String = view.job.to_string(),
        name: String = view.name.clone(),
        home: String = view.home.to_string(),
        /// The indexes of its GPUs.
        gpus: Vec<u32> = view.gpus.iter().map(|index| index.0.into()).collect(),
    }
}

document! {
    /// A job, or an array with one of its elements. The job lacks its nodes and earlier attempts.
    pub struct JobSummaryDocument(view: &JobSummary) {
        job: JobDocument = (&view.job).into(),
        elements: JobCountsDocument = (&view.elements).into(),
    }
}

document! {
    /// The number of jobs by state.
    pub struct JobCountsDocument(counts: &JobCounts) {
        queued: u32 = counts.queued,
        running: u32 = counts.running,
        finished: u32 = counts.finished,
        failed: u32 = counts.failed,
        cancelled: u32 = counts.cancelled,
    }
}

fn cells(node: &MapNode) -> impl Iterator<Item = MapCell> {
    node.cells.0.iter().copied().map(MapCell::from_byte)
}
