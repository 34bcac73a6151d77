apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
- type: Webhook
  name: guard
  webhook:
    timeout: 3s
    cacheUnauthorizedRequests: false
    subjectAccessReviewVersion: v1beta1
    matchConditionSubjectAccessReviewVersion: v1
    failurePolicy: Deny
    connectionInfo: {type: KubeConfigFile, kubeConfigFile: /etc/guard.conf}
    matchConditions:
    - expression: request.resourceAttributes.namespace == 'prod'
    - expression: has(request.resourceAttributes)
- type: RBAC
  name: rbac
