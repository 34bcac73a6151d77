//! An input that grants something has one reader, so that its check and its use cannot disagree. So has each
//! question about the host or a peer, so that all programs get the same answer.
//!
//! `clippy.toml` guards the parsers of certificates, lookups and the system's roots. The rules here need a scope, or
//! must spare the tests. Clippy offers neither.

use keelson_tidy::source::{self, compact};

use crate::{report, root};

/// In the files below `scopes`, only the `readers` may contain one of the `marks`. Marks have no white space.
/// A reader is a path or its beginning.
struct Rule {
    input: &'static str,
    marks: &'static [&'static str],
    scopes: &'static [&'static str],
    readers: &'static [&'static str],
}

const KUBERNETES: &[&str] = &[
    "apiserver/",
    "controller-manager/",
    "kubelet/",
    "lib/",
    "scheduler/",
    "addons/metrics/",
];

const RULES: &[Rule] = &[
    Rule {
        input: "a bearer token",
        marks: &[r#"prefix("Bearer"#, r#"prefix(b"Bearer"#, r#""bearer""#],
        scopes: KUBERNETES,
        readers: &["lib/identity/src/authn/bearer.rs"],
    },
    Rule {
        input: "a signed token",
        marks: &[
            "jsonwebtoken::decode",
            "jsonwebtoken::dangerous",
            "decode_header",
            "crypto::verify(",
        ],
        scopes: &[""],
        // The store's tokens and the signature of `cluster-info` have formats of their own.
        readers: &[
            "lib/identity/src/jws.rs",
            "store/src/jwt.rs",
            "deploy/kubeadm/src/operations/discovery.rs",
        ],
    },
    Rule {
        input: "a bootstrap token",
        marks: &["fnsplit_token", "SECRET_LENGTH:"],
        scopes: &[""],
        readers: &["lib/identity/src/authn/bootstrap_token.rs"],
    },
    Rule {
        input: "an impersonation header",
        marks: &[
            "impersonate-user",
            "impersonate-group",
            "impersonate-uid",
            "impersonate-extra",
        ],
        scopes: &[""],
        readers: &["apiserver/auth/src/impersonation/mod.rs"],
    },
    Rule {
        input: "the path of a request",
        marks: &["parts.uri.path()", "uri().path()"],
        scopes: &["apiserver/src/"],
        readers: &["apiserver/src/request/context.rs"],
    },
    Rule {
        input: "the path of a request",
        marks: &["uri.path()", "uri().path()"],
        scopes: &["kubelet/src/server/"],
        readers: &["kubelet/src/server/path.rs"],
    },
    Rule {
        input: "the host and path of a request",
        marks: &["split_authority(", "path::normalize(", "get(HOST)"],
        scopes: &["addons/ingress/src/proxy/"],
        // The last routes the proxy's own request to an authenticator, with the same functions.
        readers: &[
            "addons/ingress/src/proxy/headers.rs",
            "addons/ingress/src/proxy/pipeline/normalize.rs",
            "addons/ingress/src/proxy/pipeline/login.rs",
        ],
    },
    Rule {
        input: "an image name",
        marks: &[r#""library/""#, "/library/", "latest@"],
        scopes: &[""],
        readers: &["lib/machinery/src/image.rs"],
    },
    Rule {
        input: "a signed order",
        marks: &["keelson.io/order/v", "::<Order>", ":Order=serde_json"],
        scopes: &["deploy/"],
        readers: &["deploy/kubeadm/model/src/certificates/signed_order.rs"],
    },
    Rule {
        input: "a tree that a pod may have written",
        marks: &["remove_dir_all", "walkdir"],
        scopes: &[""],
        // No pod writes the store's directory.
        readers: &["store/disk/src/sled_engine.rs"],
    },
    Rule {
        input: "a peer's address to dial it",
        marks: &[
            "TcpStream::connect(",
            "HttpConnector",
            "build_http",
            "endpoint.connect()",
            "connect_lazy(",
            "Client::connect(",
            "Client::try_default(",
        ],
        scopes: &[""],
        // A resolver is given by its address, and the DNS server has its own order of attempts.
        readers: &["lib/base/src/dial.rs", "addons/dns/src/exchange.rs"],
    },
    Rule {
        input: "the roots that verify a server",
        marks: &[
            "ClientConfig::builder",
            "with_root_certificates",
            "WebPkiServerVerifier",
            "ca_certificate(Certificate::",
            "ca-certificates.crt",
        ],
        scopes: &[""],
        readers: &["lib/base/src/tls"],
    },
    Rule {
        input: "the host's addresses",
        marks: &["getifaddrs", "address().get()"],
        scopes: &[""],
        // The second serves the programs that configure interfaces, which need their indexes and link addresses.
        readers: &["lib/base/src/host", "lib/hostnet/src/"],
    },
    Rule {
        input: "the host's resolvers",
        marks: &["/run/systemd/resolve"],
        scopes: &[""],
        readers: &["lib/base/src/host"],
    },
];

#[test]
fn inputs_have_one_reader() {
    let files = source::read(&root()).unwrap();
    let files = Vec::from_iter(
        files
            .iter()
            .map(|file| (file.path.as_str(), compact(&file.tokens))),
    );
    let mut wrong = Vec::new();
    for Rule {
        input,
        marks,
        scopes,
        readers,
    } in RULES
    {
        let reads = |(path, code): &&(&str, String)| {
            scopes.iter().any(|scope| path.starts_with(scope)) && marks.iter().any(|mark| code.contains(mark))
        };
        let found = Vec::from_iter(files.iter().filter(reads).map(|(path, _)| *path));
        let others = found
            .iter()
            .filter(|path| !readers.iter().any(|reader| path.starts_with(*reader)));
        wrong.extend(others.map(|path| format!("{path} reads {input}; use {}", readers[0])));
        let stale = readers
            .iter()
            .filter(|reader| !found.iter().any(|path| path.starts_with(**reader)));
        wrong.extend(stale.map(|reader| format!("{reader} no longer reads {input}; update the rule")));
    }
    report("inputs with another reader", &wrong);
}
