//! The word and the colour of each state. The stylesheet has a class for each colour.

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::documents::{gpu, job};
use specs::wire::client::{GpuFitness, GpuView, JobGroup, JobState, JobView, NodeState};

#[derive(Template)]
#[template(ext = "html", source = r#"<span class="state {{ colour }}">{{ word }}</span>"#)]
pub(crate) struct Badge {
    colour: &'static str,
    word: String,
}

impl HtmlSafe for Badge {}

pub(crate) fn badge(colour: &'static str, word: impl Into<String>) -> Badge {
    Badge { colour, word: word.into() }
}

pub(crate) fn job_group(job: &JobView) -> JobGroup {
    match job.state {
        JobState::Queued => JobGroup::Queued,
        JobState::Starting | JobState::Running | JobState::Stopping => JobGroup::Running,
        JobState::Finished if job.exit_code == Some(0) && job.signal == 0 => JobGroup::Finished,
        JobState::Cancelled if job::state_word(job) == JobState::Cancelled.as_str() => {
            JobGroup::Cancelled
        }
        JobState::Finished | JobState::Cancelled | JobState::Lost | JobState::Refused => {
            JobGroup::Failed
        }
    }
}

pub(crate) fn job_badge(job: &JobView) -> Badge {
    let group = job_group(job);
    let has_failed = group == JobGroup::Failed && job.state == JobState::Finished;
    // Green would say that nothing needs attention.
    if group == JobGroup::Finished && !job.gaps.is_empty() {
        return badge(JobGroup::Queued.as_str(), "finished with a gap");
    }
    badge(group.as_str(), if has_failed { group.as_str() } else { job::state_word(job) })
}

pub(crate) fn gpu_badge(view: &GpuView, fitness: GpuFitness) -> Badge {
    let word = match fitness {
        GpuFitness::Faulty if view.withheld.is_some() => "quarantined".into(),
        GpuFitness::Fit | GpuFitness::Faulty => gpu::state(view),
        GpuFitness::Testing => "testing".into(),
        GpuFitness::Drained => "drained".into(),
        GpuFitness::Down => "down".into(),
    };
    badge(fitness.as_str(), word)
}

pub(crate) fn node_badge(state: NodeState, is_drained: bool) -> Badge {
    match state {
        NodeState::Ready => badge("fit", "ready"),
        NodeState::Draining if is_drained => badge("drained", "drained"),
        NodeState::Suspected | NodeState::Awaited if is_drained => badge("drained", "drained"),
        NodeState::Draining | NodeState::Suspected | NodeState::Awaited => badge("down", "down"),
    }
}
