//! An S3 server that can fail. It is also the metadata service, and a proxy that leads to itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    WrongKey,
    CutConnection,
    StoreHalf,
    EndlessList,
    NoDeletion,
    /// Every other request gets 503, and a download ends after half of the object.
    Unreliable,
    /// A download ends after half of the object, which is then replaced.
    Replaced,
}

#[derive(Default)]
pub(super) struct Mock {
    pub objects: BTreeMap<String, Vec<u8>>,
    pub fault: Option<Fault>,
    /// The attributes of a list's root element.
    pub namespace: &'static str,
    /// The head of each request.
    pub requests: Vec<String>,
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn response(status: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n",
        body.as_ref().len()
    );
    [head.as_bytes(), body.as_ref()].concat()
}

impl Mock {
    /// Returns its URL too.
    pub(super) async fn start() -> (Arc<Mutex<Self>>, String) {
        let (listener, mock) = (
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            Arc::<Mutex<Self>>::default(),
        );
        let started = (mock.clone(), format!("http://{}", listener.local_addr().unwrap()));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                _ = Self::serve(&mock, BufReader::new(stream)).await;
            }
        });
        started
    }

    async fn serve(mock: &Mutex<Self>, mut stream: BufReader<TcpStream>) -> std::io::Result<()> {
        loop {
            let mut head = String::new();
            while stream.read_line(&mut head).await? > 2 {}
            mock.lock().unwrap().requests.push(head.clone());
            if head.starts_with("CONNECT") {
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
                continue;
            }
            let mut body = vec![0; header(&head, "content-length").map_or(0, |text| text.parse().unwrap())];
            stream.read_exact(&mut body).await?;
            let answer = mock.lock().unwrap().respond(&head, body);
            return stream.write_all(&answer).await;
        }
    }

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

    fn respond(&mut self, head: &str, body: Vec<u8>) -> Vec<u8> {
        let words = Vec::from_iter(head.split([' ', '?']));
        let Some(key) = words[1].strip_prefix("/b/") else {
            return metadata(head, words[0], words[1]);
        };
        let error = |status, code| response(status, format!("<Error><Code>{code}</Code>{head}</Error>"));
        match (words[0], self.fault) {
            (_, Some(Fault::WrongKey)) => return error("403", "SignatureDoesNotMatch"),
            (_, Some(Fault::Unreliable)) if self.requests.len() % 2 == 1 => return error("503", "SlowDown"),
            ("PUT", _) if header(head, "content-md5") != Some(&STANDARD.encode(Md5::digest(&body))) => {
                return error("400", "InvalidRequest");
            }
            ("PUT", Some(Fault::CutConnection)) => return Vec::new(),
            ("PUT", Some(Fault::StoreHalf)) => self.objects.insert(key.into(), body[..body.len() / 2].into()),
            ("PUT", _) => self.objects.insert(key.into(), body),
            ("DELETE", Some(Fault::NoDeletion)) => return error("403", "AccessDenied"),
            ("DELETE", _) => self.objects.remove(key),
            _ if key.is_empty() => return response("200", self.page(words[2])),
            _ => return self.download(&self.objects[key], header(head, "range")),
        };
        response("200", "")
    }

    fn download(&self, object: &[u8], range: Option<&str>) -> Vec<u8> {
        if let Some(range) = range {
            let offset: usize = range
                .trim_start_matches("bytes=")
                .trim_end_matches('-')
                .parse()
                .unwrap();
            let version = u8::from(self.fault == Some(Fault::Replaced));
            return response(&format!("206\r\netag: {version}"), &object[offset..]);
        }
        let mut whole = response("200\r\netag: 0", object);
        if matches!(self.fault, Some(Fault::Unreliable | Fault::Replaced)) {
            whole.truncate(whole.len() - object.len() / 2);
        }
        whole
    }
}

fn metadata(head: &str, method: &str, path: &str) -> Vec<u8> {
    let role = path.strip_prefix("/latest/meta-data/iam/security-credentials/");
    match (method, role, header(head, "x-aws-ec2-metadata-token")) {
        ("PUT", ..) if path == "/latest/api/token" => response("200", "session"),
        ("GET", Some(""), Some("session")) => response("200", "role"),
        ("GET", Some("role"), Some("session")) => response(
            "200",
            r#"{"AccessKeyId": "a", "SecretAccessKey": "b", "Token": "issued"}"#,
        ),
        _ => response("401", ""),
    }
}
