//! Validates a JWT authenticator's specification and compiles its expressions.

use keelson_cel::Type;
use keelson_machinery::{FieldErrors, Path, names};

use super::{JwtAuthenticator, Rule, Source, spec};
use crate::authn::client_ca::ClientCa;
use crate::config_file::{Expression, Variable, conditions_warnings, repeats};

fn claims() -> Variable {
    Variable("claims", Type::map(Type::String, Type::Dyn))
}

fn user() -> Variable {
    let strings = || Type::list(Type::String);
    let fields = [
        ("username", Type::String),
        ("uid", Type::String),
        ("groups", strings()),
        ("extra", Type::map(Type::String, strings())),
    ];
    Variable("user", Type::object("kubernetes.UserInfo", fields))
}

impl JwtAuthenticator {
    /// The result may be used only if no error was recorded.
    pub(crate) fn compile(
        spec: &spec::Jwt,
        algorithms: &[String],
        path: &Path,
        errors: &mut FieldErrors,
    ) -> Option<Self> {
        validate_issuer(&spec.issuer, &path.child("issuer"), errors);
        let (mappings, at) = (&spec.claim_mappings, path.child("claimMappings"));
        if mappings.username.claim.is_empty() && mappings.username.expression.is_empty() {
            errors.required(&at.child("username"), "claim or expression is required");
        }
        for (field, mapping) in [("username", &mappings.username), ("groups", &mappings.groups)] {
            if !mapping.claim.is_empty() && mapping.prefix.is_none() {
                let detail = "prefix is required when claim is set. It can be set to an empty string to \
                    disable prefixing";
                errors.required(&at.child(field).child("prefix"), detail);
            }
        }
        if mappings.uid.prefix.is_some() {
            errors.forbidden(&at.child("uid").child("prefix"), "uid takes no prefix");
        }
        validate_email_use(spec, &at.child("username").child("expression"), errors);
        let user_rules = spec
            .user_validation_rules
            .iter()
            .enumerate()
            .filter_map(|(index, rule)| {
                let at = path.child("userValidationRules").index(index).child("expression");
                Some(Rule {
                    expression: user().condition(&rule.expression, &at, errors)?,
                    message: rule.message.clone(),
                })
            });
        let required = spec
            .claim_validation_rules
            .iter()
            .filter(|rule| !rule.claim.is_empty());
        Some(Self {
            issuer: spec.issuer.clone(),
            algorithms: algorithms.to_vec(),
            user_rules: user_rules.collect(),
            required_claims: required
                .map(|rule| (rule.claim.clone(), rule.required_value.clone()))
                .collect(),
            claim_rules: claim_rules(
                &spec.claim_validation_rules,
                &path.child("claimValidationRules"),
                errors,
            ),
            groups: source(&mappings.groups, &at.child("groups"), errors),
            uid: source(&mappings.uid, &at.child("uid"), errors),
            extra: extra(&mappings.extra, &at.child("extra"), errors),
            username: source(&mappings.username, &at.child("username"), errors)?,
        })
    }

    /// Each warning begins with the path of a field.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let issuer = &self.issuer;
        let mut warnings = repeats("issuer.audiences", issuer.audiences.iter().map(String::as_str));
        for (field, url) in [("url", &issuer.url), ("discoveryURL", &issuer.discovery_url)] {
            if has_invalid_port(url) {
                warnings.push(format!("issuer.{field}: {url:?} has an invalid port"));
            }
        }
        for (list, rules) in [
            ("claimValidationRules", &self.claim_rules),
            ("userValidationRules", &self.user_rules),
        ] {
            warnings.extend(conditions_warnings(
                list,
                rules.iter().map(|rule| &rule.expression),
            ));
        }
        warnings
    }
}

fn has_invalid_port(url: &str) -> bool {
    let authority = url
        .parse::<http::Uri>()
        .ok()
        .and_then(|url| url.into_parts().authority);
    authority.is_some_and(|authority| {
        authority.port().is_none() && authority.as_str().trim_end_matches(':') != authority.host()
    })
}

fn validate_issuer(issuer: &spec::Issuer, path: &Path, errors: &mut FieldErrors) {
    validate_url(&issuer.url, &path.child("url"), errors);
    if !issuer.discovery_url.is_empty() {
        let (url, at) = (issuer.discovery_url.as_str(), path.child("discoveryURL"));
        validate_url(url, &at, errors);
        if url.trim_end_matches('/') == issuer.url.trim_end_matches('/') {
            errors.invalid(&at, url, "discoveryURL must be different from URL");
        }
    }
    if issuer.audiences.is_empty() || issuer.audiences.iter().any(String::is_empty) {
        errors.required(
            &path.child("audiences"),
            "at least one audience is required, and none may be empty",
        );
    }
    let policy = issuer.audience_match_policy.as_str();
    if policy != "MatchAny" && (issuer.audiences.len() > 1 || !policy.is_empty()) {
        errors.not_supported(&path.child("audienceMatchPolicy"), policy, &["MatchAny"]);
    }
    if !issuer.certificate_authority.is_empty()
        && let Err(error) = ClientCa::from_pem(issuer.certificate_authority.as_bytes())
    {
        errors.invalid(
            &path.child("certificateAuthority"),
            "<omitted>",
            error.to_string(),
        );
    }
    if !issuer.egress_selector_type.is_empty() {
        errors.forbidden(
            &path.child("egressSelectorType"),
            "egress selection is not supported",
        );
    }
}

fn validate_url(text: &str, path: &Path, errors: &mut FieldErrors) {
    let problem = match text.parse::<http::Uri>() {
        _ if text.is_empty() => return errors.required(path, ""),
        Err(_) => "must be a valid URL",
        Ok(url)
            if url
                .authority()
                .is_some_and(|authority| authority.as_str().contains('@')) =>
        {
            return errors.invalid(path, "<omitted>", "URL must not contain a username or password");
        }
        Ok(url) if url.scheme_str() != Some("https") => "URL scheme must be https",
        Ok(url) if url.query().is_some() => "URL must not contain a query",
        Ok(_) if text.contains('#') => "URL must not contain a fragment",
        Ok(_) => return,
    };
    errors.invalid(path, text, problem);
}

/// An address that the issuer has not verified could be anyone's, so the configuration must address that case.
fn validate_email_use(spec: &spec::Jwt, path: &Path, errors: &mut FieldErrors) {
    let selects = |expression: &str, claim: &str| {
        let expression = expression.replace(".?", ".");
        let mut after = expression.split("claims.").skip(1);
        after.any(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next() == Some(claim))
    };
    let username = &spec.claim_mappings.username.expression;
    let extra = spec
        .claim_mappings
        .extra
        .iter()
        .map(|extra| &extra.value_expression);
    let rules = spec.claim_validation_rules.iter().map(|rule| &rule.expression);
    let is_checked = extra
        .chain(rules)
        .chain([username])
        .any(|expression| selects(expression, "email_verified"));
    // A nested field of that name is not the variable.
    if selects(
        &username.replace(".claims.", ".").replace(".?claims.", "."),
        "email",
    ) && !is_checked
    {
        let detail = "claims.email_verified must be used in claimMappings.username.expression or \
            claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is \
            used in claimMappings.username.expression";
        errors.invalid(path, username.as_str(), detail);
    }
}

fn claim_rules(rules: &[spec::ClaimRule], path: &Path, errors: &mut FieldErrors) -> Vec<Rule> {
    let mut compiled = Vec::new();
    for (index, rule) in rules.iter().enumerate() {
        let at = path.index(index);
        match (rule.claim.as_str(), rule.expression.as_str()) {
            ("", "") => errors.required(&at, "claim or expression is required"),
            ("", _) if !rule.required_value.is_empty() => {
                errors.forbidden(
                    &at.child("requiredValue"),
                    "requiredValue can't be set when expression is set",
                );
            }
            ("", source) => {
                let expression = claims().condition(source, &at.child("expression"), errors);
                compiled.extend(expression.map(|expression| Rule {
                    expression,
                    message: rule.message.clone(),
                }));
            }
            (_, "") if !rule.message.is_empty() => {
                errors.forbidden(&at.child("message"), "message can't be set when claim is set");
            }
            (claim, "") if rules[..index].iter().any(|other| other.claim == claim) => {
                errors.duplicate(&at.child("claim"), claim)
            }
            (_, "") => {}
            (claim, _) => errors.invalid(&at, claim, "claim and expression can't both be set"),
        }
    }
    compiled
}

fn source(mapping: &spec::Mapping, path: &Path, errors: &mut FieldErrors) -> Option<Source> {
    match (mapping.claim.as_str(), mapping.expression.as_str()) {
        ("", "") => None,
        (name, "") => Some(Source::Claim {
            name: name.to_owned(),
            prefix: mapping.prefix.clone().unwrap_or_default(),
        }),
        ("", source) => {
            if let Some(prefix) = mapping.prefix.as_deref() {
                errors.invalid(
                    &path.child("prefix"),
                    prefix,
                    "prefix can't be set when expression is set",
                );
            }
            let expression = claims().expression(source, &path.child("expression"), errors)?;
            Some(Source::Expression(Box::new(expression)))
        }
        _ => {
            errors.invalid(path, "", "claim and expression can't both be set");
            None
        }
    }
}

fn extra(
    mappings: &[spec::ExtraMapping],
    path: &Path,
    errors: &mut FieldErrors,
) -> Vec<(String, Expression)> {
    let mut compiled = Vec::new();
    for (index, mapping) in mappings.iter().enumerate() {
        let (key, at) = (mapping.key.as_str(), path.index(index).child("key"));
        let domain = format!(".{}", key.split('/').next().unwrap_or_default());
        if let Err((_, detail)) = names::is_domain_prefixed_path(key) {
            errors.invalid(&at, key, detail);
        } else if key != key.to_lowercase() {
            errors.invalid(&at, key, "must be lowercase");
        } else if domain.ends_with(".k8s.io") || domain.ends_with(".kubernetes.io") {
            errors.invalid(
                &at,
                key,
                "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use",
            );
        } else if mappings[..index].iter().any(|other| other.key == key) {
            errors.duplicate(&at, key);
        }
        let expression = claims().expression(
            &mapping.value_expression,
            &path.index(index).child("valueExpression"),
            errors,
        );
        compiled.extend(expression.map(|expression| (key.to_owned(), expression)));
    }
    compiled
}
