//! The results of an attempt that was given up as lost wait for as long as its true end may arrive.

use federation_core::{Command, RecordParts, Reply};
use specs::fault::FaultCode;
use specs::id::Incarnation;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::ResultState;
use specs::wire::parts::{Part, PartKind};

use super::lab::{part, refusal, site, trainer};
use crate::common::{Site, ended};

fn end_on(site: &mut Site, node: &str, outcome: Outcome) {
    site.apply(Command::RecordParts(RecordParts {
        node: node.parse().unwrap(),
        incarnation: Incarnation(1),
        attempts: vec![ended(1, outcome)],
        at: site.wall(),
    }));
}

/// A gang whose node `n2` is given up as lost after `n1` has ended with the outcome.
fn lost_gang(outcome: Outcome) -> Site {
    let mut site = site("berlin");
    site.run(1, trainer(2));
    end_on(&mut site, "n1", outcome);
    end_on(&mut site, "n2", Outcome::of(Ending::Lost, ""));
    site
}

#[test]
fn the_result_of_a_stopped_node_counts_if_a_lost_node_of_its_gang_has_ended_the_job() {
    let mut site = lost_gang(Outcome::of(Ending::Stopped, ""));
    let stopped = part(PartKind::Result, 1, 0, 1);
    assert_eq!(refusal(site.send(&stopped)), FaultCode::Busy);
    end_on(&mut site, "n2", Outcome::exited(1, 0));
    assert_eq!(site.send(&stopped), Reply::Done);
    assert_eq!(site.send(&part(PartKind::Result, 1, 1, 2)), Reply::Done);
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
}

#[test]
fn a_result_leaves_its_node_as_soon_as_its_attempt_can_no_longer_count() {
    let mut site = lost_gang(Outcome::exited(0, 0));
    let exited = Part { has_exited: true, ..part(PartKind::Result, 1, 0, 1) };
    assert_eq!(refusal(site.send(&exited)), FaultCode::Busy);
    end_on(&mut site, "n2", Outcome::of(Ending::Fenced, ""));
    assert_eq!(refusal(site.send(&exited)), FaultCode::Conflict);
}
