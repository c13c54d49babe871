//! "Did you mean" suggestions by edit distance.

use alloc::vec::Vec;

/// Longer input gets no suggestion, which bounds the cost.
const WORD_BYTES_MAX: usize = 64;

/// Returns the candidate closest to `word`, if at most a third of the characters differ.
pub fn nearest<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    if word.len() > WORD_BYTES_MAX {
        return None;
    }
    let max_distance = word.len().div_ceil(3);
    // Cheap prefilter: one request can contain thousands of unknown keys.
    let plausible = candidates.filter(|candidate| distance_min(word, candidate) <= max_distance);
    let (distance, best) = plausible.map(|candidate| (distance(word, candidate), candidate)).min()?;
    if distance <= max_distance { Some(best) } else { None }
}

/// A lower bound on [`distance`] in linear time: the bytes of the longer word that the other lacks.
fn distance_min(a: &str, b: &str) -> usize {
    let mut unmatched = [0_u8; 256];
    for byte in a.bytes() {
        unmatched[usize::from(byte)] += 1;
    }

    let mut common = 0;
    for byte in b.bytes() {
        if unmatched[usize::from(byte)] > 0 {
            unmatched[usize::from(byte)] -= 1;
            common += 1;
        }
    }
    a.len().max(b.len()) - common
}

/// Levenshtein distance over bytes.
fn distance(a: &str, b: &str) -> usize {
    let mut above: Vec<usize> = (0..=b.len()).collect();
    for (row, left) in a.bytes().enumerate() {
        let mut diagonal = above[0];
        above[0] = row + 1;
        for (column, right) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(left != right);
            diagonal = above[column + 1];
            above[column + 1] = replaced.min(diagonal + 1).min(above[column] + 1);
        }
    }
    above[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levenshtein_distance() {
        assert_eq!(distance("", "abc"), 3);
        assert_eq!(distance("kitten", "sitting"), 3);
        assert_eq!(distance("node.id", "node.id"), 0);
    }

    #[test]
    fn only_close_matches_are_suggested() {
        let words = ["num.partitions", "node.id", "log.retention.ms"];
        assert_eq!(nearest("num.partition", words.into_iter()), Some("num.partitions"));
        assert_eq!(nearest("log.retension.ms", words.into_iter()), Some("log.retention.ms"));
        assert_eq!(nearest("colour", words.into_iter()), None);
    }
}
