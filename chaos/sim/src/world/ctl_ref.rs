//! The position of a controller in the world.

/// A controller of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CtlRef {
    pub(crate) site: usize,
    pub(crate) ctl: usize,
}
