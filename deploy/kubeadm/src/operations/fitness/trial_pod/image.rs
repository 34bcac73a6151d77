//! Finds the sandbox image among a runtime's images.

/// `tags` say whether their image is pinned, as a runtime's sandbox image is. The `packaged` name comes after the other
/// pinned ones, because only nodes that lacked the sandbox image have it.
pub(super) fn choose<'a>(tags: impl Iterator<Item = (&'a str, bool)>, packaged: &'a str) -> &'a str {
    let (mut pinned, mut unpinned, mut has_packaged) = (Vec::new(), None, false);
    for (tag, is_pinned) in tags {
        if tag == packaged {
            has_packaged = true;
        } else if is_pinned {
            pinned.push(tag);
        } else if tag.contains("/pause:") {
            unpinned = Some(tag);
        }
    }
    let sole = pinned.first().copied().filter(|_| pinned.len() == 1);
    let named = pinned.iter().copied().find(|tag| tag.contains("/pause"));
    named
        .or(has_packaged.then_some(packaged))
        .or(unpinned)
        .or(sole)
        .unwrap_or(packaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chooses_an_image_that_the_runtime_has() {
        let (packaged, sandbox, other) = ("own/pause:1", "k8s/pause:3", "tenant/pause:1");
        for (tags, expected) in [
            (vec![(other, false), ("dns:1", true), (sandbox, true)], sandbox),
            (vec![(packaged, true), (sandbox, true)], sandbox),
            (vec![(other, false), (packaged, false)], packaged),
            (vec![("dns:1", true), (sandbox, false)], sandbox),
            (vec![("web:1", false), ("sandbox:1", true)], "sandbox:1"),
            (vec![("dns:1", true), ("sandbox:1", true)], packaged),
        ] {
            assert_eq!(choose(tags.iter().copied(), packaged), expected, "{tags:?}");
        }
    }
}
