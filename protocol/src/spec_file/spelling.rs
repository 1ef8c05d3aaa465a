//! Suggestions for misspelled keys and values.

/// The known word that looks most like `word`, if one does.
pub(super) fn nearest<'w>(word: &str, known: impl Iterator<Item = &'w str>) -> Option<String> {
    // A word much longer than any of ours is no slip of the finger, and the measure takes the square of its length.
    let word: String = word.chars().take(40).collect::<String>().to_lowercase();
    known
        .map(|candidate| (likeness(&word, &candidate.to_lowercase()), candidate))
        .filter(|(likeness, _)| *likeness >= ALIKE)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, candidate)| candidate.to_owned())
}

/// From 0 to 1. One slip always counts as alike: the measure is too strict with words of two or three letters.
fn likeness(word: &str, candidate: &str) -> f64 {
    let likeness = strsim::jaro_winkler(word, candidate);
    if strsim::damerau_levenshtein(word, candidate) <= 1 { likeness.max(ALIKE) } else { likeness }
}

/// Words less alike than this do not look alike to a person.
const ALIKE: f64 = 0.8;
