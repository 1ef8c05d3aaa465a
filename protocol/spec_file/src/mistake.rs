//! Defines a mistake with its position, as it is shown to the user.

use std::fmt;

use super::document::{TextSpan, shortened};
use super::invisible::{escaped, is_invisible};
use super::masking::masked;

/// A mistake in a spec file, with its position.
///
/// It displays as `12:1: unknown key "comand"; did you mean "command"?`, then the line of the file and
/// a caret under the word. The values of `env`, `headers` and `variables` are masked in that line, as are the
/// login and the query of a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistake {
    /// The line, from 1.
    pub line: usize,
    /// The column, from 1, in characters.
    pub column: usize,
    /// The wrong word in the file, without quotes. It is shortened if it is long, and empty at the end of the file.
    pub word: String,
    /// What is wrong, and what to do.
    pub what: String,
    /// The most similar known word, if there is one.
    pub nearest: Option<String>,
    /// A description of what would be valid at this position. It is `None` if `what` already includes that.
    pub expected: Option<String>,
    excerpt: Excerpt,
}

/// The part of a line that is shown, and the position of the carets below it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Excerpt {
    shown: String,
    before_caret: usize,
    carets: usize,
}

/// A mistake whose position is still a range of bytes instead of a line and a column.
#[derive(Debug)]
pub(super) struct RawMistake {
    pub span: TextSpan,
    pub what: String,
    pub nearest: Option<String>,
    pub expected: Option<String>,
}

impl RawMistake {
    pub fn new(span: TextSpan, what: impl Into<String>) -> Self {
        Self {
            span,
            what: what.into(),
            nearest: None,
            expected: None,
        }
    }
}

/// The most mistakes that are reported for one file. People read only the first few, and formatting all mistakes of a
/// large broken file could take minutes.
const MAX_MISTAKES: usize = 500;

/// Gives each mistake its line and column, sorts the mistakes by position, and removes duplicates.
pub(super) fn located(text: &str, mut findings: Vec<RawMistake>) -> Vec<Mistake> {
    findings.sort_by(|a, b| (a.span.start, &a.what).cmp(&(b.span.start, &b.what)));
    findings.dedup_by(|a, b| a.span == b.span && a.what == b.what);
    findings.truncate(MAX_MISTAKES);
    let line_starts: Vec<usize> = std::iter::once(0)
        .chain(
            text.bytes()
                .enumerate()
                .filter(|(_, b)| *b == b'\n')
                .map(|(at, _)| at + 1),
        )
        .collect();
    let masked = masked(text);
    findings
        .into_iter()
        .map(|finding| locate(text, &masked, &line_starts, finding))
        .collect()
}

/// `masked` is `text` without its secrets. It has the same offsets, but may have more characters.
fn locate(text: &str, masked: &str, line_starts: &[usize], finding: RawMistake) -> Mistake {
    let RawMistake {
        span,
        what,
        nearest,
        expected,
    } = finding;
    let start = floor(text, span.start);
    let line = line_starts.partition_point(|at| *at <= start);
    let line_start = line_starts.get(line - 1).copied().unwrap_or_default();
    let line_text = masked[line_start..].lines().next().unwrap_or_default();
    let column = text[line_start..start].chars().count() + 1;
    let end = floor(text, span.end).max(start);
    let before_mark = masked[line_start..start].chars().count();
    let marked = masked[start..end].lines().next().unwrap_or_default().chars().count();
    let word = shortened(text[start..end].trim()).trim_matches(['"', '\'']).to_owned();
    Mistake {
        line,
        column,
        word,
        what: escaped(&what),
        nearest,
        expected,
        excerpt: Excerpt::of(line_text, before_mark, marked),
    }
}

/// The nearest boundary of a character at or before `at`.
fn floor(text: &str, at: usize) -> usize {
    (0..=at.min(text.len()))
        .rev()
        .find(|at| text.is_char_boundary(*at))
        .unwrap_or_default()
}

impl Excerpt {
    /// Cuts an excerpt from `line` around the character at index `at`. Carets mark `marked` characters from there.
    fn of(line: &str, at: usize, marked: usize) -> Self {
        const BEFORE: usize = 60;
        const MOST: usize = 120;
        let skipped = at.saturating_sub(BEFORE);
        // Show a tab as one space, so that the caret lines up with the wrong word regardless of the terminal's tab
        // width.
        let printable = |c: char| match c {
            '\t' => ' ',
            c if is_invisible(c) => char::REPLACEMENT_CHARACTER,
            c => c,
        };
        let mut shown: String = line.chars().skip(skipped).take(MOST).map(printable).collect();
        let length = shown.chars().count();
        let mut before_caret = at - skipped;
        let carets = marked.clamp(1, length.saturating_sub(before_caret).max(1));
        if line.chars().nth(skipped + MOST).is_some() {
            shown.push('…');
        }
        if skipped > 0 {
            shown.insert(0, '…');
            before_caret += 1;
        }
        Self {
            shown,
            before_caret,
            carets,
        }
    }
}

/// A longer list of the valid words is left out beside the nearest word, which it would only hide.
const LONGEST_BESIDE_GUESS: usize = 120;

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            line,
            column,
            word: _,
            what,
            nearest,
            expected,
            excerpt,
        } = self;
        write!(f, "{line}:{column}: {what}")?;
        if let Some(nearest) = nearest {
            write!(f, "; did you mean {nearest:?}?")?;
        }
        if let Some(expected) = expected
            && (nearest.is_none() || expected.len() <= LONGEST_BESIDE_GUESS)
        {
            write!(f, "{} expected {expected}", if nearest.is_some() { "" } else { ";" })?;
        }
        let Excerpt {
            shown,
            before_caret,
            carets,
        } = excerpt;
        write!(
            f,
            "\n{line:>5} | {shown}\n      | {:before_caret$}{}",
            "",
            "^".repeat(*carets)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(text: &str, span: TextSpan) -> Mistake {
        located(text, vec![RawMistake::new(span, "wrong")]).remove(0)
    }

    #[test]
    fn a_mistake_shows_its_line_with_a_caret_under_the_word() {
        let text = "a = 1\n\tä = \"bee\"\n";
        let start = text.find("\"bee").unwrap();
        let mistake = only(text, start..start + 5);
        assert_eq!((mistake.line, mistake.column, mistake.word.as_str()), (2, 6, "bee"));
        assert_eq!(
            mistake.to_string(),
            "2:6: wrong\n    2 |  ä = \"bee\"\n      |      ^^^^^"
        );
    }

    #[test]
    fn an_error_suggests_the_closest_known_word_and_then_lists_the_expected_words() {
        let finding = |nearest: Option<&str>| RawMistake {
            nearest: nearest.map(Into::into),
            expected: Some("a or b".into()),
            ..RawMistake::new(0..1, "unknown key \"c\"")
        };
        let first_line = |nearest| {
            located("c", vec![finding(nearest)])[0]
                .to_string()
                .lines()
                .next()
                .unwrap()
                .to_owned()
        };
        assert_eq!(
            first_line(Some("a")),
            "1:1: unknown key \"c\"; did you mean \"a\"? expected a or b"
        );
        assert_eq!(first_line(None), "1:1: unknown key \"c\"; expected a or b");
    }

    #[test]
    fn an_error_in_a_long_line_shows_only_the_text_around_it() {
        let text = format!("{}WORD{}", "x".repeat(1_000), "y".repeat(1_000));
        let shown = only(&text, 1_000..1_004).to_string();
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines[1], format!("    1 | …{}WORD{}…", "x".repeat(60), "y".repeat(56)));
        assert_eq!(lines[2], format!("      | {}^^^^", " ".repeat(61)));
    }

    #[test]
    fn an_error_position_may_be_at_the_end_or_inside_a_character() {
        assert_eq!((only("a\nb", 3..3).line, only("a\nb", 3..3).column), (2, 2));
        assert_eq!((only("", 0..0).line, only("", 0..0).column), (1, 1));
        assert_eq!(only("ää", 1..3).column, 1);
        assert_eq!(only("ab", 7..9).column, 3);
    }
}
