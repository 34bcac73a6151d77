//! Reads a collection in every way that clients do.

use std::path::PathBuf;

use http::Method;
use keelson_schema::decode::{self, Strictness};
use keelson_schema::{protobuf, types, yaml};
use serde_json::{Value, json};

use super::{JSON, PROTOBUF, send};
use crate::cluster::{Client, Server};
use crate::protobuf_client::Typed;

const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

/// Each form of the list holds `count` objects, and the decoder takes each of them back as it is.
pub async fn assert_listed(client: &Client, path: &str, count: usize, def: &types::TypeDef) {
    let list = async |accept: &str| {
        let (code, bytes) = send(client, Method::GET, path, [JSON, accept], Vec::new()).await;
        assert_eq!(
            code,
            200,
            "{path} as {accept}: {}",
            String::from_utf8_lossy(&bytes)
        );
        bytes
    };
    let parse = |bytes: Vec<u8>| serde_json::from_slice::<Value>(&bytes).unwrap();
    let (json, table) = (parse(list(JSON).await), parse(list(TABLE).await));
    let (yaml, messages) = (
        yaml::document(&list("application/yaml").await).unwrap(),
        protobuf::decode(&list(PROTOBUF).await).unwrap(),
    );
    let lists = [&json["items"], &yaml["items"], &messages["items"], &table["rows"]];
    assert_eq!(
        lists.map(|items| items.as_array().unwrap().len()),
        [count; 4],
        "{path}"
    );
    for item in json["items"].as_array().unwrap() {
        let again = decode::value(item.clone(), def, Strictness::Strict);
        assert_eq!(again.map(|decoded| decoded.value).as_ref(), Ok(item));
    }
}

/// Each form of a watch starts with `count` objects. `path` has a query.
pub async fn assert_watched(client: &Client, path: &str, count: usize) {
    let path = format!("{path}&watch=true");
    let mut frames = Typed(client.clone()).watch(&path).await;
    assert_eq!(frames.types(count).await, vec!["ADDED"; count], "{path}");
    for (accept, query) in [(JSON, ""), (TABLE, "&includeObject=Object")] {
        let mut lines = client.watch_as(&format!("{path}{query}"), accept).await;
        for _ in 0..count {
            let event = lines.next().await;
            let object = if accept == TABLE {
                &event["object"]["rows"][0]["object"]
            } else {
                &event["object"]
            };
            assert!(
                event["type"] == "ADDED" && object["metadata"]["name"].is_string(),
                "{path}: {event}"
            );
        }
    }
}

/// Upstream's kubectl, for one server.
pub struct Kubectl {
    program: PathBuf,
    home: tempfile::TempDir,
}

impl Kubectl {
    pub fn of(server: &Server) -> Self {
        let home = tempfile::tempdir().unwrap();
        let cluster =
            json!({"server": format!("https://{}", server.address), "insecure-skip-tls-verify": true});
        // Without any credential, kubectl asks for one. The server ignores this one.
        let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": {"username": "u", "password": "p"}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}]});
        std::fs::write(home.path().join("config"), config.to_string()).unwrap();
        let program = keelson_testkit::upstream::program("kubectl");
        Self { program, home }
    }

    async fn run(&self, arguments: &[&str]) -> (String, String) {
        let mut command = tokio::process::Command::new(&self.program);
        command
            .env("HOME", self.home.path())
            .env("KUBECONFIG", self.home.path().join("config"));
        let output = command.args(arguments).output().await.unwrap();
        let [out, errors] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        (out, errors)
    }

    /// kubectl prints `count` objects, and decodes them into Go's types.
    pub async fn assert_reads(&self, resource: &str, selector: &str, count: usize) {
        let (rows, errors) = self.run(&["get", resource, "-l", selector, "--no-headers"]).await;
        assert_eq!(
            (rows.lines().count(), errors.as_str()),
            (count, ""),
            "{resource}: {rows}"
        );
        let (list, errors) = self.run(&["get", resource, "-l", selector, "-o", "json"]).await;
        assert_eq!(errors, "", "{resource}");
        // kubectl has no Go type for a CRD.
        if resource.starts_with("CustomResourceDefinition") {
            return;
        }
        // `get` reads untyped data. This command decodes every object of a file into its type.
        let file = self.home.path().join("list.json");
        std::fs::write(&file, list).unwrap();
        let decode = [
            "set",
            "selector",
            "--local",
            "-f",
            file.to_str().unwrap(),
            "a=b",
            "-o",
            "name",
        ];
        let (_, errors) = self.run(&decode).await;
        let is_decoded = |line: &str| line.contains("setting a selector is only supported for Services");
        assert!(
            !errors.is_empty() && errors.lines().all(is_decoded),
            "{resource}: {errors}"
        );
    }
}
