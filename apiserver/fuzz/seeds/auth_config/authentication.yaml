apiVersion: apiserver.config.k8s.io/v1
kind: AuthenticationConfiguration
jwt:
- issuer:
    url: https://issuer.test
    audiences: [cluster, other]
    audienceMatchPolicy: MatchAny
  claimValidationRules:
  - claim: hd
    requiredValue: example.test
  - expression: claims.exp - claims.nbf <= 3600
    message: lifetime too long
  claimMappings:
    username: {claim: email, prefix: ""}
    groups: {expression: 'claims.roles.split(",")'}
    uid: {claim: sub}
    extra:
    - key: example.test/tenant
      valueExpression: claims.?tenant.orValue("")
  userValidationRules:
  - expression: "user.groups.all(group, !group.startsWith('system:'))"
    message: reserved group
anonymous:
  enabled: true
  conditions:
  - path: /livez
