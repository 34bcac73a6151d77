//! Holds one namespace at or over every limit of the add-ons, and measures what another notices.
//!
//! It runs in the network namespace of a node with all add-ons, whose log shipper sends to OpenSearch.

mod excess;

use std::convert::Infallible;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use http::Request;
use kube::Client;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use super::{median, processes, seconds};
use excess::{INGRESSES, PODS, SECRETS, SERVICES, SLICES};

const NOISY: &str = "noisy";
const QUIET: &str = "quiet";
const TARGET: Duration = Duration::from_secs(1);
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
const SITES: usize = 20;
const LINES: u64 = 5000;
/// The manual's table of add-ons, with their units and memory bounds.
const MANUAL: &str = include_str!("../../../docs/reference/addons.md");

/// Options of the tenant benchmark.
#[derive(Args, Clone, Debug)]
pub struct Options {
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: PathBuf,
    /// The node's address
    #[arg(long)]
    node_ip: IpAddr,
    /// A PEM certificate and its key, for the Secrets
    #[arg(long, num_args = 2, required = true)]
    certificate: Vec<PathBuf>,
    /// OpenSearch's port on loopback
    #[arg(long, default_value_t = 9200)]
    opensearch_port: u16,
}

/// Prints the figures. Fails if one misses its target.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let client = keelson_client::connect(Some(&options.kubeconfig), "bench").await?;
    for name in [NOISY, QUIET] {
        create(
            &client,
            "api/v1/namespaces",
            "",
            json!({"metadata": {"name": name}}),
        )
        .await?;
    }
    let backend = TcpListener::bind((options.node_ip, 0)).await?;
    let endpoint = json!({"addresses": [options.node_ip]});
    let slice = excess::slice("web", "web", backend.local_addr()?.port(), vec![endpoint]);
    tokio::spawn(serve(backend));
    create(&client, SERVICES, QUIET, excess::service("web", 1)).await?;
    create(&client, SLICES, QUIET, slice).await?;
    let alone = time_sites(&client, "alone").await?;
    exceed_limits(&client, &options.certificate).await?;
    let measure = async {
        create(
            &client,
            PODS,
            QUIET,
            excess::pod("counter", &format!("seq {LINES}; sleep 600")),
        )
        .await?;
        let beside = time_sites(&client, "beside").await?;
        let arrived = wait(async || Ok(stored_lines(options.opensearch_port).await? >= LINES)).await;
        anyhow::Ok((beside, arrived))
    };
    let (beside, arrived) = tokio::select! {
        measured = measure => measured?,
        Err(error) = keep_changing(&client) => return Err(error),
    };
    let slowest = beside.iter().max().copied().unwrap_or_default();
    for (title, times) in [("alone", alone), ("beside the noisy namespace", beside)] {
        let longest = seconds(times.iter().max().copied().unwrap_or_default());
        println!(
            "{SITES} new Ingresses served, {title}: median {} s, slowest {longest} s",
            seconds(median(times))
        );
    }
    let stored = stored_lines(options.opensearch_port).await?;
    println!("log lines in OpenSearch: {stored} of {LINES}");
    let recovered = make_room(&client).await?;
    println!(
        "the noisy namespace is served again {} s after it made room",
        seconds(recovered)
    );
    let excessive = print_memory()?;
    arrived?;
    ensure!(
        stored == LINES && slowest < TARGET && excessive == 0,
        "a target was missed"
    );
    Ok(())
}

async fn send(
    client: &Client,
    method: &str,
    path: &str,
    namespace: &str,
    body: Value,
) -> anyhow::Result<Value> {
    let path = format!("/{}", path.replace("{}", namespace));
    let kind = if method == "PATCH" {
        "application/merge-patch+json"
    } else {
        "application/json"
    };
    let request = Request::builder()
        .method(method)
        .uri(&path)
        .header("content-type", kind);
    let body = if body.is_null() {
        Vec::new()
    } else {
        serde_json::to_vec(&body)?
    };
    // Without the object, which may be large.
    let accept = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
    let request = if method == "GET" {
        request
    } else {
        request.header("accept", accept)
    };
    let response = client.request(request.body(body)?).await;
    response.with_context(|| format!("{method} {path}"))
}

async fn create(client: &Client, path: &str, namespace: &str, object: Value) -> anyhow::Result<()> {
    send(client, "POST", path, namespace, object).await.map(drop)
}

/// Returns the time until `condition` holds.
async fn wait(condition: impl AsyncFn() -> anyhow::Result<bool>) -> anyhow::Result<Duration> {
    let began = Instant::now();
    while !condition().await? {
        ensure!(began.elapsed() < WAIT_TIMEOUT, "timed out");
        sleep((began.elapsed() / 20).clamp(Duration::from_millis(10), Duration::from_secs(3))).await;
    }
    Ok(began.elapsed())
}

async fn exceed_limits(client: &Client, certificate: &[PathBuf]) -> anyhow::Result<()> {
    let [certificate, key] = [0, 1].map(|at| std::fs::read_to_string(&certificate[at]));
    let (certificate, key) = (certificate?, key?);
    let noise = excess::pod("noise", "while seq 200; do sleep 0.5; done");
    let objects = (excess::services().map(|one| (SERVICES, one)))
        .chain(excess::slices().map(|one| (SLICES, one)))
        .chain(excess::secrets(&certificate, &key).map(|one| (SECRETS, one)))
        .chain(excess::ingresses().map(|one| (INGRESSES, one)))
        .chain([(PODS, noise)]);
    // One at a time, so that their ages are in this order.
    for (path, object) in objects {
        create(client, path, NOISY, object).await?;
    }
    let missing = async || {
        let events = "api/v1/namespaces/{}/events";
        let events = send(client, "GET", events, NOISY, Value::Null).await?;
        let messages = events["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|event| event["message"].as_str());
        let limits = messages.filter_map(|text| text.split_once("its limit of ")?.1.split_once(' '));
        let units = Vec::from_iter(limits.map(|(_, unit)| unit.split('.').next().unwrap_or(unit)));
        anyhow::Ok(Vec::from_iter(
            excess::REFUSALS.into_iter().filter(|unit| !units.contains(unit)),
        ))
    };
    if wait(async || Ok(missing().await?.is_empty())).await.is_err() {
        bail!("no event reports the limits on {:?}", missing().await?);
    }
    println!(
        "events in namespace {NOISY} report {} exceeded limits",
        excess::REFUSALS.len()
    );
    Ok(())
}

/// Makes the add-ons compile new expressions, list the namespace again and see new label keys, every second.
async fn keep_changing(client: &Client) -> anyhow::Result<Infallible> {
    let mut round = 0;
    loop {
        round += 1;
        let pause = sleep(Duration::from_secs(1));
        send(
            client,
            "PATCH",
            &format!("{INGRESSES}/a-expressions"),
            NOISY,
            excess::expressions(round),
        )
        .await?;
        send(
            client,
            "PATCH",
            &format!("{PODS}/noise"),
            NOISY,
            excess::new_labels(round),
        )
        .await?;
        create(client, INGRESSES, NOISY, excess::site("z", "z.noisy.test", "web")).await?;
        send(client, "DELETE", &format!("{INGRESSES}/z"), NOISY, Value::Null).await?;
        pause.await;
    }
}

/// For each new Ingress, the time from sending it to the API server until the proxy serves it.
async fn time_sites(client: &Client, prefix: &str) -> anyhow::Result<Vec<Duration>> {
    let mut times = Vec::new();
    for number in 0..SITES {
        let (host, began) = (format!("{prefix}-{number}.quiet.test"), Instant::now());
        create(client, INGRESSES, QUIET, excess::site(&host, &host, "web")).await?;
        // The proxy opens its port only once the first Ingress exists.
        if prefix == "alone" && number == 0 {
            wait(async || Ok(TcpStream::connect(("127.0.0.1", 80)).await.is_ok())).await?;
        }
        wait(async || Ok(get(80, &host, "/").await?.ends_with("served"))).await?;
        times.push(began.elapsed());
        sleep(Duration::from_millis(if prefix == "alone" { 100 } else { 1300 })).await;
    }
    Ok(times)
}

/// Deletes the Ingresses that fill the cache, and waits for one that was created behind them.
async fn make_room(client: &Client) -> anyhow::Result<Duration> {
    create(client, INGRESSES, NOISY, excess::site("z", "z.noisy.test", "web")).await?;
    let names = (0..60).map(|number| format!("e-{number:02}"));
    for name in names.chain((1990..2000).map(|number| format!("d-{number:04}"))) {
        send(
            client,
            "DELETE",
            &format!("{INGRESSES}/{name}"),
            NOISY,
            Value::Null,
        )
        .await?;
    }
    // Its Service has no endpoints.
    wait(async || Ok(get(80, "z.noisy.test", "/").await?.contains(" 503 "))).await
}

async fn serve(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        _ = stream.read(&mut [0; 4096]).await;
        _ = stream
            .write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 6\r\n\r\nserved")
            .await;
    }
}

/// The whole response of a server on loopback.
async fn get(port: u16, host: &str, path: &str) -> anyhow::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", port)).await?, String::new());
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())
        .await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

async fn stored_lines(port: u16) -> anyhow::Result<u64> {
    let response = get(
        port,
        "localhost",
        "/keelson-*/_count?q=kubernetes.pod_name.keyword:counter",
    )
    .await?;
    let (_, body) = response
        .split_once("\r\n\r\n")
        .context("OpenSearch's response has no body")?;
    Ok(serde_json::from_str::<Value>(body)?["count"]
        .as_u64()
        .unwrap_or_default())
}

/// Returns the number of add-ons that exceeded their bound.
fn print_memory() -> anyhow::Result<usize> {
    let running = processes::in_this_network()?;
    let (_, section) = MANUAL
        .split_once("\n## Memory\n")
        .context("the manual states no memory bounds")?;
    let rows = section.lines().take_while(|line| !line.starts_with('#'));
    println!("{:26}{:>10}{:>10}", "add-on", "peak MiB", "bound");
    let mut excessive = 0;
    for row in rows.filter(|line| line.starts_with("| `")) {
        let cells = Vec::from_iter(row.split('|').map(|cell| cell.trim_matches([' ', '`'])));
        let (unit, bound): (_, u64) = (cells[1], cells[2].trim_end_matches(" MiB").parse()?);
        // The ingress's proxy and controller are one program, and each has this bound.
        let own = running
            .iter()
            .filter(|(_, command)| command[0].ends_with(&format!("/{unit}")));
        let peaks: Vec<u64> = own.map(|(pid, _)| peak_mib(*pid)).collect::<Result<_, _>>()?;
        let peak = peaks
            .into_iter()
            .max()
            .with_context(|| format!("{unit} does not run"))?;
        println!("{unit:26}{peak:>10}{bound:>10}");
        excessive += usize::from(peak > bound);
    }
    Ok(excessive)
}

fn peak_mib(pid: u32) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    let kib: u64 = peak.context("the process has no peak memory")?.parse()?;
    Ok(kib.div_ceil(1024))
}
