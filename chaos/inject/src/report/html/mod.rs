//! The report of a run as one self-contained HTML page.

mod timeline;

use std::fmt::Write as _;

use chaos_scenario::history::{History, RunTime};
use chaos_scenario::judge::{Breach, Checked, Judgement, Recovery, Verdict, counterexample};

const STYLE: &str = include_str!("style.css");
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

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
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

/// The whole page.
pub(crate) fn render(facts: &PageFacts<'_>, history: &History, judged: &Judgement) -> String {
    let (verdict, meaning) = word(judged.verdict);
    let mut page = String::new();
    // Writing to a string cannot fail.
    let _ = write!(
        page,
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>{name}: {verdict}</title>\n\
         <style>\n{STYLE}</style>\n<header><h1>{name} <span class=\"badge {verdict}\">{verdict}</span></h1>\n\
         <p>{about}</p>\n<p>{meaning}{known} Repeat it: <code>{command}</code></p></header>\n",
        name = escape(facts.name),
        about = escape(facts.about),
        known =
            facts.known.map(|why| format!(" This is known: {}.", escape(why))).unwrap_or_default(),
        command = escape(facts.command),
    );
    page.push_str("<section><h2>What happened</h2>\n");
    page.push_str(&timeline::draw(history));
    page.push_str("</section>\n<section><h2>What held</h2>\n");
    checks(&mut page, &judged.checks);
    for why in &judged.missed {
        let _ = writeln!(page, "<p class=\"missed\">Hit nothing: {}</p>", escape(why));
    }
    page.push_str("</section>\n");
    breaches(&mut page, history, &judged.checks);
    recoveries(&mut page, &judged.recoveries);
    page
}

fn checks(page: &mut String, checks: &[Checked]) {
    page.push_str("<table><tr><th><th>Promise<th><th>Seen\n");
    for check in checks {
        let (class, mark) =
            if check.broken.is_empty() { ("held", "✓") } else { ("broken", "✗") };
        let _ = writeln!(
            page,
            "<tr><td class=\"mark {class}\">{mark}<td>{}<td>{}<td>{}",
            check.promise,
            escape(check.what),
            escape(&check.seen)
        );
    }
    page.push_str("</table>\n");
}

fn breaches(page: &mut String, history: &History, checks: &[Checked]) {
    for check in checks.iter().filter(|check| !check.broken.is_empty()) {
        let count = check.broken.len();
        let _ = writeln!(page, "<section><h2>Broken: {}</h2>", escape(check.what));
        for breach in check.broken.iter().take(SHOWN_MAX) {
            write_counterexample(page, history, breach);
        }
        if let Some(more) = count.checked_sub(SHOWN_MAX).filter(|more| *more > 0) {
            let _ = writeln!(page, "<p>And {more} more like these.</p>");
        }
        page.push_str("</section>\n");
    }
}

/// Writes the shortest history that shows a breach.
fn write_counterexample(page: &mut String, history: &History, breach: &Breach) {
    let _ = writeln!(page, "<h3>{}</h3>\n<ol class=\"story\">", escape(&breach.what));
    for (at, what) in counterexample(history, breach) {
        let class = if what.starts_with("fault") { " class=\"fault\"" } else { "" };
        let _ = writeln!(page, "<li{class}><time>{}</time> {}", seconds(at), escape(&what));
    }
    page.push_str("</ol>\n");
}

fn recoveries(page: &mut String, recoveries: &[Recovery]) {
    if recoveries.is_empty() {
        return;
    }
    page.push_str(
        "<section><h2>How quickly all went on</h2>\n<table><tr><th>Fault<th>Longest wait of a submission\
         <th>Longest time between two attempts of a job\n",
    );
    for it in recoveries {
        let [submission, restart] =
            [it.submission, it.restart].map(|wait| wait.map_or_else(|| "–".into(), seconds));
        let _ = writeln!(page, "<tr><td>{}<td>{submission}<td>{restart}", escape(&it.fault));
    }
    page.push_str("</table></section>\n");
}

#[cfg(test)]
mod tests {
    use chaos_scenario::history::Injected;
    use chaos_scenario::judge::judge;

    use super::*;

    #[test]
    fn a_page_is_self_contained_and_escapes_text() {
        let fault = Injected { fault: "cut a <-> b".into(), until: 9, ..Injected::default() };
        let history = History { faults: vec![fault], ..History::default() };
        let facts =
            PageFacts { name: "x", about: "a & b", known: None, command: "chaos run x --seed 1" };
        let page = render(&facts, &history, &judge(&history));
        assert!(page.contains("a &amp; b") && page.contains("cut a &lt;-&gt; b"));
        assert!(page.contains("chaos run x --seed 1"));
        for outside in ["http:", "https:", "src=", "@import"] {
            assert!(!page.contains(outside), "{outside}");
        }
    }
}
