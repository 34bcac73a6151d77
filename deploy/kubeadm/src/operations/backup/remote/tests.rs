//! Uploads against a mock S3 server that can fail.

use std::sync::{Arc, Mutex};

use serde_json::json;

use super::mock::{Fault, Mock};
use super::*;
use crate::io::age::Identity;
use crate::model::backup_target::FILE;
use crate::operations::backup::{self, Manifest};
use crate::testing::target_with;

struct Fixture {
    dir: tempfile::TempDir,
    settings: Settings,
    target: Target,
    identity: Identity,
    mock: Arc<Mutex<Mock>>,
}

impl Fixture {
    async fn new() -> Self {
        let (mock, endpoint) = Mock::start().await;
        let ((dir, settings), identity) = (crate::testing::control_node(), Identity::generate());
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
        .insert(foreign.into(), Vec::new());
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

#[tokio::test]
async fn retries_and_resumes_a_download_of_the_same_object() {
    let (fixture, dir) = (Fixture::new().await, tempfile::tempdir().unwrap());
    let name = upload(&fixture.settings, &fixture.take(2000, "manual"))
        .await
        .unwrap();
    fixture.mock.lock().unwrap().fault = Some(Fault::Unreliable);
    let path = download(&fixture.target, &name, dir.path()).await.unwrap();
    assert_eq!(
        std::fs::read(path).unwrap(),
        fixture.mock.lock().unwrap().objects[&format!("p/{name}")]
    );
    fixture.mock.lock().unwrap().fault = Some(Fault::Replaced);
    let error = download(&fixture.target, &name, dir.path()).await.unwrap_err();
    assert!(describe(&error).contains("does not resume"), "{error:#}");
}

#[tokio::test]
async fn accepts_a_key_that_may_not_delete_when_pruning_is_off() {
    let (mock, endpoint) = Mock::start().await;
    mock.lock().unwrap().fault = Some(Fault::NoDeletion);
    let target = |prune| target_with(&json!({"endpoint": endpoint, "prune": prune})).unwrap();
    assert!(describe(&check(&target(true)).await.unwrap_err()).contains("prune: false"));
    check(&target(false)).await.unwrap();
}

#[tokio::test]
async fn uses_a_session_token_an_instance_role_or_a_proxy() {
    let (mock, url) = Mock::start().await;
    let role =
        json!({"instanceRole": true, "metadataEndpoint": url, "accessKeyID": "", "secretAccessKey": ""});
    for (mut fields, expected) in [
        (json!({"sessionToken": "given"}), "X-Amz-Security-Token=given"),
        (role, "X-Amz-Security-Token=issued"),
        (json!({"proxy": url.replace("//", "//a:%40@")}), "Basic YTpA"),
    ] {
        fields["endpoint"] = json!(url);
        check(&target_with(&fields).unwrap()).await.unwrap();
        let requests = std::mem::take(&mut mock.lock().unwrap().requests).concat();
        assert_eq!(requests.matches(expected).count(), 4, "{requests}");
    }
}
