//! Sets of completion indexes, stored as ranges and written as `1,3-5,7`.

use std::collections::BTreeMap;
use std::fmt;

/// First and last index of each range. Ranges neither overlap nor touch.
#[derive(Clone, Debug, Default)]
pub(super) struct Indexes(BTreeMap<i32, i32>);

impl Indexes {
    /// Parses the text form. Malformed items and indexes from `completions` on are dropped: a Job may shrink.
    pub(super) fn parse(text: Option<&str>, completions: i32) -> Self {
        let mut indexes = Self::default();
        for part in text.unwrap_or_default().split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            if let (Ok(first), Ok(last)) = (first.parse::<i32>(), last.parse::<i32>())
                && first <= last
                && first < completions
            {
                indexes.insert_range(first, last.min(completions - 1));
            }
        }
        indexes
    }

    pub(super) fn insert(&mut self, index: i32) {
        self.insert_range(index, index);
    }

    fn insert_range(&mut self, mut first: i32, mut last: i32) {
        while let Some((&start, &end)) = self.0.range(..=last.saturating_add(1)).next_back()
            && end >= first - 1
        {
            self.0.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
        self.0.insert(first, last);
    }

    /// The last index of the range that contains `index`.
    pub(super) fn end_of_range(&self, index: i32) -> Option<i32> {
        let (_, last) = self.0.range(..=index).next_back()?;
        (*last >= index).then_some(*last)
    }

    pub(super) fn contains(&self, index: i32) -> bool {
        self.end_of_range(index).is_some()
    }

    pub(super) fn count(&self) -> i32 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    /// The number of indexes in both sets.
    pub(super) fn count_common(&self, other: &Self) -> i32 {
        let overlaps = self.0.iter().flat_map(|(first, last)| {
            let touching = other
                .0
                .range(..=*last)
                .rev()
                .take_while(move |(_, end)| *end >= first);
            touching.map(move |(start, end)| last.min(end) - first.max(start) + 1)
        });
        overlaps.sum()
    }
}

impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |(first, last): (&i32, &i32)| match last - first {
            0 => first.to_string(),
            1 => format!("{first},{last}"),
            _ => format!("{first}-{last}"),
        };
        f.write_str(&self.0.iter().map(text).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Indexes {
        Indexes::parse(Some(text), i32::MAX)
    }

    #[test]
    fn text_round_trips() {
        for text in ["", "0", "1,3-5,7", "0,1", "2-9", "0-2000000000"] {
            assert_eq!(parse(text).to_string(), text);
        }
        assert_eq!(parse("0-1").to_string(), "0,1");
    }

    #[test]
    fn insert_joins_neighbouring_ranges() {
        let mut indexes = parse("1,3-5,7");
        indexes.insert(2);
        assert_eq!(indexes.to_string(), "1-5,7");
        assert_eq!(indexes.count_common(&parse("0-2,5-9")), 4);
    }
}
