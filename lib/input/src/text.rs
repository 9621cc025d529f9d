//! Helps to say what is wrong with text that was typed or pasted.

const MAX_QUOTED_CHARACTERS: usize = 60;

/// Shortens a value for a message.
pub fn abbreviate(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARACTERS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Splits text at the line ends of Unix, Windows and the old Mac OS, as YAML does.
pub fn split_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

/// Names a trace of copying from a web page, a chat or a word processor, which is hard to see. The
/// result continues "the line has", and quotes nothing of the line, which may hold a secret.
pub fn find_pasting_trace(line: &str) -> Option<String> {
    if line.trim_start().starts_with("```") {
        return Some("the ``` of a code block; delete that line".to_owned());
    }

    line.chars().find_map(|character| {
        let (name, advice) = match character {
            '\u{a0}' | '\u{202f}' => ("a no-break space", "type a plain space"),
            '\u{2000}'..='\u{200a}' | '\u{3000}' => ("a special space", "type a plain space"),
            '\u{200b}' | '\u{2060}' | '\u{feff}' => ("an invisible character", "type it again"),
            '\u{2018}'..='\u{201f}' => ("a typographic quote", "type a straight one"),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "type a hyphen"),
            '\u{ff01}'..='\u{ff5e}' => ("a full-width character", "type it in ASCII"),
            _ => return None,
        };
        Some(format!("{name} (U+{:04X}); {advice}", u32::from(character)))
    })
}
