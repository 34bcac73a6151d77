//! Preemption by the whole loop, against a mock API server and a mock extender. Nodes have four cores.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::*;
use crate::cache::observed::Observed;
use crate::framework::args::Args;
use crate::framework::profile::{Defaults, Profile};
use crate::queue::Backoff;

/// The method, path and body of a request.
type Write = (http::Method, String, Value);

fn scheduler() -> Scheduler {
    let profile = Profile::new("default-scheduler", &Defaults, Args::default());
    Scheduler::new(vec![profile], Backoff::default())
}

fn api_pod(name: &str, cores: &str, priority: i32, node: Option<&str>) -> Value {
    let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cores}}}]);
    json!({"metadata": {"name": name, "namespace": "default", "uid": name, "resourceVersion": "1"},
        "spec": {"containers": containers, "priority": priority, "nodeName": node}})
}

fn page(items: &[Value], token: &str) -> Value {
    json!({"metadata": {"resourceVersion": "1", "continue": token}, "items": items})
}

/// An API server with the nodes `a` and `b`.
struct Mock {
    /// Pages of pods, the next one last. The watch of pods expires while any are left.
    pages: Mutex<Vec<Value>>,
    writes: mpsc::UnboundedSender<Write>,
    synced: Arc<AtomicBool>,
}

impl Mock {
    async fn answer(&self, request: http::Request<Body>) -> Value {
        let (head, body) = request.into_parts();
        let (path, query) = (head.uri.path(), head.uri.query().unwrap_or_default());
        if head.method != http::Method::GET {
            let body = body.collect().await.unwrap().to_bytes();
            let body = serde_json::from_slice(&body).unwrap_or_default();
            _ = self.writes.send((head.method, path.to_owned(), body));
            return json!({});
        }
        if query.contains("watch=true") {
            if path != "/api/v1/pods" || self.pages.lock().is_empty() {
                return std::future::pending().await;
            }
            while !self.synced.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            let status = json!({"status": "Failure", "reason": "Expired", "message": "too old", "code": 410});
            return json!({"type": "ERROR", "object": status});
        }
        if query.contains("continue=") {
            // Gives the scheduler the chance to act on the earlier page.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let node =
            |name| json!({"metadata": {"name": name}, "status": {"allocatable": {"cpu": "4", "pods": "9"}}});
        match path {
            "/api/v1/nodes" => page(&["a", "b"].map(node), ""),
            "/api/v1/pods" => self.pages.lock().pop().unwrap(),
            _ => page(&[], ""),
        }
    }
}

/// Runs the loop until it makes a write that `is_awaited` accepts.
async fn first_write(
    mut pages: Vec<Value>,
    extender: Option<Value>,
    is_awaited: fn(&Write) -> bool,
) -> Write {
    keelson_base::tls::install_provider();
    let (mut context, (writes, mut written)) = (Refusing::new().await.context, mpsc::unbounded_channel());
    pages.reverse();
    let mock = Arc::new(Mock {
        pages: Mutex::new(pages),
        writes,
        synced: context.synced.clone(),
    });
    let server = tower::service_fn(move |request| {
        let mock = mock.clone();
        async move {
            let body = format!("{}\n", mock.answer(request).await);
            http::Response::builder().body(Body::from(body.into_bytes()))
        }
    });
    context.client = Client::new(server, "default");
    let configs = Vec::from_iter(extender.map(object));
    context.extenders = Arc::new(Extenders::new(&configs, context.client.clone()).await.unwrap());
    let awaited = async {
        loop {
            let write = written.recv().await.unwrap();
            if is_awaited(&write) {
                return write;
            }
        }
    };
    tokio::select! {
        () = run(scheduler(), context, async {}, Shutdown::default()) => unreachable!("nothing stops the loop"),
        write = awaited => write,
    }
}

/// The configuration of an extender that always gives this response to `verb`.
async fn extender(verb: &str, response: Value) -> Value {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let body = response.to_string();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            stream.read_line(&mut String::new()).await.unwrap();
            let head = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}",
                body.len()
            );
            stream
                .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
                .await
                .unwrap();
            _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    });
    json!({"urlPrefix": url, verb: "verb", "nodeCacheCapable": true})
}

/// The status that the first attempt writes for the pod `urgent`.
async fn first_status(pods: &[Value], extender: Value) -> Value {
    let is_status = |write: &Write| write.1.ends_with("/urgent/status");
    first_write(vec![page(pods, "")], Some(extender), is_status)
        .await
        .2["status"]
        .take()
}

/// Without an extender, `urgent` preempts on `a`.
fn two_candidates() -> [Value; 3] {
    [
        api_pod("low", "4", 0, Some("a")),
        api_pod("medium", "4", 1, Some("b")),
        api_pod("urgent", "4", 100, None),
    ]
}

fn approval(node: &str, victims: &[&str]) -> Value {
    let pods = Vec::from_iter(victims.iter().map(|uid| json!({"UID": uid})));
    json!({"NodeNameToMetaVictims": {node: {"Pods": pods, "NumPDBViolations": 0}}})
}

#[tokio::test]
async fn does_not_preempt_while_pods_are_listed_again() {
    let low = api_pod("low", "4", 0, Some("b"));
    let pages = vec![
        page(&[api_pod("old", "4", 100, Some("a")), low.clone()], ""),
        page(&[api_pod("new", "4", 100, None)], "more"),
        page(&[low], ""),
    ];
    let (_, path, body) = first_write(pages, None, |_| true).await;
    assert!(path.ends_with("/new/binding"), "{path} {body}");
    assert_eq!(body["target"]["name"], "a");
}

#[tokio::test]
async fn keeps_waiting_for_victims_unless_an_extender_calls_the_node_unresolvable() {
    let [_, medium, mut urgent] = two_candidates();
    urgent["status"] = json!({"nominatedNodeName": "a"});
    let mut victim = api_pod("victim", "0", 0, Some("a"));
    victim["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"});
    victim["status"] = json!({"conditions": [condition]});
    let pods = [victim, medium, urgent];
    for (list, ending) in [
        ("FailedNodes", "a terminating pod on the nominated node."),
        ("FailedAndUnresolvableNodes", "on node b, preempting 1 victims"),
    ] {
        let extender = extender("filterVerb", json!({list: {"a": "the device is in use"}})).await;
        let status = first_status(&pods, extender).await;
        let message = status["conditions"][0]["message"].as_str().unwrap();
        assert!(message.ends_with(ending), "{message}");
    }
}

#[tokio::test]
async fn extender_decides_among_the_candidates() {
    for (response, ignorable, node, reason) in [
        (approval("b", &["medium"]), false, Some("b"), "Unschedulable"),
        (json!({"NodeNameToMetaVictims": {}}), false, None, "Unschedulable"),
        (approval("b", &[]), true, None, "Unschedulable"),
        (approval("b", &[]), false, None, "SchedulerError"),
        (approval("b", &["low"]), false, None, "SchedulerError"),
        (approval("b", &["low"]), true, Some("a"), "Unschedulable"),
    ] {
        let mut extender = extender("preemptVerb", response.clone()).await;
        extender["ignorable"] = ignorable.into();
        let status = first_status(&two_candidates(), extender).await;
        let found = (
            status["nominatedNodeName"].as_str(),
            status["conditions"][0]["reason"].as_str(),
        );
        assert_eq!(found, (node, Some(reason)), "{response} {ignorable}");
    }
}

#[tokio::test]
async fn counts_a_victim_whose_wait_is_cancelled() {
    let (registry, (sender, mut receiver)) = (Registry::default(), mpsc::channel(1));
    let mut context = Refusing::new().await.context;
    context.metrics = Metrics::new(&registry);
    let mut driver = Driver::new(scheduler(), context, sender);
    let [low, _, urgent] = two_candidates();
    let node = Observed::Node(Box::new(crate::testing::node("a", "{}")));
    for event in [node, Observed::Pod(object(low)), Observed::Pod(object(urgent))] {
        driver.scheduler.observe(event, 0);
    }
    let reservation = Reservation {
        node: "a".into(),
        node_labels: Default::default(),
        volumes: Vec::new(),
        devices: Vec::new(),
        volume_timeout: Duration::ZERO,
        device_timeout: Duration::ZERO,
    };
    let permits = driver.context.volume_waits.clone();
    let waiter = driver.waits.add(&pod("low", "{}"), &reservation, permits);
    assert!(driver.decide_one().await);
    receiver.recv().await.unwrap();
    assert!(!waiter.signals.end_wait(), "the wait is cancelled");
    assert!(registry.render().contains("preemption_victims_sum 1"));
}
