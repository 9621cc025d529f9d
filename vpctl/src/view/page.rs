//! Text that fits on one screen.

use crate::terminal::{Screen, Style};

pub const COLUMNS: usize = 100;
/// A terminal of 40 lines needs the last one for the prompt.
pub const LINES: usize = 39;

/// Lines that are always shown, then entries that may be omitted.
#[derive(Debug, Default)]
pub struct Section {
    pub head: String,
    pub entries: Vec<Entry>,
    /// Number of entries that are not shown.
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
    fn entry_lines(&self) -> usize {
        self.entries.iter().map(|entry| entry.text.lines().count()).sum()
    }

    fn lines(&self) -> usize {
        self.head.lines().count() + self.entry_lines() + usize::from(self.omitted > 0)
    }

    fn omit_one(&mut self) {
        let unimportant = self.entries.iter().rposition(|entry| !entry.is_important);
        self.entries.remove(unimportant.unwrap_or(self.entries.len() - 1));
        self.omitted += 1;
    }
}

/// Whether the sections have at most [`LINES`] lines.
pub fn fits(sections: &[Section]) -> bool {
    sections.iter().map(Section::lines).sum::<usize>() <= LINES
}

/// The sections in at most [`LINES`] lines. Entries of the longest section are omitted first.
pub fn fitted(mut sections: Vec<Section>, screen: &Screen) -> String {
    while !fits(&sections) {
        let shortenable = sections.iter_mut().filter(|section| section.entries.len() > 1);
        let rank = |one: &&mut Section| (one.entries.len() > one.kept, one.entry_lines());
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

/// Breaks a text at blanks into at most `most` lines. `…` marks where text is missing.
pub fn wrapped(text: &str, width: usize, most: usize) -> Vec<String> {
    let length = |text: &str| text.chars().count();
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if length(line) + 1 + length(word) <= width => *line += &format!(" {word}"),
            _ => lines.push(super::units::shortened(word, width)),
        }
    }
    let is_cut = lines.len() > most;
    lines.truncate(most);
    if let Some(last) = lines.last_mut().filter(|_| is_cut) {
        while length(last) + 2 > width {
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
            assert_eq!(wrapped(text, 12, 2), lines, "{text}");
        }
    }
}
