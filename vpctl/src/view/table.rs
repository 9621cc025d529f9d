//! Renders tables whose columns are padded to their widest cell.

use unicode_width::UnicodeWidthStr;

use super::layout::{self, COLUMNS};
use crate::terminal::{Screen, Style};

/// One line of text with its style.
#[derive(Debug, Clone)]
pub struct Cell {
    pub text: String,
    pub style: Style,
}

impl Cell {
    /// Replaces line feeds, which a name may contain, so that a row stays one line.
    pub fn new(style: Style, text: impl ToString) -> Self {
        Self { text: text.to_string().replace(char::is_control, " "), style }
    }
}

impl<T: ToString> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::new(Style::Plain, text)
    }
}

/// A wrapped column has this width even if the others leave less room.
const MIN_WRAPPED_WIDTH: usize = 16;
/// The number of spaces between two columns.
const GAP: usize = 2;

/// A table with one row for each `T`. It is built column by column.
pub struct Table<'a, T> {
    rows: &'a [T],
    indent: usize,
    columns: Vec<Column>,
}

struct Column {
    width: usize,
    /// The first cell is the heading.
    cells: Vec<Cell>,
}

impl<'a, T> Table<'a, T> {
    pub fn new(rows: &'a [T]) -> Self {
        Self { rows, indent: 0, columns: Vec::new() }
    }

    pub fn indented(rows: &'a [T]) -> Self {
        Self { indent: 2, ..Self::new(rows) }
    }

    /// Adds a column, unless it is empty in every row.
    pub fn column<C: Into<Cell>>(mut self, heading: &str, cell: impl FnMut(&'a T) -> C) -> Self {
        let mut cells: Vec<Cell> = self.rows.iter().map(cell).map(Into::into).collect();
        if cells.iter().any(|cell| !cell.text.is_empty()) {
            cells.insert(0, Cell::new(Style::Dim, heading));
            let width = cells.iter().map(|cell| cell.text.width()).max();
            self.columns.push(Column { width: width.unwrap_or(0), cells });
        }
        self
    }

    /// Adds a column in which `None` is an empty cell.
    pub fn optional<C: Into<Cell>>(self, heading: &str, cell: impl Fn(&'a T) -> Option<C>) -> Self {
        self.column(heading, |row| cell(row).map_or(Cell::from(""), Into::into))
    }

    /// Renders the table without trailing spaces, or nothing if it has no rows.
    pub fn render(&self, screen: &Screen) -> String {
        super::render_lines(
            "",
            self.pad_rows(&self.columns, screen).iter().map(|line| line.trim_end()),
        )
    }

    /// Renders the heading and each row separately. The last column wraps onto up to `max_lines`
    /// lines, so that the table fits on the screen.
    pub fn wrap(&self, screen: &Screen, max_lines: usize) -> Vec<String> {
        let Some((last, others)) = self.columns.split_last() else { return Vec::new() };
        let start = self.indent + others.iter().map(|column| column.width + GAP).sum::<usize>();
        let width = COLUMNS.saturating_sub(start).max(MIN_WRAPPED_WIDTH);
        let next_line = format!("\n{}", " ".repeat(start));

        let rows = self.pad_rows(others, screen).into_iter().zip(&last.cells).map(|(row, cell)| {
            let lines = layout::wrap(&cell.text, width, max_lines);
            let lines: Vec<_> = lines.iter().map(|line| screen.paint(cell.style, line)).collect();
            format!("{}\n", (row + &lines.join(&next_line)).trim_end())
        });
        rows.collect()
    }

    /// Renders the given columns of the heading and of each row.
    fn pad_rows(&self, columns: &[Column], screen: &Screen) -> Vec<String> {
        if self.rows.is_empty() {
            return Vec::new();
        }
        let mut lines = vec![" ".repeat(self.indent); self.rows.len() + 1];
        for Column { width, cells } in columns {
            for (line, cell) in lines.iter_mut().zip(cells) {
                line.push_str(&screen.paint(cell.style, &cell.text));
                line.push_str(&" ".repeat(width - cell.text.width() + GAP));
            }
        }
        lines
    }
}

/// Renders one line for each field of a record, with its name and its value.
pub fn render_fields(fields: &[(&str, String)], screen: &Screen) -> String {
    let table = Table::new(fields)
        .column("", |(name, _)| Cell::new(Style::Dim, name))
        .column("", |(_, value)| value);
    // The table has no headings, so its first line is empty.
    table.render(screen).trim_start_matches(['\n', ' ']).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wide_character_takes_two_columns_and_an_accent_none() {
        let names = ["会議.mp4", "e\u{301}.mp4"];
        let table = Table::new(&names).column("FILE", |name| name).column("N", |_| 1);
        assert_eq!(
            table.render(&Screen::plain()),
            "FILE      N\n会議.mp4  1\ne\u{301}.mp4     1\n"
        );
        assert_eq!(crate::view::units::shorten("会議の録画です.mp4", 12), "会議の….mp4");
    }

    #[test]
    fn columns_are_aligned_and_empty_ones_are_omitted() {
        let table = Table::indented(&[("i-1", Some("kafka-1")), ("i-long-one", None)])
            .column("NODE", |row| row.0)
            .column("EMPTY", |_| "")
            .optional("SLOTS", |row| row.1);
        assert_eq!(
            table.render(&Screen::plain()),
            "  NODE        SLOTS\n  i-1         kafka-1\n  i-long-one\n"
        );
    }
}
