//! The text of a failed `kms-providers` check. Upstream numbers the plugins in the order of the configuration.

use crate::Error;

/// `None` if every plugin is healthy.
pub(crate) fn describe(results: impl Iterator<Item = Result<(), Error>>) -> Option<String> {
    let failures: Vec<(usize, Error)> = results
        .enumerate()
        .filter_map(|(index, result)| Some((index, result.err()?)))
        .collect();
    let is_single = failures.len() == 1;
    let texts = failures.iter().map(|(index, error)| match error {
        Error::Kms { name, problem } if is_single => {
            format!("kms-provider-{index}: {problem} (KMS provider {name})")
        }
        Error::Kms { name, problem } => format!(
            "kms-provider-{index}: failed to perform status section of the healthz check \
             for KMS Provider {name}, error: {problem}"
        ),
        other => format!("kms-provider-{index}: {other}"),
    });
    let text = texts.collect::<Vec<_>>().join(", ");
    match failures.len() {
        0 => None,
        1 => Some(text),
        _ => Some(format!("[{text}]")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_every_unhealthy_plugin() {
        let down = |name: &str| Error::Kms {
            name: name.to_owned(),
            problem: "sealed".to_owned(),
        };
        assert_eq!(describe([Ok(())].into_iter()), None);
        let one = describe([Ok(()), Err(down("b"))].into_iter()).unwrap();
        assert_eq!(one, "kms-provider-1: sealed (KMS provider b)");
        let both = describe([Err(down("a")), Err(down("b"))].into_iter()).unwrap();
        assert!(both.starts_with("[kms-provider-0: "), "{both}");
        assert!(both.contains(" a, error: sealed, kms-provider-1: "), "{both}");
    }
}
