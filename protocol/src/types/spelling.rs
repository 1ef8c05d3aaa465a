//! Finds the known word that a misspelled word resembles.

/// The known word that looks most like `word`, if one does.
pub fn nearest<'w>(word: &str, known: impl Iterator<Item = &'w str>) -> Option<String> {
    // Cuts the word to 40 characters, because the comparison takes quadratic time. A longer word is no typo of a known
    // key anyway.
    let word: String = word.chars().take(40).collect::<String>().to_lowercase();
    known
        .map(|candidate| (likeness(&word, &candidate.to_lowercase()), candidate))
        .filter(|(likeness, _)| *likeness >= ALIKE)
        .max_by(|(a, _), (b, _)| a.total_cmp(b))
        .map(|(_, candidate)| candidate.to_owned())
}

/// Whether at most one letter is wrong, missing, added or swapped. Case does not count.
pub fn is_one_typo_from(word: &str, known: &str) -> bool {
    word.len() <= known.len() + 4 && strsim::damerau_levenshtein(&word.to_lowercase(), &known.to_lowercase()) <= 1
}

/// The similarity of two words, from 0 to 1. A single typo always counts as similar, because Jaro-Winkler is too strict
/// with words of two or three letters.
fn likeness(word: &str, candidate: &str) -> f64 {
    let likeness = strsim::jaro_winkler(word, candidate);
    if is_one_typo_from(word, candidate) {
        likeness.max(ALIKE)
    } else {
        likeness
    }
}

/// The least similarity at which a word is suggested.
const ALIKE: f64 = 0.8;
