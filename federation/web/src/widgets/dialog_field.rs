//! A field of a dialog. `assets/actions.js` sends it only if it has changed, and an emptied one as
//! `none`, so that a dialog overwrites nothing that its user has not touched.

pub(crate) struct DialogField {
    /// The route's parameter.
    pub(super) name: &'static str,
    pub(super) label: String,
    pub(super) value: String,
    pub(super) placeholder: &'static str,
    /// The values of a selection, each with its label.
    pub(super) choices: &'static [(&'static str, &'static str)],
    pub(super) is_switch: bool,
    pub(super) is_required: bool,
    pub(super) is_always_sent: bool,
}

impl DialogField {
    pub(crate) fn text(name: &'static str, label: &str, value: impl Into<String>) -> Self {
        Self {
            name,
            label: label.into(),
            value: value.into(),
            placeholder: "",
            choices: &[],
            is_switch: false,
            is_required: false,
            is_always_sent: false,
        }
    }

    pub(crate) fn switch(name: &'static str, label: &str, is_on: bool) -> Self {
        Self { is_switch: true, ..Self::text(name, label, if is_on { "true" } else { "" }) }
    }

    pub(crate) fn among(self, choices: &'static [(&'static str, &'static str)]) -> Self {
        Self { choices, ..self }
    }

    pub(crate) fn such_as(self, placeholder: &'static str) -> Self {
        Self { placeholder, ..self }
    }

    pub(crate) fn always(self) -> Self {
        Self { is_always_sent: true, ..self }
    }

    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}
