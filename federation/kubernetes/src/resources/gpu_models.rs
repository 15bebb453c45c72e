//! Finds GPU models in labels and resource names, and combines the models that they allow.

use std::collections::BTreeSet;

use specs::gpu::{GpuClass, class_of_product, usual_class};
use specs::job::GPU_CLASSES_MAX;

use crate::field::Field;
use crate::findings::Findings;

/// The models that agents do not recognise. Operators declare them under these names.
const DECLARED_MODELS: &[&str] = &[
    "a2", "a10", "a10g", "a16", "a30", "a40", "a800", "h20", "h800", "k80", "l2", "l20", "m40",
    "m60", "p4", "p40", "p100", "t4", "t4g",
];
/// The name of a model of these series ends with the text.
const SERIES: [&str; 3] = ["titan", "rtx", "gtx"];
/// Most models that are compared. A job keeps fewer in any case.
const MODELS_MAX: usize = 256;

#[derive(Debug, Clone)]
pub(super) struct GpuModel {
    class: String,
    /// The label of GPU Feature Discovery, which a site may have declared as its class.
    product: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(super) enum AllowedModels {
    #[default]
    Any,
    Only(Vec<GpuModel>),
}

impl GpuModel {
    /// Finds the model in a name such as `nvidia-tesla-t4` or `GA100_A100_PCIE_40GB`.
    pub(super) fn find(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let words = text.split(|c: char| !c.is_ascii_alphanumeric());
        let words: Vec<&str> = words.take_while(|word| !["mig", "shared"].contains(word)).collect();
        let name = words.join("-");
        let declared = words.iter().find(|word| DECLARED_MODELS.contains(word));
        let class = known_class(&name).or(declared.map(ToString::to_string));
        Some(Self { class: class.or_else(|| series_class(&name))?, product: None })
    }

    pub(super) fn of_product(product: &str) -> Self {
        let class = Self::find(product).map(|model| model.class).or_else(|| short_name(product));
        Self { class: class.unwrap_or_else(|| product.into()), product: Some(product.into()) }
    }

    /// The narrower of two models, if one includes the other.
    fn common(&self, other: &Self) -> Option<Self> {
        if self.product.is_some() && other.product.is_some() {
            return (self.product == other.product).then(|| self.clone());
        }
        let class = if covers(&self.class, &other.class) { &other.class } else { &self.class };
        let same = [self, other].into_iter().filter(|model| model.class == *class);
        let narrower = same.max_by_key(|model| model.product.is_some())?;
        covers(&other.class, class).then(|| narrower.clone())
    }
}

impl AllowedModels {
    pub(super) fn intersection(&self, other: &Self) -> Self {
        let Self::Only(own) = self else { return other.clone() };
        let Self::Only(others) = other else { return self.clone() };
        let common = own
            .iter()
            .take(MODELS_MAX)
            .flat_map(|model| others.iter().filter_map(|it| model.common(it)));
        Self::Only(common.take(MODELS_MAX).collect())
    }

    pub(super) fn union(self, other: &Self) -> Self {
        let Self::Only(mut own) = self else { return Self::Any };
        let Self::Only(others) = other else { return Self::Any };
        own.extend_from_slice(others);
        Self::Only(own)
    }

    /// Adds the requirement of a field, or reports that no GPU meets it together with the others.
    pub(super) fn require(&mut self, other: &Self, field: &Field<'_>, findings: &mut Findings) {
        let common = self.intersection(other);
        if matches!(&common, Self::Only(models) if models.is_empty()) {
            let reason = "names only GPUs that the pod's other requirements exclude";
            return findings.error(field, reason, "name the model in one place");
        }
        *self = common;
    }

    /// The value of `spec.resources.gpus.model`.
    pub(super) fn names(&self, findings: &mut Findings) -> Option<Vec<String>> {
        let Self::Only(models) = self else { return None };
        let mut classes = unique(models.iter().map(|model| model.class.clone()));
        if classes.len() > GPU_CLASSES_MAX {
            classes.sort_by_key(|class| usual_class(class).is_none());
            let dropped = classes.split_off(GPU_CLASSES_MAX).join(", ");
            findings.note(format!("a job has at most {GPU_CLASSES_MAX} GPU classes, so this one does not use {dropped}"));
        }
        if models.len() > GPU_CLASSES_MAX {
            return Some(classes);
        }
        let written = models.iter().map(|model| model.product.as_ref().unwrap_or(&model.class));
        let short = models.iter().filter_map(|model| short_name(model.product.as_ref()?));
        let mut names = unique(written.cloned().chain(short).chain(classes));
        names.truncate(GPU_CLASSES_MAX);
        Some(names)
    }
}

/// A size that the model does not have is that of a share, so it is dropped.
fn known_class(name: &str) -> Option<String> {
    let class = usual_class(&format!("nvidia {name}"))?;
    Some(if class.model().is_some() { class.to_string() } else { class_of_product(name).into() })
}

/// Returns `rtx-a6000` for `rtxa6000`, and `rtx-8000` for `quadro-rtx-8000`.
fn series_class(name: &str) -> Option<String> {
    let series = SERIES.iter().find(|series| name.contains(**series))?;
    let model = name.split_once(series)?.1.trim_matches('-');
    let class = match model.strip_suffix("ti") {
        Some(number) => format!("{series}-{}-ti", number.trim_end_matches('-')),
        None => format!("{series}-{model}"),
    };
    (!model.is_empty() && GpuClass::new(&class).is_ok()).then_some(class)
}

/// The name of a product that agents do not recognise, without its brand.
fn short_name(product: &str) -> Option<String> {
    let name = product.strip_prefix("NVIDIA-").or_else(|| product.strip_prefix("Tesla-"))?;
    let name = name.trim_start_matches("GeForce-").trim_end_matches("-SHARED").to_ascii_lowercase();
    (usual_class(product).is_none() && GpuClass::new(&name).is_ok()).then_some(name)
}

fn covers(wider: &str, class: &str) -> bool {
    class.strip_prefix(wider).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

fn unique(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(name.clone())).collect()
}
