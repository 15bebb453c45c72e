//! The integration tests of the replay of traces, as one program.

mod elastic;
mod everyday_inputs;
mod failures;
mod html;
mod published;
mod reading;
mod rules;
mod scenario_file;
mod simulate;
