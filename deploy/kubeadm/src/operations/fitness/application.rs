//! Does for a running trial pod what an application would, on the pod's own node.
//!
//! The pause image has no client or server. So this process enters the pod's network namespace, and uses the files and
//! the environment that the kubelet has given its container. It blocks on threads of its own.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{MESSAGE_BYTES_MAX, RECHECK};
use crate::host::cri;
use crate::host::probe::namespace::Namespace;
use crate::host::probe::traffic::{connect, resolve};
use crate::io::files;
use crate::io::text::{describe, printable};

/// The port of the trial's Service, and the one that is served in its pod.
pub(super) const PORT: u16 = 8080;
/// How long controllers and kube-proxy may take to connect a new pod.
pub(super) const LIMIT: Duration = Duration::from_secs(15);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(1);
const API_LIMIT: Duration = Duration::from_secs(5);
/// Every cluster has this Service, and only a search list completes the name.
const SHORT_NAME: &str = "kubernetes.default";
const DNS_PORT: u16 = 53;
const RESOLVER_FILE: &str = "/etc/resolv.conf";
const CREDENTIALS_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

pub(super) const NAMES: &str = "names";
const API: &str = "api";
const SERVICE: &str = "service";

/// Each thing that was tried, with its failure. What could not be tried is missing.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct Findings(BTreeMap<String, Option<String>>);

impl Findings {
    pub(super) fn note(&mut self, what: &str, outcome: anyhow::Result<()>) {
        let failure = outcome.err().map(|error| describe(&error));
        let failure = failure.map(|text| printable(&text, MESSAGE_BYTES_MAX));
        self.0.insert(what.to_owned(), failure);
    }

    pub(super) fn drop_failures(&mut self) {
        self.0.retain(|_, failure| failure.is_none());
    }

    fn has_passed(&self, what: &str) -> bool {
        self.0.get(what) == Some(&None)
    }

    /// The first failure of something for which `counts` holds. Another node may have written the text.
    pub(super) fn failure(&self, counts: impl Fn(&str) -> bool) -> Option<String> {
        let mut counted = self.0.iter().filter(|(what, _)| counts(what.as_str()));
        counted.find_map(|(_, failure)| Some(printable(failure.as_deref()?, MESSAGE_BYTES_MAX)))
    }

    /// What passed before must have been tried again, and have passed.
    pub(super) fn require_as_good_as(&self, before: &Self) -> anyhow::Result<()> {
        if let Some(text) = self.failure(|what| before.has_passed(what)) {
            bail!(text);
        }
        match before
            .0
            .keys()
            .find(|what| before.has_passed(what) && !self.has_passed(what))
        {
            Some(what) => bail!("the trial of the pod's {what} is no longer possible"),
            None => Ok(()),
        }
    }
}

/// A running trial pod.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Subject {
    pub uid: String,
    /// The address and the node port of its Service, unless a policy or quota has refused that.
    pub service: Option<(IpAddr, u16)>,
}

/// What the kubelet has given a container, with the host's paths.
#[derive(Debug, PartialEq)]
struct Given {
    network: PathBuf,
    resolver: PathBuf,
    credentials: Option<PathBuf>,
    api: Option<SocketAddr>,
}

impl Given {
    /// Reads the OCI specifications of a sandbox and of its container.
    fn of(sandbox: &Value, container: &Value) -> Option<Self> {
        let find = |list: &Value, key: &str, wanted: &str, field: &str| {
            let found = list.as_array()?.iter().find(|one| one[key] == wanted)?;
            found[field].as_str().map(PathBuf::from)
        };
        let mounted = |place: &str| find(&container["mounts"], "destination", place, "source");
        let variable = |prefix: &str| {
            let mut all = container["process"]["env"].as_array()?.iter();
            all.find_map(|one| one.as_str()?.strip_prefix(prefix).map(str::to_owned))
        };
        let host = variable("KUBERNETES_SERVICE_HOST=").and_then(|text| text.parse::<IpAddr>().ok());
        let port = variable("KUBERNETES_SERVICE_PORT=").and_then(|text| text.parse::<u16>().ok());
        Some(Self {
            network: find(&sandbox["linux"]["namespaces"], "type", "network", "path")?,
            resolver: mounted(RESOLVER_FILE)?,
            credentials: mounted(CREDENTIALS_DIR),
            api: host.zip(port).map(SocketAddr::from),
        })
    }
}

/// Nothing is found if the runtime at `socket` does not show the pod's files and network.
pub(super) async fn run(socket: &str, subject: &Subject) -> Findings {
    let tried = async {
        let [sandbox, container] =
            cri::specifications(socket, super::trial_pod::NAMESPACE, &subject.uid).await?;
        let given = Given::of(&sandbox, &container).context("the runtime does not show the pod's files")?;
        let own = Vec::from_iter(keelson_base::host::addresses()?.iter().map(|own| own.ip));
        let service = subject.service;
        tokio::task::spawn_blocking(move || try_all(&given, service, &own)).await?
    };
    tried.await.unwrap_or_else(|error| {
        tracing::warn!(error = describe(&error), "cannot act as the trial pod");
        Findings::default()
    })
}

fn try_all(given: &Given, service: Option<(IpAddr, u16)>, own: &[IpAddr]) -> anyhow::Result<Findings> {
    let (pod, began) = (Namespace::open(&given.network)?, Instant::now());
    let any: IpAddr = match service {
        Some((IpAddr::V6(_), _)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let listener = pod.enter(|| TcpListener::bind((any, PORT)))??;
    listener.set_nonblocking(true)?;
    let mut findings = Findings::default();
    loop {
        if !findings.has_passed(NAMES) {
            findings.note(NAMES, pod.enter(|| resolve_short_name(given))?);
        }
        if !findings.has_passed(API) {
            findings.note(API, pod.enter(|| call_api(given))?);
        }
        if let Some(service) = service.filter(|_| !findings.has_passed(SERVICE)) {
            findings.note(SERVICE, reach(&listener, service, own));
        }
        if findings.failure(|_| true).is_none() || began.elapsed() >= LIMIT {
            return Ok(findings);
        }
        std::thread::sleep(RECHECK);
    }
}

/// The values of a keyword in a resolver file.
fn values<'a>(resolver: &'a str, keyword: &str) -> Vec<&'a str> {
    let lines = resolver.lines().map(str::split_whitespace);
    lines
        .filter_map(|mut words| (words.next()? == keyword).then_some(words))
        .flatten()
        .collect()
}

fn resolve_short_name(given: &Given) -> anyhow::Result<()> {
    let text = files::read(&given.resolver)?;
    let (servers, domains) = (values(&text, "nameserver"), values(&text, "search"));
    let is_ipv6 = given.api.is_some_and(|api| api.is_ipv6());
    // Resolvers use three servers, and the cluster's three domains come first.
    let mut addresses = servers
        .iter()
        .take(3)
        .filter_map(|server| server.parse::<IpAddr>().ok());
    let is_resolved = addresses.any(|server| {
        domains.iter().take(3).any(|domain| {
            let name = format!("{SHORT_NAME}.{}.", domain.trim_end_matches('.'));
            resolve((server, DNS_PORT).into(), &name, is_ipv6, ATTEMPT_LIMIT).is_ok()
        })
    });
    ensure!(
        is_resolved,
        "the pod does not resolve {SHORT_NAME} at {} with the search list '{}'; check the kubelet's clusterDNS and \
         clusterDomain",
        servers.join(", "),
        domains.join(" ")
    );
    Ok(())
}

fn call_api(given: &Given) -> anyhow::Result<()> {
    let dir = given
        .credentials
        .as_ref()
        .context("the pod gets no service account token")?;
    let address = given.api.context("the pod is not told the address of the API")?;
    let call = || {
        // Unlike the client's own connection, this one is dropped if no rule translates the address.
        connect(address, ATTEMPT_LIMIT)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let answer =
            runtime.block_on(async { tokio::time::timeout(API_LIMIT, get_versions(address, dir)).await });
        answer.context("no response")?
    };
    let status =
        call().with_context(|| format!("the pod does not reach the API at {address} with its CA"))?;
    ensure!(
        status != http::StatusCode::UNAUTHORIZED,
        "the API server rejects the pod's token; check api-audiences and the service-account flags"
    );
    ensure!(
        !status.is_server_error(),
        "the API server answers the pod with {status}"
    );
    Ok(())
}

async fn get_versions(address: SocketAddr, credentials: &Path) -> anyhow::Result<http::StatusCode> {
    let mut config = kube::Config::new(format!("https://{address}").parse()?);
    let authorities = keelson_base::tls::load_certs(&credentials.join("ca.crt"))?;
    config.root_cert = Some(authorities.iter().map(|cert| cert.to_vec()).collect());
    let token = files::read(&credentials.join("token"))?;
    let request =
        http::Request::get("/api").header(http::header::AUTHORIZATION, format!("Bearer {}", token.trim()));
    let client = keelson_client::connect_config(config, "kubeadm")?;
    Ok(client.send(request.body(Vec::new().into())?).await?.status())
}

/// Connects from the host. Any of its addresses may serve the node port, since `nodePortAddresses` chooses among them.
fn reach(
    listener: &TcpListener,
    (cluster_ip, node_port): (IpAddr, u16),
    own: &[IpAddr],
) -> anyhow::Result<()> {
    let arrives = |to: SocketAddr| connect(to, ATTEMPT_LIMIT).is_ok_and(|_open| listener.accept().is_ok());
    let mut own = own
        .iter()
        .filter(|ip| !ip.is_loopback() && ip.is_ipv6() == cluster_ip.is_ipv6());
    // The node port comes first. Until kube-proxy has its rules, the Service's address would follow the default route.
    ensure!(
        own.any(|ip| arrives((*ip, node_port).into())),
        "the node port {node_port} leads to the pod at none of this node's addresses; check kube-proxy, its \
         nodePortAddresses, and the controller of EndpointSlices"
    );
    let address = SocketAddr::new(cluster_ip, PORT);
    ensure!(
        arrives(address),
        "the Service at {address} does not lead to the pod; check kube-proxy"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use serde_json::json;

    use super::*;

    #[test]
    fn uses_what_the_kubelet_has_given_the_container() {
        let sandbox =
            json!({"linux": {"namespaces": [{"type": "pid"}, {"type": "network", "path": "/run/netns/a"}]}});
        let container = json!({
            "process": {"env": ["KUBERNETES_SERVICE_PORT_HTTPS=1", "KUBERNETES_SERVICE_PORT=443",
                "KUBERNETES_SERVICE_HOST=192.0.2.1"]},
            "mounts": [
                {"destination": RESOLVER_FILE, "source": "/a"}, {"destination": CREDENTIALS_DIR, "source": "/b"},
            ],
        });
        let expected = Given {
            network: "/run/netns/a".into(),
            resolver: "/a".into(),
            credentials: Some("/b".into()),
            api: "192.0.2.1:443".parse().ok(),
        };
        assert_eq!(Given::of(&sandbox, &container), Some(expected));
        assert_eq!(Given::of(&Value::Null, &container), None);
    }

    #[test]
    fn reads_the_servers_and_the_search_list() {
        let text = "search a.svc.b svc.b\n# nameserver c\nnameserver 192.0.2.10\n\noptions ndots:5\n";
        assert_eq!(values(text, "search"), ["a.svc.b", "svc.b"]);
        assert_eq!(values(text, "nameserver"), ["192.0.2.10"]);
    }

    #[test]
    fn earlier_failure_does_not_hide_a_new_one() {
        let findings = |api: anyhow::Result<()>| {
            let mut findings = Findings::default();
            findings.note(NAMES, Err(anyhow!("no DNS")));
            findings.note(API, api);
            findings
        };
        let before = findings(Ok(()));
        findings(Ok(())).require_as_good_as(&before).unwrap();
        let error = findings(Err(anyhow!("rejected"))).require_as_good_as(&before);
        assert_eq!(error.unwrap_err().to_string(), "rejected");
        Findings::default().require_as_good_as(&before).unwrap_err();
    }

    #[test]
    fn node_port_that_no_address_serves_is_a_failure() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap();
        let error = reach(&listener, (own.ip(), own.port()), &[own.ip()]).unwrap_err();
        assert!(error.to_string().contains("nodePortAddresses"), "{error}");
    }
}
