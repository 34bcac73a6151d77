//! Reads the product's messages as an operator would. The campaign knows no repair command of its own.

/// The kubeadm commands that a message says to run.
///
/// Left out are those with a placeholder, and those for machines that are lost for good: the campaign loses none.
pub fn commands(message: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (start, _) in message.match_indices("kubeadm ") {
        let (before, rest) = message.split_at(start);
        let Some(quote) = before
            .chars()
            .next_back()
            .filter(|quote| ['\'', '`'].contains(quote))
        else {
            continue;
        };
        let clause = before
            .rsplit(['.', ';', '\n'])
            .next()
            .unwrap_or_default()
            .to_lowercase();
        let Some((command, _)) = rest.split_once(quote) else {
            continue;
        };
        let has_placeholder = command
            .split(' ')
            .any(|word| word.chars().all(|letter| letter.is_ascii_uppercase()));
        let is_instruction = clause.ends_with(&format!("run {quote}")) && !clause.contains("lost for good");
        if is_instruction && !has_placeholder {
            found.push(command.to_owned());
        }
    }
    found
}

/// The unit whose log a message refers to.
pub fn log(message: &str) -> Option<&str> {
    let (_, flags) = message.split_once("journalctl -")?;
    let (_, rest) = flags.split_once("u ")?;
    rest.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-')
        .next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_instructions() {
        assert_eq!(
            commands("no interface; restore it, or run 'kubeadm mend it' on that node"),
            ["kubeadm mend it"]
        );
        assert_eq!(
            commands("damaged. On a node set up by kubeadm, run `kubeadm mend --all`. Else"),
            ["kubeadm mend --all"]
        );
        assert_eq!(
            log("not running; see 'journalctl -u kube-store' on that node"),
            Some("kube-store")
        );
    }

    #[test]
    fn finds_the_unit_after_combined_flags() {
        assert_eq!(log("see 'journalctl -xeu kubelet'"), Some("kubelet"));
    }

    #[test]
    fn skips_mentions_placeholders_and_lost_machines() {
        for message in [
            "check its address ('kubeadm repair address')",
            "run 'kubeadm repair member --from ADDRESS'",
            "start the others, or if they are lost for good run 'kubeadm repair quorum'",
            "run 'kubeadm repair",
        ] {
            assert_eq!(commands(message), [""; 0], "{message}");
        }
    }
}
