//! Reads command lines as lists of flags, and merges such lists.

use super::Arg;

impl Arg {
    #[doc(hidden)]
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            value: value.into(),
        }
    }
}

/// The value of a flag. Of several with that name, the last counts.
pub fn flag_value<'a>(flags: &'a [Arg], name: &str) -> Option<&'a str> {
    Some(&flags.iter().rfind(|flag| flag.name == name)?.value)
}

/// Reads `--name=value`, `--name value` and `--name`, also with one dash or none. Each flag comes with its first word.
pub fn split_flags<W: AsRef<str>>(words: impl IntoIterator<Item = W>) -> Vec<(W, Arg)> {
    let (mut words, mut flags) = (words.into_iter().peekable(), Vec::new());
    while let Some(first) = words.next() {
        let word = first.as_ref().trim_start_matches('-');
        let next = words.next_if(|next| !word.contains('=') && !next.as_ref().starts_with('-'));
        let (name, value) = word
            .split_once('=')
            .unwrap_or((word, next.as_ref().map_or("true", AsRef::as_ref)));
        let flag = Arg::new(name, value);
        flags.push((first, flag));
    }
    flags
}

pub fn parse_flags(words: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Arg> {
    split_flags(words).into_iter().map(|(_, flag)| flag).collect()
}

/// The given flags replace those of the same name, and may repeat.
pub fn merge_flags(flags: &mut Vec<Arg>, given: Vec<Arg>) {
    flags.retain(|old| given.iter().all(|new| new.name != old.name));
    flags.extend(given);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_each_form_of_a_flag() {
        let flags = parse_flags(["--a=b=c", "--switch", "--d", "e", "-v=2", "--empty=", "--last"]);
        let expected = [
            "--a=b=c",
            "--switch=true",
            "--d=e",
            "--v=2",
            "--empty=",
            "--last=true",
        ];
        assert_eq!(super::super::with_extra_args(Vec::new(), &flags), expected);
    }
}
