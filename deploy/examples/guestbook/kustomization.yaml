# A guestbook: kubectl apply -k deploy/examples/guestbook. See docs/start/tutorial.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [store.yaml, frontend.yaml, ingress.yaml]
configMapGenerator:
  - {name: guestbook-frontend, files: [index.cgi=frontend.sh]}
  - {name: guestbook-store, files: [index.cgi=store.sh]}
