//! URLs in job files.

use super::{assert_refused, files_of, with};

#[test]
fn inputs_and_outputs_name_buckets() {
    let files = files_of(
        "  inputs: [{from: 's3://data/a b/'}, {from: 's3://data/x.bin', to: in/x}]
  outputs: [logs, {from: ./results, to: 's3://models/run=7'}]",
    );
    let imports = Vec::from_iter(files.imports.iter().map(|it| format!("{} {}", it.from, it.to)));
    assert_eq!(imports, ["s3://data/a b/ a b", "s3://data/x.bin in/x"]);
    assert!(files.uploads.is_empty());
    assert_eq!(files.outputs, ["logs", "results"]);
    assert_eq!([&files.exports[0].from, &files.exports[0].to.key], ["results", "run=7"]);
}

#[test]
fn a_url_is_never_taken_for_a_path() {
    assert_refused(&[
        ["checkpoint: {path: 's3://data/a'}", "spec.checkpoint.path", "is a URL"],
        ["outputs: ['s3://data/a']", "spec.outputs[0]", "is a URL"],
        ["outputs: [{from: a, to: 'gs://data/a'}]", "spec.outputs[0].to", "only URLs"],
        ["outputs: [{from: a, to: 's3://data/$RUN'}]", "spec.outputs[0].to", "not expanded"],
        ["inputs: [{from: 'hf://data/a'}]", "spec.inputs[0].from", "only URLs"],
        ["inputs: [{from: 's3:/data/a'}]", "spec.inputs[0].from", "only URLs"],
        ["inputs: [{from: 's3://data/../a'}]", "spec.inputs[0].from", "`..`"],
        ["inputs: [{job: a, from: 's3://data/a'}]", "spec.inputs[0].from", "is a URL"],
        ["inputs: [{from: a, to: 's3://data/a'}]", "spec.inputs[0].to", "is a URL"],
    ]);
}

#[test]
fn destinations_do_not_overlap() {
    let outputs = "outputs: [{from: a, to: 's3://out/x/'}, {from: b, to: 's3://out/x/b'}]";
    let inputs = "inputs: [{from: a}, {from: 's3://data/a'}]";
    assert_refused(&[[outputs, "spec.outputs", "overlap"], [inputs, "spec.inputs", "two inputs"]]);
}

#[test]
fn a_stored_job_with_a_path_that_looks_like_a_url_stays_valid() {
    let mut spec = with("  outputs: a").unwrap();
    spec.files.as_mut().unwrap().outputs = vec!["s3:/models/run-7".into()];
    assert!(spec.check().is_ok());
}
