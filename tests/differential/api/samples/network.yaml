# Services and networking.
Service: {spec: &service {selector: {app: a}, ports: [{port: 80}]}}
Service/headless: {$focus: /spec, spec: {clusterIP: None}}
Service/external: {$focus: /spec, spec: {type: ExternalName, externalName: a.example}}
Service/node-port:
  $focus: /spec
  spec:
    type: NodePort
    clusterIP: 10.96.0.20
    sessionAffinity: ClientIP
    sessionAffinityConfig: {clientIP: {timeoutSeconds: 1}}
    ports: [{name: a, port: 80, nodePort: 30010}, {name: b, port: 80, protocol: UDP, nodePort: 30010}]
Service/balancer:
  spec: {<<: *service, type: LoadBalancer, externalTrafficPolicy: Local, loadBalancerClass: a}
  status: &balancer {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}
Endpoints: {subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]}
EndpointSlice: {addressType: IPv4, endpoints: [{addresses: [192.0.2.1]}], ports: [{port: 80}]}
EndpointSlice/ipv6: {$focus: /endpoints/0/addresses, addressType: IPv6, endpoints: [{addresses: ["2001:db8::2"]}]}
EndpointSlice/names: {$focus: /endpoints/0/addresses, addressType: FQDN, endpoints: [{addresses: [a.example]}]}
Ingress:
  metadata: {annotations: {kubernetes.io/ingress.class: other}}
  spec:
    defaultBackend: {resource: {kind: A, name: a}}
    tls: [{hosts: [a.example], secretName: a}]
    rules: [{host: a.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}]}}]
  status: *balancer
IngressClass: {spec: {controller: example.com/b, parameters: {kind: A, name: a, scope: Namespace, namespace: a}}}
NetworkPolicy:
  spec:
    podSelector: {matchLabels: {app: a}}
    ingress: [{ports: [{port: 80, endPort: 90}], from: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}}]}]
    egress: [{to: [{podSelector: {}}]}]
IPAddress: {metadata: {name: 192.0.2.1}, spec: {parentRef: {group: example.com, resource: things, name: a}}}
ServiceCIDR: {spec: {cidrs: [10.96.128.0/24]}}
