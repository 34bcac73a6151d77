//! Which changes wake a refused pod, and in which order woken pods are served.

use super::*;
use crate::framework::plugins::pod_topology_spread::{HOSTNAME, ZONE};
use crate::limits::UNSCHEDULABLE_MAX;
use crate::model::terms::SpreadConstraint;
use crate::testing::object;

/// Random changes of a cluster with four nodes and ten pods.
struct Churn {
    world: World,
    state: u64,
    /// The pods as the API server has them.
    pods: HashMap<String, Value>,
    log: Vec<String>,
}

impl Churn {
    fn new(seed: u64) -> Self {
        let spread = json!({"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule"});
        let args = Args {
            default_constraints: Some(vec![SpreadConstraint::new(&object(spread), &Default::default())]),
            ..Args::default()
        };
        let profile = Profile::new("default-scheduler", &Defaults, args);
        let scheduler = Scheduler::new(vec![profile], Backoff::default());
        Self {
            world: World { scheduler, now: 0 },
            state: seed << 32,
            pods: HashMap::new(),
            log: Vec::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.state += 1;
        mixed(self.state) as usize % limit
    }

    fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())].clone()
    }

    fn labels(&mut self) -> Value {
        json!({"app": self.pick(&["a", "b"])})
    }

    fn pod_spec(&mut self) -> Value {
        let (selector, key) = (self.labels(), self.pick(&[ZONE, HOSTNAME]));
        let spread = json!([{"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": selector}, "nodeTaintsPolicy": self.pick(&["Honor", "Ignore"])}]);
        let disk = json!([{"name": "d", "iscsi": {"iqn": "disk", "readOnly": self.pick(&[true, false])}}]);
        let mut spec = self.pick(&[
            json!({}),
            affinity("podAffinity", selector.clone(), key),
            affinity("podAntiAffinity", selector, key),
            json!({"topologySpreadConstraints": spread}),
            json!({"volumes": disk}),
            json!({"nodeSelector": {ZONE: "x"}}),
        ]);
        spec["containers"] = cpu(self.pick(&["100m", "100m", "1", "3"]))["containers"].take();
        spec["containers"][0]["ports"] = json!([{"hostPort": self.pick(&[0, 0, 0, 80])}]);
        with(spec, "priority", json!(self.pick(&[0, 0, 5])))
    }

    fn see_pod(&mut self, name: &str, pod: Value) {
        self.log.push(pod.to_string());
        self.world.see(Observed::Pod(object(pod.clone())));
        self.pods.insert(name.to_owned(), pod);
    }

    fn remove_pod(&mut self, name: &str) {
        self.log.push(format!("{name} is gone"));
        self.pods.remove(name);
        self.world.see(Observed::PodGone(Uid(name.into())));
    }

    fn change_pod(&mut self) {
        let name = format!("p{}", self.below(10));
        let Some(mut pod) = self.pods.get(&name).cloned() else {
            let metadata =
                json!({"name": name, "namespace": "default", "uid": name, "labels": self.labels()});
            let pod = json!({"metadata": metadata, "spec": self.pod_spec()});
            return self.see_pod(&name, pod);
        };
        match self.below(3) {
            0 => return self.remove_pod(&name),
            1 => pod["metadata"]["labels"] = self.labels(),
            _ => pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"),
        }
        self.see_pod(&name, pod);
    }

    fn change_node(&mut self) {
        let name = format!("n{}", self.below(4));
        if self.below(4) == 0 {
            self.log.push(format!("{name} is gone"));
            return self.world.see(Observed::NodeGone(name.into()));
        }
        let taint = json!([{"key": "t", "effect": "NoSchedule"}]);
        let node = json!({
            "metadata": {"labels": {ZONE: self.pick(&["x", "y"])}},
            "spec": self.pick(&[json!({}), json!({}), json!({"taints": taint}), json!({"unschedulable": true})]),
            "status": {"allocatable": {"cpu": self.pick(&["2", "4"])}},
        });
        self.log.push(format!("{name} {node}"));
        self.world.see(Observed::Node(Box::new(node_with(&name, node))));
    }

    fn change_service(&mut self) {
        let labels = self.labels();
        let selector = self.pick(&[Some(Selector::from_map(Some(&object(labels)))), None]);
        self.log.push(format!("service {selector:?}"));
        let key = ("default".into(), "web".into());
        self.world
            .see(Observed::Object(ObjectChange::Selector("Service", key, selector)));
    }

    /// Carries out all decisions, and returns the pods that were placed or that preempted others.
    fn settle(&mut self) -> Vec<String> {
        let mut served = Vec::new();
        while let Some(decision) = self.world.scheduler.decide(self.world.now) {
            let name = decision.pod().name.to_string();
            match decision {
                Decision::Bind { node, .. } => {
                    let mut pod = self.pods[&name].clone();
                    pod["spec"]["nodeName"] = json!(node);
                    self.see_pod(&name, pod);
                }
                Decision::Refuse { victims, .. } if victims.is_empty() => continue,
                Decision::Refuse { victims, .. } => victims.iter().for_each(|pod| self.remove_pod(&pod.name)),
            }
            served.push(name);
        }
        served
    }
}

#[test]
fn slow_pass_finds_no_work_after_random_changes() {
    let mut failures = Vec::new();
    for seed in 0..100 {
        let mut churn = Churn::new(seed);
        for _ in 0..60 {
            match churn.below(10) {
                0 => churn.change_service(),
                1..=3 => churn.change_node(),
                _ => churn.change_pod(),
            }
            let last = churn.log.len() - 1;
            churn.settle();
            churn.world.now += UNSCHEDULABLE_MAX.as_millis() as Millis;
            let served = churn.settle();
            if !served.is_empty() {
                failures.push(format!("seed {seed}: {served:?} after {:?}", &churn.log[last..]));
                break;
            }
        }
    }
    assert_eq!(failures.first(), None, "{} seeds failed", failures.len());
}

#[test]
fn equal_pods_get_a_free_slot_in_order_of_arrival() {
    // The slot is freed during the pods' backoff, or after it.
    for pause in [1, 20_000] {
        let mut world = World::new(&[node("n", "{}")]);
        let arrivals = ["e", "b", "d", "a", "c"];
        for name in arrivals {
            world.pod(name, json!({}), cpu("4"));
        }
        let mut served = Vec::new();
        for _ in arrivals {
            let decisions = Vec::from_iter(std::iter::from_fn(|| world.scheduler.decide(world.now)));
            let bound = decisions.iter().find(|d| matches!(d, Decision::Bind { .. }));
            let pod = bound.unwrap().pod();
            served.push(pod.name.to_string());
            world.now += pause;
            world.see(Observed::PodGone(pod.uid.clone()));
        }
        assert_eq!(served, arrivals);
    }
}

#[test]
fn pods_woken_during_their_backoff_are_served_by_priority() {
    let mut world = World::new(&[]);
    for (name, priority) in [("low", 0), ("high", 5)] {
        world.pod(name, json!({}), with(cpu("4"), "priority", json!(priority)));
        world.decide().unwrap();
        world.now += 100;
    }
    world.see(Observed::Node(Box::new(node("n", "{}"))));
    let first = world.scheduler.decide(world.now).unwrap();
    assert_eq!(&*first.pod().name, "high");
}
