//! Completion indexes of an Indexed Job: ranges such as `0,2-5,9` in the status, and each pod's annotation and label.

use std::collections::BTreeMap;
use std::fmt;

use isopod_spec::helpers;
use k8s_openapi::api::core::v1::Pod;

/// Pod annotation and label with the completion index.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// A pod's completion index.
pub(super) fn of(pod: &Pod) -> Option<i32> {
    helpers::annotation(&pod.metadata, INDEX)?.parse().ok().filter(|index| *index >= 0)
}

/// A set of indexes, stored as ranges because a few bytes of a spec may name two billion.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Indexes {
    /// Maps the start of each range to its inclusive end. Ranges neither overlap nor touch.
    ranges: BTreeMap<i32, i32>,
}

impl Indexes {
    /// Parses ranges, skipping anything malformed or not below `count`.
    pub(super) fn parse(text: &str, count: i32) -> Indexes {
        let ranges = text.split(',').filter_map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some((first.parse().ok()?, last.parse::<i32>().ok()?.min(count.saturating_sub(1))))
        });
        let mut indexes = Indexes::default();
        ranges.filter(|(first, last)| first <= last).for_each(|(first, last)| indexes.add(first, last));
        indexes
    }

    pub(super) fn insert(&mut self, index: i32) {
        self.add(index, index);
    }

    fn add(&mut self, mut first: i32, mut last: i32) {
        while let Some((&from, &to)) = self.ranges.range(..=last.saturating_add(1)).next_back()
            && to >= first - 1
        {
            self.ranges.remove(&from);
            (first, last) = (first.min(from), last.max(to));
        }
        self.ranges.insert(first, last);
    }

    /// The end of the range that contains `index`, if any.
    pub(super) fn end_of(&self, index: i32) -> Option<i32> {
        self.ranges.range(..=index).next_back().map(|(_, last)| *last).filter(|last| *last >= index)
    }

    pub(super) fn contains(&self, index: i32) -> bool {
        self.end_of(index).is_some()
    }

    pub(super) fn len(&self) -> usize {
        self.ranges.iter().map(|(first, last)| length(*first, *last)).sum()
    }

    /// The size of the intersection.
    pub(super) fn shared_with(&self, other: &Indexes) -> usize {
        let within = |(&first, &last): (&i32, &i32)| {
            let met = other.ranges.range(..=last).rev().take_while(move |(_, to)| **to >= first);
            met.map(move |(from, to)| length(first.max(*from), last.min(*to)))
        };
        self.ranges.iter().flat_map(within).sum()
    }
}

fn length(first: i32, last: i32) -> usize {
    last.abs_diff(first) as usize + 1
}

/// Two consecutive indexes are listed individually; longer runs are written as `first-last`.
impl fmt::Display for Indexes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.ranges.iter().map(|(first, last)| match last - first {
            0 => first.to_string(),
            1 => format!("{first},{last}"),
            _ => format!("{first}-{last}"),
        });
        f.write_str(&parts.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_written_and_read_back() {
        for (indexes, text) in [
            (vec![], ""),
            (vec![3], "3"),
            (vec![1, 0], "0,1"),
            (vec![0, 2, 1, 4, 7, 10, 8, 9, 8], "0-2,4,7-10"),
        ] {
            let mut set = Indexes::default();
            indexes.into_iter().for_each(|index| set.insert(index));
            assert_eq!(set.to_string(), text);
            assert_eq!(Indexes::parse(text, 11), set, "{text}");
        }
        assert_eq!(Indexes::parse("0-4000000000,x,5-,2-1", 3).to_string(), "");
        assert_eq!(Indexes::parse("1-900,x", 3).to_string(), "1,2");
    }

    #[test]
    fn two_billion_numbers_are_counted_as_one_range() {
        let (all, some) = (Indexes::parse("5-2147483646", i32::MAX), Indexes::parse("1,3-6,9", i32::MAX));
        assert_eq!((all.len(), all.shared_with(&some), some.shared_with(&all)), (2_147_483_642, 3, 3));
        assert!(all.contains(5) && !all.contains(4) && !some.contains(7));
    }
}
