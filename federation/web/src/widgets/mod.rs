//! The parts of which pages are made. Each is a template that another template can include as a
//! value.

pub(crate) mod action;
pub(crate) mod bar;
pub(crate) mod dialog_field;
pub(crate) mod figure;
pub(crate) mod job_table;
pub(crate) mod layout;
pub(crate) mod plot;
pub(crate) mod prose;
pub(crate) mod state;
pub(crate) mod text;
pub(crate) mod timeline;
