//! Formats tables with aligned columns. Whatever a cell or a note contains, it takes one line.

use std::borrow::Cow;
use std::convert::Infallible;
use std::iter::{once, repeat_n};

use pando_protocol::safe_text::one_line;

use super::{Style, emit_unfiltered, wants_colour};
use crate::exit::Failure;
use unicode_width::UnicodeWidthStr;

/// One cell of a [`Table`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    /// A cell with a style.
    #[inline]
    pub fn styled(text: impl Into<String>, style: Style) -> Self {
        let mut text = text.into();
        if text.is_empty() {
            return Self { text, style };
        }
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
    columns: Vec<Column>,
    rows: Vec<TableRow>,
}

/// The cells of one column. Equal neighbours are stored once, which keeps tables with many thousand rows cheap.
#[derive(Debug, Clone, Default)]
struct Column {
    heading: &'static str,
    /// The width of the widest cell below the heading.
    width: usize,
    text: String,
    cells: Vec<RepeatedCell>,
}

#[derive(Debug, Clone)]
struct RepeatedCell {
    bytes: u32,
    width: u32,
    rows: u32,
    style: Style,
}

#[derive(Debug, Clone)]
enum TableRow {
    Cells,
    Note(Box<str>),
}

impl Column {
    fn push(&mut self, Cell { text, style }: &Cell) {
        // An empty text has no valid address. On some processors, that makes glibc's `memcmp` very slow.
        if let Some(last) = self.cells.last_mut()
            && (last.bytes as usize, last.style) == (text.len(), *style)
            && (text.is_empty() || self.text.ends_with(text.as_str()))
        {
            last.rows += 1;
        } else {
            let width = text.width();
            self.width = self.width.max(width);
            self.text.push_str(text);
            self.cells.push(RepeatedCell {
                bytes: text.len() as u32,
                width: width as u32,
                rows: 1,
                style: *style,
            });
        }
    }

    /// The text, its width and its style for each row.
    fn cells(&self) -> impl Iterator<Item = (&str, usize, Style)> {
        let mut rest = self.text.as_str();
        let heading = (self.heading, self.heading.len(), Style::Dim);
        once(heading).chain(self.cells.iter().flat_map(move |cell| {
            let text;
            (text, rest) = rest.split_at(cell.bytes as usize);
            repeat_n((text, cell.width as usize, cell.style), cell.rows as usize)
        }))
    }
}

impl Table {
    /// An empty table.
    pub fn new<const N: usize>(headings: [&'static str; N]) -> Self {
        Self {
            columns: headings
                .map(|heading| Column {
                    heading,
                    ..Column::default()
                })
                .into(),
            rows: vec![TableRow::Cells],
        }
    }

    /// Adds a row with a cell for each heading.
    pub fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        for (at, column) in self.columns.iter_mut().enumerate() {
            column.push(cells.get(at).unwrap_or(&Cell::default()));
        }
        self.rows.push(TableRow::Cells);
    }

    /// Adds a line below the last row, outside the columns.
    pub fn note(&mut self, line: impl Into<String>) {
        self.rows.push(TableRow::Note(line.into().into()));
    }

    /// The table as lines without trailing blanks. Empty columns are left out.
    pub fn render(&self, colour: bool) -> String {
        let mut text = String::new();
        let Ok(()) = self.write(colour, &mut text, |_| Ok::<(), Infallible>(()));
        text
    }

    /// Prints the table in pieces, so that a large one is never in memory as a whole.
    pub fn emit(&self) -> Result<(), Failure> {
        let mut text = String::new();
        self.write(wants_colour(), &mut text, |text| {
            if text.len() >= PIECE {
                emit_unfiltered(text.as_bytes())?;
                text.clear();
            }
            Ok::<(), Failure>(())
        })?;
        emit_unfiltered(text.as_bytes())
    }

    fn write<E>(
        &self,
        colour: bool,
        lines: &mut String,
        mut after_line: impl FnMut(&mut String) -> Result<(), E>,
    ) -> Result<(), E> {
        let shown = self.columns.iter().filter(|column| column.width > 0);
        let mut columns: Vec<_> = shown
            .map(|column| (column.cells(), column.width.max(column.heading.len()) + GAP))
            .collect();
        let blanks = " ".repeat(columns.iter().map(|(_, step)| step).sum());
        for row in &self.rows {
            match row {
                TableRow::Note(note) => Style::Dim.append(&one_line(note), colour, lines),
                TableRow::Cells => {
                    let mut padding = 0;
                    for (cells, step) in &mut columns {
                        let (text, width, style) = cells.next().unwrap_or_default();
                        if !text.is_empty() {
                            lines.push_str(&blanks[..std::mem::take(&mut padding)]);
                            style.append(text, colour, lines);
                        }
                        padding += *step - width;
                    }
                }
            }
            lines.push('\n');
            after_line(lines)?;
        }
        Ok(())
    }
}

/// Bytes that are printed at once.
const PIECE: usize = 64 << 10;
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
    fn repeated_cells_keep_their_rows_and_styles() {
        let mut table = Table::new(["A", "B"]);
        for (a, b) in [("xy", "1"), ("y", "1"), ("y", ""), ("y", "1")] {
            table.row([a.into(), b.into()]);
        }
        table.row([Cell::styled("y", Style::Green), "1".into()]);
        assert!(
            table
                .render(true)
                .ends_with("\nxy  1\ny   1\ny\ny   1\n\x1b[32my\x1b[0m   1\n")
        );
    }

    #[test]
    fn colours_do_not_move_columns() {
        let mut table = Table::new(["A", "B"]);
        table.row([Cell::styled("x", Style::Red), "y".into()]);
        assert_eq!(
            table.render(true),
            "\x1b[2mA\x1b[0m  \x1b[2mB\x1b[0m\n\x1b[1;31mx\x1b[0m  y\n"
        );
    }
}
