//! The sequence of actions for a seed.

use std::time::Duration;

use rand::Rng;
use serde_json::{Value, json};

use crate::objects::Kind;

pub const NAMESPACES: usize = 2;
/// Names per kind and namespace. Few, so that edits and deletions hit existing objects and names are reused.
const NAMES: usize = 3;
const COMPONENTS: [&str; 7] = [
    "kubelet",
    "kube-apiserver",
    "kube-store",
    "containerd",
    "kube-proxy",
    "kube-controller-manager",
    "kube-scheduler",
];

pub enum Action {
    Send(Request),
    Pause(Duration),
    Kill(&'static str),
}

pub struct Request {
    pub method: &'static str,
    pub path: String,
    pub body: Value,
}

impl Request {
    pub fn create(kind: Kind, namespace: usize, index: usize) -> Self {
        Self {
            method: "POST",
            path: kind.collection(Some(namespace)),
            body: kind.object(index),
        }
    }

    pub fn delete(kind: Kind, namespace: usize, index: usize, propagation: &str) -> Self {
        let body = json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": propagation});
        Self {
            method: "DELETE",
            path: kind.path(namespace, index),
            body,
        }
    }
}

/// `steps` requests at random intervals, with kills in between.
pub fn mixed(random: &mut impl Rng, steps: usize) -> Vec<Action> {
    let mut actions = Vec::new();
    for _ in 0..steps {
        actions.push(Action::Send(request(random)));
        actions.push(Action::Pause(Duration::from_millis(random.random_range(0..200))));
        if random.random_ratio(1, 40) {
            actions.push(Action::Kill(pick(random, &COMPONENTS)));
        }
    }
    actions
}

fn request(random: &mut impl Rng) -> Request {
    let (namespace, index) = (random.random_range(0..NAMESPACES), random.random_range(0..NAMES));
    let kind = pick(random, &Kind::NAMESPACED);
    match random.random_range(0..100) {
        // The first namespace stays, so that the load continues while others terminate.
        0..2 if namespace > 0 => Request::delete(Kind::Namespace, namespace, namespace, "Background"),
        0..8 => Request::create(Kind::Namespace, namespace, namespace),
        8..16 => Request::create(Kind::Volume, namespace, random.random_range(0..1000)),
        16..50 => Request::create(kind, namespace, index),
        50..78 => Request {
            method: "PATCH",
            path: kind.path(namespace, index),
            body: kind.edit(random),
        },
        _ => Request::delete(
            kind,
            namespace,
            index,
            pick(random, &["Background", "Foreground", "Orphan"]),
        ),
    }
}

fn pick<T: Copy>(random: &mut impl Rng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}
