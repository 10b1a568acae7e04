//! What the programs print: one result in each line, with a tab between its name and its value.

use std::collections::BTreeMap;

/// The value of a result that only the other side has.
const MISSING: &str = "(none)";
/// How many characters of a value are shown.
const SHOWN: usize = 240;

/// The results of one side, in their order.
#[derive(Debug, Default)]
pub(super) struct Results(Vec<(String, String)>);

/// One result on both sides.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pair<'a> {
    pub(super) what: &'a str,
    pub(super) original: &'a str,
    pub(super) ours: &'a str,
}

impl Results {
    #[cfg(test)]
    pub(super) fn of(printed: &str) -> Self {
        let mut results = Self::default();
        results.add("", printed);
        results
    }

    /// Adds what a program has printed, with a prefix for each name. A line without a tab is a name without a value.
    pub(super) fn add(&mut self, prefix: &str, printed: &str) {
        for line in printed.lines() {
            let (what, value) = line.split_once('\t').unwrap_or((line, ""));
            self.0.push((format!("{prefix}{what}"), value.to_owned()));
        }
    }

    /// Pairs the results by name, so that one that is missing shifts no others. Those of one name are paired in order.
    pub(super) fn pair_with<'a>(&'a self, ours: &'a Self) -> Vec<Pair<'a>> {
        let mut left: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (what, value) in ours.0.iter().rev() {
            left.entry(what).or_default().push(value);
        }
        let mut pairs = Vec::new();
        for (what, original) in &self.0 {
            let ours = left.get_mut(what.as_str()).and_then(Vec::pop);
            pairs.push(Pair {
                what,
                original,
                ours: ours.unwrap_or(MISSING),
            });
        }
        for (what, values) in left {
            pairs.extend(values.into_iter().rev().map(|ours| Pair {
                what,
                original: MISSING,
                ours,
            }));
        }
        pairs
    }
}

impl Pair<'_> {
    /// The two values, or of long ones the part in which they begin to differ.
    pub(super) fn excerpts(&self) -> (String, String) {
        let both = self.original.chars().zip(self.ours.chars());
        let common = both.take_while(|(one, other)| one == other).count();
        let is_far = common > SHOWN / 2 && self.original != self.ours;
        let skipped = if is_far { common - SHOWN / 4 } else { 0 };
        let excerpt = |value: &str| {
            let mut rest = value.chars().skip(skipped);
            let shown = String::from_iter(rest.by_ref().take(SHOWN));
            let dots = |is_cut| if is_cut { "..." } else { "" };
            format!("{}{shown}{}", dots(is_far), dots(rest.next().is_some()))
        };
        (excerpt(self.original), excerpt(self.ours))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_paired_by_name_and_order() {
        let original = Results::of("a\t1\nb\t2\na\t3\n");
        let ours = Results::of("a warning\na\t1\na\t4\na\t5\n");
        let pairs = original.pair_with(&ours);
        let pairs = Vec::from_iter(pairs.iter().map(|it| [it.what, it.original, it.ours]));
        let expected = [
            ["a", "1", "1"],
            ["b", "2", MISSING],
            ["a", "3", "4"],
            ["a", MISSING, "5"],
            ["a warning", MISSING, ""],
        ];
        assert_eq!(pairs, expected);
    }

    #[test]
    fn long_values_are_shown_where_they_differ() {
        let [original, ours] = ["x", "y"].map(|it| format!("{0}{it}{0}", "ä".repeat(1000)));
        let pair = Pair {
            what: "long",
            original: &original,
            ours: &ours,
        };
        let (original, ours) = pair.excerpts();
        assert!(original.contains("äxä") && ours.contains("äyä"));
        assert_eq!(ours.chars().count(), SHOWN + 6);
    }
}
