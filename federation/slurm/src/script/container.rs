//! The directives of Pyxis, which run the whole script in a container.

use std::collections::BTreeMap;
use std::path::Path;

use super::directives::Directives;
use super::problem::Problem;
use crate::getopt::Given;
use crate::pyxis::{self, PyxisOptions};

const IMAGE: &str = "container-image";

/// The words that precede the script's command; none without an image.
pub(super) fn command_prefix(directives: &mut Directives) -> Vec<String> {
    let given: Vec<Given> =
        directives.all().filter(|it| pyxis::is_option(it.name)).cloned().collect();
    let Some(first) = given.first() else { return Vec::new() };
    let options = match PyxisOptions::read(&given, &BTreeMap::new()) {
        Ok(Some(options)) => options,
        Ok(None) => {
            let problem = Problem::new("this option needs --container-image");
            directives
                .refuse(first.name, problem.with_hint("add the image, or give both to `srun`"));
            return Vec::new();
        }
        Err(why) => {
            directives.refuse(first.name, Problem::new(why));
            return Vec::new();
        }
    };
    // The Pyxis of a Slurm engine may accept more.
    if let Err(why) = options.spec(Path::new("/"), "/home") {
        directives.warn(if directives.has(IMAGE) { IMAGE } else { first.name }, Problem::new(why));
    }
    options.script_prefix()
}
