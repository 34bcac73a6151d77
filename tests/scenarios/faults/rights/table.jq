# Renders the RBAC rights of each identity in docs/reference/api-rights.md. The input is a list of all roles and bindings.
# $kubelet_client holds the subjects in the API server's kubelet client certificate.

def addon($name; $user): {title: "\($name) on control nodes", subjects: ["User \($user)"]};
def worker($name): {title: "\($name) on workers", subjects: ["User keelson:\($name):w", "Group keelson:\($name)"]};
def identities: [
  {title: "Anonymous", subjects: ["User system:anonymous", "Group system:unauthenticated"]},
  {title: "Every authenticated user", subjects: ["Group system:authenticated"]},
  {title: "Pod", subjects: ["Group system:serviceaccounts", "Group system:serviceaccounts:default", "ServiceAccount default/default"]},
  {title: "Bootstrap token", subjects: ["Group system:bootstrappers", "Group system:bootstrappers:kubeadm:default-node-token"]},
  {title: "Kubelet, besides the Node authorizer's rules", subjects: ["User system:node:w", "Group system:nodes"]},
  {title: "API server's kubelet client", subjects: ($kubelet_client | split("\n"))},
  {title: "Agent and commands on control nodes, with keelson-agent.conf", subjects: ["User keelson-agent:c", "Group keelson:agents"]},
  worker("kube-proxy", "network", "cluster-dns", "ingress", "load-balancer", "local-storage", "logs", "metrics", "dashboard"),
  addon("kube-proxy"; "system:kube-proxy"),
  {title: "ingress on control nodes, as the proxy", subjects: ["User keelson:ingress-proxy"]},
  (("network", "cluster-dns", "ingress", "load-balancer", "local-storage", "logs", "metrics", "dashboard") as $name
    | addon($name; "keelson:\($name)"))
];

# One {scope, verb, target} for each right in a role.
def rights($scope):
  .rules[]? | .verbs[] as $verb
  # This group reuses the names of core resources.
  | (if .apiGroups == ["metrics.k8s.io"] then ".metrics.k8s.io" else "" end) as $group
  | (.nonResourceURLs[]?, (.resources[]? as $resource | "\($resource)\($group)\(":" + .resourceNames[]? // "")"))
  | {$scope, $verb, target: .};

def granted($objects; $subjects):
  $objects[] | select(any(.subjects[]?; "\(.kind) \((.namespace // empty | . + "/") // "")\(.name)" | IN($subjects[]))) as $binding
  | $objects[] | select(.kind == $binding.roleRef.kind and .metadata.name == $binding.roleRef.name)
  | select(.kind == "ClusterRole" or .metadata.namespace == $binding.metadata.namespace)
  | rights($binding.metadata.namespace // "");

def section($title):
  select(length > 0) | $title,
  (group_by([.scope, .target]) | map(.[0] + {verb: (map(.verb) | unique | join(" "))}) | group_by([.scope, .verb])[]
    | "  \(.[0].verb)\(if .[0].scope == "" then "" else " in " + .[0].scope end): \(map(.target) | join(" "))");

# Other scenarios may have left bindings in their own namespaces.
[.items[] | select(.metadata.namespace // "" | startswith("scn-") | not)] as $objects
| (identities[] as $who
    # Control nodes have the workers' rights too, so only the additional ones are listed.
    | ($who.title | capture("(?<name>.*) on control nodes").name // "") as $name
    | [granted($objects; $who.subjects)] - [granted($objects; ["Group keelson:\($name)"])]
    | section($who.title)),
  ([$objects[] | select(.metadata.labels // {} | has("kubernetes.io/bootstrapping") | not)
    | select(any(.metadata.labels // {} | keys[]; startswith("rbac.authorization.k8s.io/aggregate-to-"))) | rights("")]
    | section("Namespace administrator, besides Kubernetes' role admin"))
