//! The integration tests of the formats, and the rules for all sources, as one program.

extern crate alloc;

mod architecture;
mod causes;
mod checks;
mod circles;
mod classes;
mod codec;
mod golden;
#[cfg(feature = "files")]
mod jobfile;
mod manual;
#[cfg(feature = "files")]
mod meaning;
mod names;
mod pod_fields;
mod released;
mod sources;
mod statements;
mod words;
