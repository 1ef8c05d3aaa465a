//! Tables with aligned columns. Whatever a cell or a note contains, it takes one line.

use std::borrow::Cow;
use std::ops::Range;

use pando_protocol::safe_text::one_line;

use super::Style;

/// One cell of a [`Table`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    /// A cell with a style.
    pub fn styled(text: impl Into<String>, style: Style) -> Self {
        let mut text = text.into();
        if let Cow::Owned(safe) = one_line(&text) {
            text = safe;
        }
        if text.contains('\t') {
            text = text.replace('\t', " ");
        }
        Self { text, style }
    }

    /// Its text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// How it looks.
    pub fn style(&self) -> Style {
        self.style
    }
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::styled(text, Style::Plain)
    }
}

/// Rows under headings, each column as wide as its widest cell. A row may be followed by lines that belong to it.
#[derive(Debug, Clone, Default)]
pub struct Table {
    headings: Vec<&'static str>,
    /// The width of the widest cell of each column.
    widths: Vec<usize>,
    /// The text of all cells. One buffer keeps tables with many thousand rows cheap.
    text: String,
    cells: Vec<StoredCell>,
    rows: Vec<TableRow>,
}

#[derive(Debug, Clone)]
struct StoredCell {
    bytes: u32,
    width: u32,
    style: Style,
}

#[derive(Debug, Clone)]
enum TableRow {
    Cells(Range<usize>),
    Note(String),
}

impl Table {
    /// An empty table.
    pub fn new<const N: usize>(headings: [&'static str; N]) -> Self {
        let mut table = Self { headings: headings.to_vec(), widths: vec![0; N], ..Self::default() };
        table.row(headings.map(|heading| Cell::styled(heading, Style::Dim)));
        // A heading alone does not make its column appear.
        table.widths.fill(0);
        table
    }

    /// Adds a row with a cell for each heading.
    pub fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        let first = self.cells.len();
        for (Cell { text, style }, widest) in cells.iter().zip(&mut self.widths) {
            let width = if text.is_ascii() { text.len() } else { text.chars().count() };
            *widest = width.max(*widest);
            self.text.push_str(text);
            self.cells.push(StoredCell { bytes: text.len() as u32, width: width as u32, style: *style });
        }
        self.rows.push(TableRow::Cells(first..self.cells.len()));
    }

    /// Adds a line below the last row, outside the columns.
    pub fn note(&mut self, line: impl Into<String>) {
        self.rows.push(TableRow::Note(line.into()));
    }

    /// The table as lines without trailing blanks. Empty columns are left out.
    pub fn render(&self, colour: bool) -> String {
        let step = |(&width, heading): (&usize, &&str)| if width == 0 { 0 } else { width.max(heading.len()) + GAP };
        let steps: Vec<usize> = self.widths.iter().zip(&self.headings).map(step).collect();
        let blanks = " ".repeat(steps.iter().sum());
        let (mut lines, mut rest) = (String::with_capacity(self.text.len() * 2), self.text.as_str());
        for row in &self.rows {
            match row {
                TableRow::Note(note) => Style::Dim.append(&one_line(note), colour, &mut lines),
                TableRow::Cells(cells) => {
                    let mut padding = 0;
                    for (cell, &step) in self.cells[cells.clone()].iter().zip(&steps) {
                        let text;
                        (text, rest) = rest.split_at(cell.bytes as usize);
                        if step == 0 || text.is_empty() {
                            padding += step;
                            continue;
                        }
                        lines.push_str(&blanks[..padding]);
                        cell.style.append(text, colour, &mut lines);
                        padding = step - cell.width as usize;
                    }
                }
            }
            lines.push('\n');
        }
        lines
    }
}

/// Blanks between two columns.
const GAP: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_and_notes_stay_in_their_line() {
        let mut table = Table::new(["A", "B"]);
        table.row(["a\nb\tc".into(), "\x1b[1A".into()]);
        table.note("d\ne");
        assert_eq!(table.render(false), "A        B\na ⏎ b c  �[1A\nd ⏎ e\n");
    }

    #[test]
    fn columns_are_aligned_and_empty_ones_left_out() {
        let mut table = Table::new(["PATH", "NODE", "PID", "STATE"]);
        table.row(["├─ web".into(), "n1".into(), "".into(), "running".into()]);
        table.row(["└─ connection".into(), "".into(), "".into(), "waiting".into()]);
        table.note("   no node has disk=ssd");
        let expected = "\
PATH           NODE  STATE
├─ web         n1    running
└─ connection        waiting
   no node has disk=ssd
";
        assert_eq!(table.render(false), expected);
    }

    #[test]
    fn colours_do_not_move_columns() {
        let mut table = Table::new(["A", "B"]);
        table.row([Cell::styled("x", Style::Red), "y".into()]);
        assert_eq!(table.render(true), "\x1b[2mA\x1b[0m  \x1b[2mB\x1b[0m\n\x1b[1;31mx\x1b[0m  y\n");
    }
}
