//! Tables: columns padded to their widest cell.

use super::page::{self, COLUMNS};
use crate::terminal::{Screen, Style};

#[derive(Debug, Clone)]
pub struct Cell {
    text: String,
    style: Style,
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
const NARROWEST: usize = 16;

/// A table with one row for each `T`. It is built column by column.
pub struct Table<'a, T> {
    rows: &'a [T],
    indent: usize,
    /// The width and the cells of each column. The first cell is the heading.
    columns: Vec<(usize, Vec<Cell>)>,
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
            let width = cells.iter().map(|cell| cell.text.chars().count()).max();
            self.columns.push((width.unwrap_or(0), cells));
        }
        self
    }

    /// Like [`Self::column`]; `None` is an empty cell.
    pub fn optional<C: Into<Cell>>(self, heading: &str, cell: impl Fn(&'a T) -> Option<C>) -> Self {
        self.column(heading, |row| cell(row).map_or(Cell::from(""), Into::into))
    }

    /// The text without trailing blanks; empty if there are no rows.
    pub fn render(&self, screen: &Screen) -> String {
        super::lines("", self.padded(&self.columns, screen).iter().map(|line| line.trim_end()))
    }

    /// The heading, and the text of each row. The last column continues on up to `most` lines, so
    /// that the table fits on the screen.
    pub fn wrapped(&self, screen: &Screen, most: usize) -> Vec<String> {
        let Some(((_, last), others)) = self.columns.split_last() else { return Vec::new() };
        let start = self.indent + others.iter().map(|(width, _)| width + 2).sum::<usize>();
        let width = COLUMNS.saturating_sub(start).max(NARROWEST);
        let next_line = format!("\n{}", " ".repeat(start));
        let rows = self.padded(others, screen).into_iter().zip(last).map(|(row, cell)| {
            let lines = page::wrapped(&cell.text, width, most);
            let lines: Vec<_> = lines.iter().map(|line| screen.paint(cell.style, line)).collect();
            format!("{}\n", (row + &lines.join(&next_line)).trim_end())
        });
        rows.collect()
    }

    /// The heading and each row, with these columns.
    fn padded(&self, columns: &[(usize, Vec<Cell>)], screen: &Screen) -> Vec<String> {
        if self.rows.is_empty() {
            return Vec::new();
        }
        let mut lines = vec![" ".repeat(self.indent); self.rows.len() + 1];
        for (width, cells) in columns {
            for (line, cell) in lines.iter_mut().zip(cells) {
                line.push_str(&screen.paint(cell.style, &cell.text));
                line.push_str(&" ".repeat(width - cell.text.chars().count() + 2));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
