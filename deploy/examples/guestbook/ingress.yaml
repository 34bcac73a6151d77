apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: guestbook
  annotations:
    ingress.keelson.io/proxy-body-size: 4k
spec:
  tls:
    - hosts: [guestbook.test]
      secretName: guestbook-tls
  rules:
    - host: guestbook.test
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: guestbook, port: {name: http}}
