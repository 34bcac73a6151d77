//! Lists of completion indexes as text: `1,3-5,7`.

/// How many indexes the text names, all below `completions`.
pub fn count(text: &str, completions: i64) -> Result<i64, String> {
    let mut total = 0;
    let mut last = None;
    for part in text.split(',').filter(|_| !text.is_empty()) {
        let (first, end) = interval(part, completions)?;
        if let Some(last) = last.filter(|last| *last >= first) {
            return Err(not_increasing(last, first));
        }
        total += end - first + 1;
        last = Some(end);
    }
    Ok(total)
}

/// The first index that both name; parts that do not parse have none.
pub fn common(one: &str, other: &str, completions: i64) -> Option<i64> {
    let intervals = |text: &str| -> Vec<(i64, i64)> {
        let parts = text.split(',').filter(|_| !text.is_empty());
        parts
            .filter_map(|part| interval(part, completions).ok())
            .collect()
    };
    let (one, other) = (intervals(one), intervals(other));
    let (mut left, mut right) = (one.iter().peekable(), other.iter().peekable());
    while let (Some((a, a_end)), Some((b, b_end))) = (left.peek(), right.peek()) {
        if a <= b_end && b <= a_end {
            return Some(*a.max(b));
        }
        match a <= b {
            true => drop(left.next()),
            false => drop(right.next()),
        }
    }
    None
}

fn interval(part: &str, completions: i64) -> Result<(i64, i64), String> {
    let limits: Vec<&str> = part.split('-').collect();
    let index = |text: &str| match text.parse::<i64>() {
        Err(_) => Err(format!("cannot convert string to integer for index: {text:?}")),
        Ok(index) if index >= completions => Err(format!("too large index: {text:?}")),
        Ok(index) => Ok(index),
    };
    match limits[..] {
        [one] => index(one).map(|one| (one, one)),
        [first, last] => match (index(first)?, index(last)?) {
            (first, last) if first >= last => Err(not_increasing(first, last)),
            both => Ok(both),
        },
        _ => Err(format!(
            "the fragment {part:?} violates the requirement that an index interval can have at most two \
             parts separated by '-'"
        )),
    }
}

fn not_increasing(previous: i64, current: i64) -> String {
    format!("non-increasing order, previous: {previous}, current: {current}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_counted_or_refused() {
        assert_eq!(count("", 5), Ok(0));
        assert_eq!(count("0,2-4", 5), Ok(4));
        for (text, expected) in [
            ("0,5", "too large index: \"5\""),
            ("a", "cannot convert string to integer for index: \"a\""),
            ("0,", "cannot convert string to integer for index: \"\""),
            ("3-1", "non-increasing order, previous: 3, current: 1"),
            ("0-2,2", "non-increasing order, previous: 2, current: 2"),
        ] {
            assert_eq!(count(text, 5), Err(expected.to_owned()), "{text}");
        }
        assert!(count("1-2-3", 5).is_err_and(|error| error.contains("\"1-2-3\"")));
    }

    #[test]
    fn what_two_lists_share() {
        assert_eq!(common("0-2,5", "3,4", 9), None);
        assert_eq!(common("0-2,5-7", "3,6", 9), Some(6));
        assert_eq!(common("x,1", "1", 9), Some(1));
        assert_eq!(common("", "1", 9), None);
    }
}
