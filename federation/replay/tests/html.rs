//! The HTML pages of simulations, sweeps and comparisons.

use federation_replay::simulate::Report;
use federation_replay::simulate::compare::{CaseReport, Comparison};
use federation_replay::simulate::html::{compare_page, page, sweep_page};
use federation_replay::simulate::sweep::{SweepReport, Trial};

use crate::simulate::{job, run};

const NAME: &str = "<q>&\"'";
const ESCAPED: &str = "&#60;q&#62;&#38;&#34;&#39;";

/// A report whose site and tenant are called `NAME`.
fn report() -> Report {
    let mut report = run(&["berlin=1x8"], vec![job(0, 8, 100)]);
    report.sites[0].site = NAME.into();
    report.sites[0].wait_by_tenant[0].of = NAME.into();
    report
}

#[test]
fn a_name_is_escaped_once_wherever_it_appears() {
    let sweep = SweepReport {
        varied: NAME.into(),
        goal: Some(NAME.into()),
        bound_s: Some(60.0),
        answer: Some(NAME.into()),
        searched: false,
        trials: vec![Trial {
            value: NAME.into(),
            measured: None,
            met: Some(true),
            report: report(),
        }],
    };
    let cases = vec![CaseReport { case: NAME.into(), report: report() }];
    let comparison = Comparison { name: NAME.into(), cases };
    for page in [page(&report()), sweep_page(&sweep), compare_page(&comparison)] {
        assert!(page.contains(&format!("<h2>{ESCAPED}</h2>")), "{page}");
        assert!(page.contains(&format!(">{ESCAPED} (1 job)</text>")), "{page}");
        assert!(!page.contains("<q>") && !page.contains("&#38;#"), "{page}");
    }
}
