//! Compares a prototype of lazily parsed objects with parsed values, from an update's stored bytes to its new ones.
//!
//! The prototype neither checks field ownership nor removes fields, so a complete type would gain less.

mod object;

use std::hint::black_box;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, ensure};
use clap::Args;
use keelson_schema::managed::{self, packed};
use keelson_schema::structural::{self, Structural};
use keelson_schema::types::{self, TypeDef};
use keelson_schema::{decode, patch, yaml};
use serde_json::{Value, json};

use self::object::{Object, members, parts};
use super::{median, samples};
use crate::api::objects;

const MANAGER: &str = "bench";
const NOW: &str = "2026-01-01T00:00:00Z";
const ROUNDS: usize = 3;
const UPDATES: u32 = 10_000;

#[derive(Args, Debug)]
pub struct Options {
    /// The Gateway API's CustomResourceDefinition of HTTPRoute, as YAML
    #[arg(long)]
    route_crd: PathBuf,
}

pub fn run(options: &Options) -> anyhow::Result<()> {
    let crd = std::fs::read(&options.route_crd).context("read --route-crd")?;
    let crd = yaml::to_value(&crd).map_err(anyhow::Error::msg)?;
    let schema = Structural::of_resource(&crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"], true);
    let route = structural::definition("HTTPRoute".into(), Arc::new(schema));
    let routes = |revision| samples::http_route("app", revision);
    let [node, deployment] = built_in_updates()?;
    println!("{:12}{:>12}{:>12}", "µs", "values", "prototype");
    for update in [node, deployment, Update::new(&route, &routes(0), routes)?] {
        let (mut values, mut lazy) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            values.push(time_us(|| update.with_values()));
            lazy.push(time_us(|| update.with_prototype()));
        }
        println!(
            "{:12}{:12.1}{:12.1}",
            update.def.go_name(),
            median(values),
            median(lazy)
        );
    }
    Ok(())
}

fn built_in_updates() -> anyhow::Result<[Update<'static>; 2]> {
    let def = |group, kind| types::of(group, "v1", kind).context("unknown kind");
    let mut node = samples::node("node");
    (node["apiVersion"], node["kind"]) = (json!("v1"), json!("Node"));
    let deployment = |revision| samples::revised_deployment(objects::pod("app"), 1, revision);
    Ok([
        Update::new(def("", "Node")?, &node, samples::node_report)?,
        Update::new(def("apps", "Deployment")?, &deployment(0), deployment)?,
    ])
}

fn time_us<T>(work: impl Fn() -> T) -> f64 {
    let began = Instant::now();
    (0..UPDATES).for_each(|_| drop(black_box(work())));
    began.elapsed().as_secs_f64() * 1e6 / f64::from(UPDATES)
}

struct Update<'a> {
    def: &'a TypeDef,
    stored: Vec<u8>,
    /// A patch of the status, or else a configuration to apply.
    request: Value,
}

impl<'a> Update<'a> {
    /// The second request, whose manager owns its fields already. Fails unless both sides give the same bytes.
    fn new(def: &'a TypeDef, first: &Value, request: impl Fn(usize) -> Value) -> anyhow::Result<Self> {
        let stored = packed::to_vec(&managed::apply(None, first, def, MANAGER, false, "", NOW)?, def);
        let mut update = Self {
            def,
            stored,
            request: request(1),
        };
        (update.stored, update.request) = (update.with_values()?, request(2));
        let (expected, found) = (update.with_values()?, update.with_prototype());
        ensure!(expected != update.stored, "the request changes nothing");
        let [expected, found] = [&expected, &found].map(|text| String::from_utf8_lossy(text));
        ensure!(
            found == expected,
            "the prototype gives\n{found}\ninstead of\n{expected}"
        );
        Ok(update)
    }

    /// The API server's steps, without the defaults of built-in kinds.
    fn with_values(&self) -> anyhow::Result<Vec<u8>> {
        let (def, live) = (self.def, self.parse().context("parse the stored object")?);
        let mut new = if self.request.get("status").is_some() {
            let mut new = patch::strategic_merge(&live, &self.request, def)?;
            decode::normalize(&mut new, def).map_err(anyhow::Error::msg)?;
            managed::update_packed(Some(&live), &mut new, def.into(), MANAGER, "status", NOW);
            new
        } else {
            managed::apply_packed(Some(&live), &self.request, def.into(), MANAGER, false, "", NOW)?
        };
        if let Some(schema) = &def.custom {
            packed::unpack(&mut new);
            schema.set_defaults(&mut new);
        }
        black_box(new["spec"] == live["spec"]);
        decode::complete(&mut new, def);
        Ok(packed::to_vec(&new, def))
    }

    fn parse(&self) -> Option<Value> {
        if self.def.custom.is_some() {
            return serde_json::from_slice(&self.stored).ok();
        }
        let member = |map, name: &str| Some(members(map).find(|(key, _)| *key == name.as_bytes())?.1);
        let entries = parts(member(member(&self.stored, "metadata")?, "managedFields")?);
        let sets = entries.filter_map(|entry| member(entry, "fieldsV1")).map(|set| {
            let start = set.as_ptr().addr() - self.stored.as_ptr().addr();
            start..start + set.len()
        });
        packed::parse(&self.stored, &Vec::from_iter(sets))
    }

    fn with_prototype(&self) -> Vec<u8> {
        let (mut object, mut out) = (
            Object::Stored(&self.stored),
            Vec::with_capacity(self.stored.len()),
        );
        object.merge(&self.request);
        object.write(&mut out);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prototype_writes_the_same_bytes() {
        for update in built_in_updates().unwrap() {
            assert_eq!(update.with_prototype(), update.with_values().unwrap());
        }
    }
}
