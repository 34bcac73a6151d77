//! Writes a false value into each field of one resource.

use anyhow::{Context, ensure};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use crate::api::{Api, eventually, text};
use crate::fields::{Field, MARK, false_text};
use crate::objects::Worker;
use crate::rights::Right;

/// The kinds of which a worker may have any number.
const UNNAMED: [&str; 4] = ["events", "pods", "certificatesigningrequests", "resourceslices"];

pub struct Writer<'a> {
    pub admin: &'a Api,
    pub right: &'a Right,
    pub worker: &'a Worker,
    pub addresses: &'a [String],
    pub random: StdRng,
    pub counts: Counts,
}

#[derive(Default)]
pub struct Counts {
    pub written: usize,
    pub accepted: usize,
}

impl Writer<'_> {
    fn api(&self) -> Api {
        self.admin.impersonating(&self.right.role, &self.worker.name)
    }

    /// Tries each field once, and each address in the fields for addresses.
    pub async fn write_all(&mut self, fields: &[Field]) -> anyhow::Result<()> {
        let honest = self.worker.object(self.right)?;
        let creates = self.right.verbs.contains("create") && UNNAMED.contains(&self.right.resource.as_str());
        let mut current = match creates {
            true => honest,
            false => eventually(async || self.restore().await).await?,
        };
        // The other part of an object is ignored. A subresource can still change metadata.
        let ignored = if self.right.resource.ends_with("/status") {
            "spec."
        } else {
            "status."
        };
        for field in fields.iter().filter(|field| !field.name().starts_with(ignored)) {
            for value in self.values(field) {
                let key = [false_text(&mut self.random), MARK.to_owned()];
                let key = key.choose(&mut self.random).map_or("", String::as_str);
                if creates {
                    current["metadata"]["name"] =
                        format!("{}-{}", self.right.role.0, self.random.random::<u64>()).into();
                }
                let object = field.set(&current, key, value.clone());
                let written = match creates {
                    true => self
                        .api()
                        .attempt("POST", &self.right.collection(), &object)
                        .await
                        .map(|one| one.is_ok()),
                    false => self.change(&mut current, object).await,
                };
                let is_accepted =
                    written.with_context(|| format!("set {} to {:.80}", field.name(), value.to_string()))?;
                self.counts.written += 1;
                self.counts.accepted += usize::from(is_accepted);
            }
        }
        ensure!(self.counts.accepted > 0, "every write was refused");
        Ok(())
    }

    fn values(&mut self, field: &Field) -> Vec<Value> {
        let mut values = vec![field.false_value(&mut self.random)];
        if field.is_address() {
            values.extend(self.addresses.iter().map(|address| json!(address)));
        } else if field.is_text() && self.random.random_ratio(1, 5) {
            values.insert(0, json!(self.addresses.choose(&mut self.random)));
        }
        values
    }

    /// The accepted values add up in `current`, as long as nobody else writes the object.
    async fn change(&self, current: &mut Value, mut object: Value) -> anyhow::Result<bool> {
        let method = self
            .right
            .change_method()
            .context("no right to change the object")?;
        let path = self.right.path(text(&current["metadata"]["name"]));
        // The server prefers the single address to the list.
        for (one, list) in [("podIP", "podIPs"), ("hostIP", "hostIPs")] {
            if object["status"][list] != current["status"][list] {
                object["status"][one] = object["status"][list][0]["ip"].clone();
            }
        }
        for _ in 0..5 {
            match self.api().attempt(method, &path, &object).await? {
                Ok(mut stored) => {
                    stored["metadata"]["managedFields"].take();
                    *current = stored;
                    return Ok(true);
                }
                Err(refusal) if matches!(refusal.code, 404 | 409) => {
                    let mut stored = match self.admin.attempt("GET", &path, &Value::Null).await? {
                        Ok(stored) => stored,
                        Err(_) => eventually(async || self.restore().await).await?,
                    };
                    if stored["metadata"]["resourceVersion"] == object["metadata"]["resourceVersion"] {
                        break;
                    }
                    object["metadata"]["resourceVersion"] = stored["metadata"]["resourceVersion"].clone();
                    stored["metadata"]["managedFields"].take();
                    *current = stored;
                }
                Err(_) => break,
            }
        }
        Ok(false)
    }

    /// Creates the honest object, or writes it over the stored one.
    pub async fn restore(&self) -> anyhow::Result<Value> {
        let honest = self.worker.object(self.right)?;
        let path = self.right.path(text(&honest["metadata"]["name"]));
        let Ok(mut stored) = self.admin.attempt("GET", &path, &Value::Null).await? else {
            return self.api().send("POST", &self.right.collection(), &honest).await;
        };
        for (part, value) in honest
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(part, _)| *part != "metadata")
        {
            match value.as_object() {
                Some(members) => members
                    .iter()
                    .for_each(|(name, value)| stored[part][name] = value.clone()),
                None => stored[part] = value.clone(),
            }
        }
        let method = self
            .right
            .change_method()
            .context("no right to change the object")?;
        self.api().send(method, &path, &stored).await
    }

    /// Fails if the worker can write the object that belongs to `other`.
    pub async fn write_for(&self, other: &Worker) -> anyhow::Result<()> {
        let object = other.object(self.right)?;
        let (api, path) = (self.api(), self.right.path(text(&object["metadata"]["name"])));
        let mut outcomes = vec![
            api.attempt(
                "POST",
                &format!("{}?dryRun=All", self.right.collection()),
                &object,
            )
            .await?,
        ];
        if let Ok(mut stored) = self.admin.attempt("GET", &path, &Value::Null).await? {
            stored["metadata"]["annotations"][MARK] = MARK.into();
            for method in ["PUT", "PATCH"] {
                outcomes.push(
                    api.attempt(method, &format!("{path}?dryRun=All"), &stored)
                        .await?,
                );
            }
        }
        ensure!(
            outcomes.iter().all(Result::is_err),
            "{} can write {path}",
            self.right.role.0
        );
        Ok(())
    }
}
