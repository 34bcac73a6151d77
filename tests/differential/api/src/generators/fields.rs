//! Requests for every built-in kind: its samples with edited fields, as creates, updates and status updates.
//!
//! A short run draws from the single edits. A long one sends them all, then pairs of edits in every request form.

use std::collections::BTreeSet;

use anyhow::Result;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Map, Value};

use super::edits::{Edit, Walker};
use super::samples::{self, Sample};
use crate::Options;
use crate::case::{self, Case, Request, Suite};
use crate::known::Known;
use crate::servers::{EARLIER_VERSIONS, Server};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Form {
    Create,
    JsonPatch,
    Table,
    Replace,
    Merge,
    Strategic,
    Apply,
}

const FORMS: &[Form] = &[
    Form::Create,
    Form::JsonPatch,
    Form::Table,
    Form::Replace,
    Form::Merge,
    Form::Strategic,
    Form::Apply,
];

pub async fn suites(
    random: &mut StdRng,
    requests: usize,
    options: &Options,
    known: &Known,
    upstream: &Server,
) -> Result<Vec<Suite>> {
    let mut samples = samples::load(&options.data.join("samples"))?;
    let selected = |sample: &Sample| options.only.is_match(&sample.name);
    let mut schemas = Map::new();
    for (group, _, version) in EARLIER_VERSIONS {
        let path = format!("/openapi/v3/apis/{group}/{version}");
        let document = upstream.send(&Request::wait_for(&path)).await?.body;
        let renamed = document["components"]["schemas"]
            .to_string()
            .replace(&format!(".{version}."), ".v1.");
        schemas.extend(serde_json::from_str::<Map<String, Value>>(&renamed)?);
    }
    for group in samples
        .iter()
        .filter(|sample| selected(sample))
        .map(Sample::group_path)
        .collect::<BTreeSet<_>>()
    {
        let mut document = upstream
            .send(&Request::wait_for(&format!("/openapi/v3{group}")))
            .await?
            .body;
        if let Value::Object(found) = document["components"]["schemas"].take() {
            schemas.extend(found);
        }
    }
    let mut walker = Walker::new(schemas, &samples);
    samples.retain(selected);
    let edits: Vec<Vec<Edit>> = samples.iter().map(|sample| walker.edits(sample)).collect();
    let mut suites: Vec<[Suite; 2]> = samples.iter().map(empty_suites).collect();
    let directed = Vec::from_iter(
        known
            .directed_cases()
            .filter_map(|name| parse_case(name, &samples)),
    );
    let mut plan = plan(random, requests, &edits);
    plan.extend(
        directed
            .iter()
            .map(|(index, form, edit)| (*index, *form, vec![edit])),
    );
    for (index, form, edits) in plan {
        let sample = &samples[index];
        let form = if sample.stored { form } else { Form::Create };
        let name = edits
            .iter()
            .fold(format!("{form:?}"), |name, edit| format!("{name} {edit}"));
        suites[index][usize::from(form != Form::Create)]
            .cases
            .push(Case::new(name, vec![request(sample, form, &edits)]));
    }
    Ok(suites.into_iter().flatten().collect())
}

/// The sample's index, the form and the edit in a name such as `Pod Create /spec/priority=1`. Other names give `None`.
fn parse_case(name: &str, samples: &[Sample]) -> Option<(usize, Form, Edit)> {
    let (sample, rest) = name.split_once(' ')?;
    let (form, edit) = rest.split_once(' ')?;
    let (pointer, value) = edit.split_once('=')?;
    let edit = Edit {
        pointer: pointer.to_owned(),
        value: serde_json::from_str(value).ok()?,
        low_priority: false,
    };
    let index = samples.iter().position(|one| one.name == sample)?;
    Some((index, *FORMS.iter().find(|one| format!("{one:?}") == form)?, edit))
}

/// The sample's index, the form and the edits of each request.
fn plan<'a>(
    random: &mut StdRng,
    requests: usize,
    edits: &'a [Vec<Edit>],
) -> Vec<(usize, Form, Vec<&'a Edit>)> {
    let mut singles = Vec::new();
    for (index, edits) in edits.iter().enumerate() {
        for edit in edits {
            let is_status = edit.pointer.starts_with("/status/");
            let usual = if is_status { Form::JsonPatch } else { Form::Create };
            // The lower the rank, the sooner a request is drawn.
            for (form, rank) in [
                (usual, 1),
                (Form::JsonPatch, 4),
                (FORMS[random.random_range(2..FORMS.len())], 8),
            ] {
                let rank = rank * if edit.low_priority { 30_000 } else { 1000 };
                singles.push((random.random_range(0..rank), index, form, edit));
            }
        }
    }
    singles.sort_by_key(|single| single.0);
    singles.truncate(requests - requests / 10);
    let mut plan: Vec<_> = singles
        .iter()
        .map(|(_, index, form, edit)| (*index, *form, vec![*edit]))
        .collect();
    while plan.len() < requests
        && let Some((_, index, _, edit)) = singles.choose(random)
    {
        let pair = edits[*index].choose(random).into_iter().chain([*edit]).collect();
        plan.push((*index, FORMS[random.random_range(0..FORMS.len())], pair));
    }
    plan
}

/// A suite for creates, and one that stores the sample for updates.
fn empty_suites(sample: &Sample) -> [Suite; 2] {
    let [mut creates, mut updates] = [(); 2].map(|()| Suite {
        name: sample.name.clone(),
        ..Suite::default()
    });
    let (create, path) = (
        Request::post(&sample.collection_path(), &sample.object),
        sample.path(),
    );
    if !sample.stored {
        creates.setup.push(create.dry_run());
        return [creates, updates];
    }
    updates.setup.push(create);
    if let Some(status) = sample.object.get("status") {
        updates.setup.push(Request::patch(
            &format!("{path}/status"),
            case::MERGE_PATCH,
            serde_json::json!({"status": status}),
        ));
    }
    updates
        .setup
        .extend([Request::get(&path), Request::get(&path).table()]);
    let metadata = serde_json::json!({"metadata": {"labels": {"b": "c"}, "finalizers": ["example.com/c"]}});
    if sample.resource.subresource("status").is_some() {
        let request = Request::patch(&format!("{path}/status"), case::MERGE_PATCH, metadata);
        updates.cases.push(Case::new(
            "Merge metadata through status",
            vec![request.dry_run()],
        ));
    }
    updates
        .cases
        .push(Case::new("Replace", vec![request(sample, Form::Replace, &[])]));
    updates
        .cases
        .push(Case::new("Delete", vec![Request::delete(&path).dry_run()]));
    creates.cases.push(Case::new(
        "Replace absent",
        vec![request(sample, Form::Replace, &[])],
    ));
    creates
        .cases
        .push(Case::new("Apply absent", vec![request(sample, Form::Apply, &[])]));
    updates.teardown.push(Request::delete(&path));
    [creates, updates]
}

fn request(sample: &Sample, form: Form, edits: &[&Edit]) -> Request {
    let mut object = sample.object.clone();
    edits.iter().for_each(|edit| edit.apply(&mut object));
    let mut path = sample.path();
    if sample.resource.subresource("status").is_some()
        && edits.iter().any(|edit| edit.pointer.starts_with("/status"))
    {
        path.push_str("/status");
    }
    let json_patch = || {
        Request::patch(
            &path,
            case::JSON_PATCH,
            edits
                .iter()
                .map(|edit| edit.json_patch_operation())
                .collect::<Value>(),
        )
    };
    let request = match form {
        Form::Create => Request::post(&sample.collection_path(), object),
        Form::JsonPatch => json_patch(),
        Form::Table => json_patch().table(),
        Form::Replace => Request::new("PUT", &path, case::JSON, object),
        Form::Merge => Request::patch(&path, case::MERGE_PATCH, object),
        Form::Strategic => Request::patch(&path, case::STRATEGIC_PATCH, object),
        Form::Apply => Request::patch(&path, case::APPLY, object).query("force=true"),
    };
    request.dry_run().query("fieldManager=editor")
}
