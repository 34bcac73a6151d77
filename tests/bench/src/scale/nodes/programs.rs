//! What the programs of a default worker ask of the API server. Each has its own connection and identity.
//!
//! `tests/system/machines/simulated-worker.sh` fails when this table differs from a real worker.

/// As `keelson_client` asks for objects.
const LEAN: &str = "application/json;drop=metadata.managedFields,application/json";
const WHOLE: &str = "application/json";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1;drop=metadata.managedFields,\
    application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

pub const NODES_GROUP: &str = "system:nodes";

const OWN_NODE: &str = "/api/v1/nodes?fieldSelector=metadata.name%3D{node}";
const SERVICES: &str = "/api/v1/services?";
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices?";

/// The path of one object of kube-system.
macro_rules! system {
    ($resource:literal, $name:literal) => {
        concat!(
            "/api/v1/namespaces/kube-system/",
            $resource,
            "?fieldSelector=metadata.name%3D",
            $name
        )
    };
}

pub struct Program {
    pub group: &'static str,
    pub role: Role,
    pub watches: &'static [Watched],
}

/// What a program does beside its watches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Kubelet,
    Agent,
    /// It connects as `keelson_client::connect_node_program` does.
    AddOn,
}

#[derive(Clone, Copy)]
pub struct Watched {
    /// It has a query, in which `{node}` stands for the node's name.
    pub path: &'static str,
    pub accept: &'static str,
    /// Whether it asks the server to leave out heartbeats.
    pub is_relevant_only: bool,
}

pub const fn lean(path: &'static str) -> Watched {
    Watched {
        path,
        accept: LEAN,
        is_relevant_only: false,
    }
}

pub const fn whole(path: &'static str) -> Watched {
    Watched {
        accept: WHOLE,
        ..lean(path)
    }
}

const fn relevant(path: &'static str) -> Watched {
    Watched {
        is_relevant_only: true,
        ..lean(path)
    }
}

impl Program {
    pub fn user(&self, node: &str) -> String {
        match self.role {
            Role::Kubelet | Role::Agent => format!("system:node:{node}"),
            Role::AddOn => format!("{}:{node}", self.group),
        }
    }
}

/// It also watches its pods, and their ConfigMaps.
pub static KUBELET: Program = Program {
    group: NODES_GROUP,
    role: Role::Kubelet,
    watches: &[lean(OWN_NODE), lean(SERVICES)],
};

pub static OTHERS: [Program; 7] = [
    Program {
        group: NODES_GROUP,
        role: Role::Agent,
        watches: &[
            whole(OWN_NODE),
            // One task applies the add-ons, and another the switch of the pod network.
            whole(system!("configmaps", "keelson-addons")),
            whole(system!("configmaps", "keelson-addons")),
            whole(system!("configmaps", "keelson-control-nodes")),
            whole(system!("configmaps", "keelson-image-offers")),
            whole(system!("secrets", "keelson-registries")),
        ],
    },
    Program {
        group: "keelson:kube-proxy",
        role: Role::AddOn,
        watches: &[
            lean("/api/v1/services?labelSelector=%21service.kubernetes.io%2Fservice-proxy-name"),
            lean(
                "/apis/discovery.k8s.io/v1/endpointslices?labelSelector=\
                 %21service.kubernetes.io%2Fservice-proxy-name%2C%21service.kubernetes.io%2Fheadless",
            ),
            lean(OWN_NODE),
        ],
    },
    Program {
        group: "keelson:network",
        role: Role::AddOn,
        watches: &[
            relevant("/api/v1/nodes?"),
            relevant("/apis/networking.k8s.io/v1/networkpolicies?"),
        ],
    },
    Program {
        group: "keelson:cluster-dns",
        role: Role::AddOn,
        watches: &[
            lean(SERVICES),
            lean(SLICES),
            lean("/api/v1/namespaces?"),
            whole(system!("configmaps", "kube-dns")),
        ],
    },
    Program {
        group: "keelson:load-balancer",
        role: Role::AddOn,
        watches: &[relevant(SERVICES)],
    },
    Program {
        group: "keelson:local-storage",
        role: Role::AddOn,
        watches: &[lean("/api/v1/persistentvolumes?")],
    },
    Program {
        group: "keelson:ingress",
        role: Role::AddOn,
        watches: &[
            lean(system!("configmaps", "keelson-ingress")),
            lean("/api/v1/namespaces/keelson-ingress/configmaps?"),
            lean("/api/v1/namespaces/keelson-ingress/secrets?"),
            lean("/apis/networking.k8s.io/v1/ingressclasses?"),
            lean("/apis/networking.k8s.io/v1/ingresses?"),
            lean(SERVICES),
            lean(SLICES),
            Watched {
                accept: METADATA,
                ..lean("/apis/apiextensions.k8s.io/v1/customresourcedefinitions?")
            },
        ],
    },
];
