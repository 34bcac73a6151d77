//! Uploads against a mock S3 server that can fail.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use serde_json::json;

use super::*;
use crate::io::age::Identity;
use crate::model::backup_target::{FILE, tests::target_with};
use crate::operations::backup::{self, Manifest};

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    WrongKey,
    CutConnection,
    StoreHalf,
    EndlessList,
}

#[derive(Default)]
struct Mock {
    objects: BTreeMap<String, Bytes>,
    fault: Option<Fault>,
    /// The attributes of a list's root element.
    namespace: &'static str,
}

impl Mock {
    /// One object per page. It ignores the requested prefix, which the client must not rely on.
    fn page(&self, query: &str) -> String {
        let token = query
            .split('&')
            .find_map(|pair| pair.strip_prefix("continuation-token="));
        let index: usize = token.map_or(0, |token| token.parse().unwrap());
        let key = self.objects.keys().nth(index);
        let mut page = key
            .map(|key| format!("<Contents><Key>{key}</Key><Generation>1</Generation></Contents>"))
            .unwrap_or_default();
        if key.is_some() || self.fault == Some(Fault::EndlessList) {
            page += &format!("<NextContinuationToken>{}</NextContinuationToken>", index + 1);
        }
        format!(
            "<?xml version='1.0'?><ListBucketResult{}>{page}</ListBucketResult>",
            self.namespace
        )
    }

    fn respond(&mut self, head: &http::request::Parts, body: Bytes) -> anyhow::Result<Response<Full<Bytes>>> {
        let key = head.uri.path().strip_prefix("/b/").unwrap().to_owned();
        match (&head.method, self.fault) {
            (_, Some(Fault::WrongKey)) => {
                let error = format!("<Error><Code>SignatureDoesNotMatch</Code>{}</Error>", head.uri);
                return Ok(Response::builder().status(403).body(error.into())?);
            }
            (&Method::PUT, Some(Fault::CutConnection)) => anyhow::bail!("cut"),
            (&Method::PUT, Some(Fault::StoreHalf)) => self.objects.insert(key, body.slice(..body.len() / 2)),
            (&Method::PUT, _) => self.objects.insert(key, body),
            (&Method::DELETE, _) => self.objects.remove(&key),
            _ if key.is_empty() => return Ok(Response::new(self.page(head.uri.query().unwrap()).into())),
            _ => return Ok(Response::new(self.objects[&key].clone().into())),
        };
        Ok(Response::default())
    }
}

struct Fixture {
    dir: tempfile::TempDir,
    settings: Settings,
    target: Target,
    identity: Identity,
    mock: Arc<Mutex<Mock>>,
}

impl Fixture {
    async fn new() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let mock = Arc::<Mutex<Mock>>::default();
        let shared = mock.clone();
        let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
            let (mock, (head, body)) = (shared.clone(), request.into_parts());
            async move {
                let body = body.collect().await?.to_bytes();
                mock.lock().unwrap().respond(&head, body)
            }
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let io = hyper_util::rt::TokioIo::new(stream);
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new().serve_connection(io, service.clone()),
                );
            }
        });
        let ((dir, settings), identity) = (crate::host::sealed::tests::control_node(), Identity::generate());
        let fields =
            json!({"endpoint": endpoint, "prefix": "p", "keep": 2, "recipients": [identity.recipient()]});
        let target = target_with(&fields).unwrap();
        let version = json!({"generation": 1, "target": target});
        files::write_secret(&settings.layout.pki_file(FILE), &version.to_string()).unwrap();
        Self {
            dir,
            settings,
            target,
            identity,
            mock,
        }
    }

    fn take(&self, year: u32, reason: &str) -> PathBuf {
        let name = format!(
            "{}{year}0101T000000Z_{reason}.tar",
            backup::prefix(&self.settings)
        );
        let path = self.settings.backup_dir().join(name);
        std::fs::write(self.dir.path().join(backup::SNAPSHOT), year.to_string()).unwrap();
        let manifest = Manifest {
            registries_digest: None,
            format: backup::FORMAT,
            settings: self.settings.clone(),
            servers: Default::default(),
            keys: Default::default(),
            files: None,
        };
        backup::pack(&manifest, self.dir.path(), &path).unwrap();
        path
    }

    async fn years(&self) -> Vec<u32> {
        list(&self.target)
            .await
            .unwrap()
            .iter()
            .map(|entry| entry.taken[..4].parse().unwrap())
            .collect()
    }
}

#[tokio::test]
async fn prunes_only_own_scheduled_backups_and_restores_the_latest() {
    let mut fixture = Fixture::new().await;
    upload(&fixture.settings, &fixture.take(2000, "scheduled"))
        .await
        .unwrap();
    fixture.settings.node.name = "two".into();
    upload(&fixture.settings, &fixture.take(2001, "manual"))
        .await
        .unwrap();
    for year in 2002..=2005 {
        fixture.take(year, "scheduled");
        upload_if_due(&fixture.settings).await.unwrap();
    }
    assert_eq!(fixture.years().await, [2000, 2001, 2004, 2005]);

    let dir = tempfile::tempdir().unwrap();
    let path = download(&fixture.target, "latest", dir.path()).await.unwrap();
    assert!(
        backup::unpack(&path, dir.path())
            .err()
            .unwrap()
            .to_string()
            .contains("--identity")
    );
    encrypted::unpack(&path, &[fixture.identity.clone()], dir.path()).unwrap();
    assert_eq!(files::read(&dir.path().join(backup::SNAPSHOT)).unwrap(), "2005");

    let foreign = "p/one_other_20060101T000000Z_manual.tar.gz.age";
    fixture
        .mock
        .lock()
        .unwrap()
        .objects
        .insert(foreign.into(), Bytes::new());
    let error = download(&fixture.target, "latest", dir.path()).await.unwrap_err();
    assert!(error.to_string().contains("several clusters"));
}

#[tokio::test]
async fn failed_uploads_are_reported_and_displace_nothing() {
    let fixture = Fixture::new().await;
    for year in [2000, 2001] {
        upload(&fixture.settings, &fixture.take(year, "scheduled"))
            .await
            .unwrap();
    }
    fixture.take(2002, "scheduled");
    for (fault, expected) in [
        (Fault::WrongKey, "check accessKeyID"),
        (Fault::CutConnection, "no response from"),
        (Fault::StoreHalf, "differs from what was sent"),
        (Fault::EndlessList, "more than 100 pages"),
    ] {
        fixture.mock.lock().unwrap().fault = Some(fault);
        assert!(upload_if_due(&fixture.settings).await.is_err());
        let problem = problem(&fixture.settings).unwrap();
        assert!(
            problem.contains(expected) && !problem.contains("X-Amz"),
            "{problem}"
        );
        fixture.mock.lock().unwrap().fault = None;
        assert_eq!(fixture.years().await, [2000, 2001]);
    }
    upload_if_due(&fixture.settings).await.unwrap();
    assert_eq!(problem(&fixture.settings), None);

    std::fs::write(fixture.take(2003, "scheduled"), "damaged").unwrap();
    assert!(upload_if_due(&fixture.settings).await.is_err());
    assert_eq!(fixture.years().await, [2001, 2002]);
}

#[tokio::test]
async fn reads_lists_in_any_xml_namespace() {
    let fixture = Fixture::new().await;
    upload(&fixture.settings, &fixture.take(2000, "manual"))
        .await
        .unwrap();
    for namespace in [
        r#" xmlns="http://s3.amazonaws.com/doc/2006-03-01/""#,
        " xmlns='http://doc.s3.amazonaws.com/2006-03-01'",
        "",
    ] {
        fixture.mock.lock().unwrap().namespace = namespace;
        assert_eq!(fixture.years().await, [2000]);
    }
}
