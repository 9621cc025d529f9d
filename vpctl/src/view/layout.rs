//! Shortens text so that it fits on one screen.

use unicode_width::UnicodeWidthStr;

use crate::terminal::{Screen, Style};

pub const COLUMNS: usize = 100;
/// A terminal of 40 lines needs the last one for the prompt.
pub const LINES: usize = 39;

/// Lines that are always shown, then entries that may be omitted.
#[derive(Debug, Default)]
pub struct Section {
    pub head: String,
    pub entries: Vec<Entry>,
    /// The number of entries that are not shown.
    pub omitted: usize,
    /// This many entries stay as long as another section can be shortened.
    pub kept: usize,
}

#[derive(Debug)]
pub struct Entry {
    /// One or more whole lines.
    pub text: String,
    /// The other entries of its section are omitted first.
    pub is_important: bool,
}

impl Section {
    fn count_entry_lines(&self) -> usize {
        self.entries.iter().map(|entry| entry.text.lines().count()).sum()
    }

    fn count_lines(&self) -> usize {
        self.head.lines().count() + self.count_entry_lines() + usize::from(self.omitted > 0)
    }

    fn omit_one(&mut self) {
        let unimportant = self.entries.iter().rposition(|entry| !entry.is_important);
        self.entries.remove(unimportant.unwrap_or(self.entries.len() - 1));
        self.omitted += 1;
    }
}

/// Whether the sections have at most [`LINES`] lines.
pub fn fits(sections: &[Section]) -> bool {
    sections.iter().map(Section::count_lines).sum::<usize>() <= LINES
}

/// Renders the sections in at most [`LINES`] lines, omitting entries of the longest section first.
pub fn render_to_fit(mut sections: Vec<Section>, screen: &Screen) -> String {
    while !fits(&sections) {
        let shortenable = sections.iter_mut().filter(|section| section.entries.len() > 1);
        let rank = |section: &&mut Section| {
            (section.entries.len() > section.kept, section.count_entry_lines())
        };
        let Some(longest) = shortenable.max_by_key(rank) else { break };
        longest.omit_one();
    }

    let mut text = String::new();
    for Section { head, entries, omitted, .. } in sections {
        text += &head;
        text.extend(entries.into_iter().map(|entry| entry.text));
        if omitted > 0 {
            let note = format!("and {omitted} more; -o wide shows all");
            text += &format!("  {}\n", screen.paint(Style::Dim, &note));
        }
    }
    text
}

/// Breaks a text at blanks and loses nothing, so a word beyond `width` has a line of its own.
pub fn break_lines(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.width() + 1 + word.width() <= width => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Breaks a text at blanks into at most `max_lines` lines. `…` marks where text is missing.
pub fn wrap(text: &str, width: usize, max_lines: usize) -> Vec<String> {
    let mut lines: Vec<String> =
        break_lines(text, width).iter().map(|line| super::units::shorten(line, width)).collect();

    let is_cut = lines.len() > max_lines;
    lines.truncate(max_lines);
    if is_cut && let Some(last) = lines.last_mut() {
        while last.width() + 2 > width {
            last.truncate(last.rfind(' ').unwrap_or(0));
        }
        *last = format!("{last} …").trim_start().to_owned();
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_broken_only_between_words() {
        for (text, lines) in [
            ("", vec![]),
            ("kafka-1 web\nredis-1", vec!["kafka-1 web", "redis-1"]),
            ("kafka-1 web redis-1 etcd coredns", vec!["kafka-1 web", "redis-1 …"]),
            ("a-name-that-is-too-long", vec!["a-name-…long"]),
        ] {
            assert_eq!(wrap(text, 12, 2), lines, "{text}");
        }
    }
}
