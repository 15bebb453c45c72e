//! The report of a run as one self-contained HTML page. The markup is in `templates/`.

mod timeline;

use askama::Template;
use chaos_scenario::history::{History, RunTime};
use chaos_scenario::judge::{Breach, Checked, Judgement, Recovery, Verdict, counterexample};

use timeline::Timeline;

/// The number of breaches of one promise that are shown in full.
const SHOWN_MAX: usize = 3;

/// The content of a page other than the history.
pub(crate) struct PageFacts<'a> {
    pub(crate) name: &'a str,
    pub(crate) about: &'a str,
    pub(crate) known: Option<&'a str>,
    /// The command that repeats the run.
    pub(crate) command: &'a str,
}

/// The whole page.
pub(crate) fn render(facts: &PageFacts<'_>, history: &History, judged: &Judgement) -> String {
    let (verdict, meaning) = word(judged.verdict);
    let broken = judged.checks.iter().filter(|check| !check.broken.is_empty());
    Page {
        facts,
        judged,
        verdict,
        meaning,
        timeline: Timeline::new(history),
        broken: broken.map(|check| broken_promise(history, check)).collect(),
        recoveries: judged.recoveries.iter().map(recovery_row).collect(),
    }
    .to_string()
}

#[derive(Template)]
#[template(path = "report.html")]
struct Page<'a> {
    facts: &'a PageFacts<'a>,
    judged: &'a Judgement,
    verdict: &'static str,
    meaning: &'static str,
    timeline: Timeline,
    broken: Vec<BrokenPromise<'a>>,
    recoveries: Vec<RecoveryRow<'a>>,
}

struct BrokenPromise<'a> {
    what: &'static str,
    shown: Vec<Story<'a>>,
    /// The number of breaches that are not shown.
    more: usize,
}

/// The shortest history that shows a breach.
struct Story<'a> {
    breach: &'a str,
    events: Vec<StoryEvent>,
}

struct StoryEvent {
    at: String,
    is_fault: bool,
    what: String,
}

struct RecoveryRow<'a> {
    fault: &'a str,
    submission: String,
    restart: String,
}

fn broken_promise<'a>(history: &History, check: &'a Checked) -> BrokenPromise<'a> {
    let shown = check.broken.iter().take(SHOWN_MAX).map(|breach| story(history, breach));
    let more = check.broken.len().saturating_sub(SHOWN_MAX);
    BrokenPromise { what: check.what, shown: shown.collect(), more }
}

fn story<'a>(history: &History, breach: &'a Breach) -> Story<'a> {
    let events = counterexample(history, breach).into_iter().map(|(at, what)| StoryEvent {
        at: seconds(at),
        is_fault: what.starts_with("fault"),
        what,
    });
    Story { breach: &breach.what, events: events.collect() }
}

fn recovery_row(it: &Recovery) -> RecoveryRow<'_> {
    let [submission, restart] =
        [it.submission, it.restart].map(|wait| wait.map_or_else(|| "–".into(), seconds));
    RecoveryRow { fault: &it.fault, submission, restart }
}

fn seconds(at: RunTime) -> String {
    format!("{}.{} s", at / 1_000, at % 1_000 / 100)
}

const fn word(verdict: Verdict) -> (&'static str, &'static str) {
    match verdict {
        Verdict::Held => ("held", "Everything that was checked held."),
        Verdict::Broken => ("broken", "Something did not hold."),
        Verdict::Unknown => ("unknown", "Nothing broke, and a fault hit nothing."),
    }
}

#[cfg(test)]
mod tests {
    use chaos_scenario::history::{AttemptTrace, Injected};
    use chaos_scenario::judge::judge;

    use super::*;

    #[test]
    fn a_page_is_self_contained_and_escapes_text() {
        let fault = Injected { fault: "cut a <-> b".into(), until: 9, ..Injected::default() };
        let history = History { faults: vec![fault], ..History::default() };
        let facts =
            PageFacts { name: "x", about: "a & b", known: None, command: "chaos run x --seed 1" };
        let page = render(&facts, &history, &judge(&history));
        assert!(page.contains("a &#38; b") && page.contains("cut a &#60;-&#62; b"));
        assert!(page.contains("chaos run x --seed 1"));
        for outside in ["http:", "https:", "src=", "@import"] {
            assert!(!page.contains(outside), "{outside}");
        }
    }

    #[test]
    fn a_name_is_escaped_wherever_it_appears() {
        let name = "<q>&\"'";
        let fault = Injected { fault: name.into(), until: 9_000, ..Injected::default() };
        let attempt = AttemptTrace {
            job: name.into(),
            site: name.into(),
            node: name.into(),
            stretches: vec![(0, 9_000)],
            ..AttemptTrace::default()
        };
        let history =
            History { faults: vec![fault], attempts: vec![attempt], ..History::default() };
        let breach = Breach { what: name.into(), job: name.into(), at: 5_000 };
        let broken = vec![breach; SHOWN_MAX + 2];
        let judged = Judgement {
            verdict: Verdict::Broken,
            checks: vec![Checked { promise: name, what: name, seen: name.into(), broken }],
            missed: vec![name.into()],
            longest_submission: 0,
            recoveries: vec![Recovery { fault: name.into(), submission: None, restart: None }],
        };
        let facts = PageFacts { name, about: name, known: Some(name), command: name };
        let page = render(&facts, &history, &judged);
        assert!(page.contains("<h3>&#60;q&#62;&#38;&#34;&#39;</h3>"), "{page}");
        assert!(page.contains("And 2 more like these."), "{page}");
        assert!(!page.contains("q>"), "{page}");
    }
}
