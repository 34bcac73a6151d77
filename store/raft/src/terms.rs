//! The terms of the log's entries, in memory. Raft panics if it cannot learn one, so no disk read may be needed.

/// The first index and the term of each run of entries with one term. It grows by one for each leader in the log.
#[derive(Debug, Default)]
pub(crate) struct Terms(Vec<(u64, u64)>);

impl Terms {
    /// Finds the runs from `first` up to `last` by bisection, because terms never decrease.
    pub fn read<E>(first: u64, last: u64, term_at: impl Fn(u64) -> Result<u64, E>) -> Result<Self, E> {
        let (mut runs, mut next) = (Vec::new(), first);
        while next <= last {
            let term = term_at(next)?;
            runs.push((next, term));
            next += 1;
            let mut end = last + 1;
            while next < end {
                let middle = next + (end - next) / 2;
                if term_at(middle)? == term {
                    next = middle + 1;
                } else {
                    end = middle;
                }
            }
        }
        Ok(Self(runs))
    }

    /// Notes an entry, which replaces any from its index on.
    pub fn append(&mut self, index: u64, term: u64) {
        self.0.truncate(self.0.partition_point(|run| run.0 < index));
        if self.0.last().is_none_or(|run| run.1 != term) {
            self.0.push((index, term));
        }
    }

    /// Forgets the runs that end before `index`.
    pub fn compact(&mut self, index: u64) {
        self.0.drain(..self.runs_up_to(index).saturating_sub(1));
    }

    /// The term of an entry that is in the log.
    pub fn get(&self, index: u64) -> Option<u64> {
        Some(self.0[self.runs_up_to(index).checked_sub(1)?].1)
    }

    fn runs_up_to(&self, index: u64) -> usize {
        self.0.partition_point(|run| run.0 <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The terms of the entries from index 5 on.
    const LOG: [u64; 9] = [1, 1, 1, 2, 4, 4, 4, 4, 7];

    fn read(length: u64) -> Terms {
        let term_at = |index: u64| LOG.get(usize::try_from(index - 5).unwrap()).copied().ok_or(index);
        Terms::read(5, 4 + length, term_at).unwrap()
    }

    #[test]
    fn reads_the_term_of_every_entry() {
        for length in 0..=9 {
            let terms = read(length);
            assert_eq!(terms.get(4), None);
            for (index, term) in (5..5 + length).zip(LOG) {
                assert_eq!(terms.get(index), Some(term), "entry {index} of {length}");
            }
        }
    }

    #[test]
    fn append_replaces_conflicting_entries() {
        let mut terms = read(9);
        terms.append(10, 8);
        terms.append(11, 8);
        assert_eq!(terms.0, [(5, 1), (8, 2), (9, 4), (10, 8)]);
        terms.append(8, 1);
        assert_eq!(terms.0, [(5, 1)]);
    }

    #[test]
    fn compaction_keeps_the_run_of_its_index() {
        let mut terms = read(9);
        terms.compact(10);
        assert_eq!(terms.0, [(9, 4), (13, 7)]);
    }
}
