apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
  - resources: [secrets]
    providers:
      - aescbc:
          keys:
            - name: first
              secret: MDEyMzQ1Njc4OWFiY2RlZg==
      - identity: {}
  - resources: ["*.apps"]
    providers:
      - kms:
          apiVersion: v2
          name: plugin
          endpoint: unix:///run/kms.sock
          timeout: 3s
