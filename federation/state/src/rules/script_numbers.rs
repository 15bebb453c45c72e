//! Which jobs of the state a number names.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::job::script_number::ScriptNumber;

use crate::state::scripts::NumberSet;
use crate::state::{Job, State};

impl NumberSet {
    /// Adds a number without an index.
    pub fn add(&mut self, number: u64) {
        self.jobs.insert(number);
        self.arrays.insert(number);
    }

    /// Adds the elements with these values of `SLURM_ARRAY_TASK_ID` in the array of `member`.
    /// In another array than a script's, the indexes are positions.
    pub fn add_elements(&mut self, member: &Job, indexes: &[u32]) {
        let Some(script) = member.spec.script() else {
            let length = member.spec().array;
            let positions = indexes.iter().filter(|index| length > 1 && **index < length);
            self.jobs.extend(positions.map(|index| member.first_number + u64::from(*index)));
            return;
        };
        let all = script.indexes();
        let positions = indexes.iter().filter_map(|index| all.binary_search(index).ok());
        for position in positions.filter_map(|position| u32::try_from(position).ok()) {
            let element = match script.repeated {
                Some(repeated) => (repeated == position).then_some(0),
                None => Some(position),
            };
            self.jobs.extend(element.map(|element| script.number(element)));
        }
    }

    /// Its jobs in the state, by number.
    #[must_use]
    pub fn in_state<'a>(&self, state: &'a State) -> BTreeMap<u64, &'a Job> {
        let jobs = self
            .jobs
            .iter()
            .filter_map(|number| Some((*number, state.jobs.get(state.scripts.all.get(number)?)?)));
        jobs.chain(self.arrays.iter().flat_map(|first| array_elements(state, *first))).collect()
    }
}

/// The elements in the state of the array with that number, each with its own number.
pub fn array_elements(state: &State, first: u64) -> impl Iterator<Item = (u64, &Job)> {
    let later = state.scripts.all.range(first..);
    let later = later.filter_map(|(number, id)| Some((*number, state.jobs.get(id)?)));
    later.take_while(move |(number, job)| number - first == u64::from(job.array_index))
}

/// The scripts in the state from that number on, each with its number.
pub fn scripts_from(
    state: &State,
    from: u64,
    with_ended: bool,
) -> impl Iterator<Item = (u64, &Job)> {
    let index = if with_ended { &state.scripts.all } else { &state.scripts.active };
    let jobs = index.range(from..).filter_map(|(number, id)| Some((*number, state.jobs.get(id)?)));
    jobs.filter(|(_, job)| job.spec.has_script())
}

/// The jobs in the state that one number names, by their array index.
#[must_use]
pub fn numbered_jobs(state: &State, number: ScriptNumber) -> Vec<&Job> {
    let mut numbers = NumberSet::default();
    match (number.index, array_elements(state, number.number).next()) {
        (None, _) => numbers.add(number.number),
        (Some(index), Some((_, member))) => numbers.add_elements(member, &[index]),
        (Some(_), None) => {}
    }
    numbers.in_state(state).into_values().collect()
}
