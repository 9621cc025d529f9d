//! Reads the files of SubRip, WebVTT and SBV, in which a line with two times precedes each text.
//!
//! ffmpeg cannot do that for us. It silently stops at a WebVTT block that it does not know, such as
//! `STYLE` in version 5, and shows a cue with a damaged time as a part of the previous one.

use std::sync::LazyLock;

use regex::{Captures, Regex};

use crate::model::cue::Cue;
use crate::package::text::{clean_text, parse_timestamp, remove_ass_tags};

static TIMES: LazyLock<Regex> = LazyLock::new(|| {
    let time = "([0-9]+:[0-9]+:[0-9]+(?:[.,:][0-9]+)?|[0-9]+:[0-9]+[.,][0-9]+)";
    Regex::new(&format!(r"^\s*{time}(?:\s*-+>\s*|,){time}(?:\s|$)")).expect("the pattern is valid")
});
static DAMAGED_TIMES: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^\s*\S*[0-9]:[0-9]\S*\s*-->").expect("the pattern is valid"));
/// Only known tags count, because SubRip does not escape a text such as `<laughs>`.
static TAG: LazyLock<Regex> = LazyLock::new(|| {
    let names = "(?i-u:b|br|c|font|i|lang|rt|ruby|s|span|u|v)";
    Regex::new(&format!(r"<(/?)({names})(?:[ ./][^<>]*)?>|<[0-9]+:[0-9:.]+>"))
        .expect("the pattern is valid")
});

/// Returns an entry for each cue, which is `None` if its times cannot be read.
pub fn parse_subrip(file: &str) -> Vec<Option<Cue>> {
    let is_webvtt = file.trim_start().starts_with("WEBVTT");
    let file = file.replace("\r\r\n", "\n").replace("\r\n", "\n");

    let mut blocks: Vec<(Option<Cue>, Vec<&str>)> = Vec::new();
    for line in file.split(['\n', '\r']) {
        let times = TIMES.captures(line);
        if times.is_some() || DAMAGED_TIMES.is_match(line) {
            if let Some((_, lines)) = blocks.last_mut() {
                // This is the number of the cue that begins here.
                lines.pop_if(|last| last.trim().parse::<u32>().is_ok());
            }
            blocks.push((times.as_ref().and_then(parse_times), Vec::new()));
        } else if let Some((_, lines)) = blocks.last_mut() {
            lines.push(line);
        }
    }

    let add_text = |(cue, mut lines): (Option<Cue>, Vec<&str>)| {
        // What follows is a comment or the next cue's name. SubRip may have empty lines in a text.
        if is_webvtt && let Some(end) = lines.iter().position(|line| line.is_empty()) {
            lines.truncate(end);
        }
        Some(Cue { text: convert_text(&lines.join("\n")), ..cue? })
    };
    blocks.into_iter().map(add_text).collect()
}

fn parse_times(times: &Captures<'_>) -> Option<Cue> {
    Some(Cue {
        start_ms: parse_time(&times[1])?,
        end_ms: parse_time(&times[2])?,
        text: String::new(),
    })
}

fn parse_time(time: &str) -> Option<i64> {
    let has_fraction = time.contains(['.', ',']) || time.matches(':').count() == 3;
    let parts = time.rsplit_once([':', '.', ',']).filter(|_| has_fraction);
    let (seconds, fraction) = parts.unwrap_or((time, "0"));
    parse_timestamp(&format!("{seconds}.{fraction}"))
}

fn convert_text(text: &str) -> String {
    let with_styles = TAG.replace_all(text, |tag: &Captures<'_>| {
        let name = tag.get(2).map(|name| name.as_str().to_lowercase()).unwrap_or_default();
        match name.as_str() {
            "b" | "i" | "u" => format!("<{}{name}>", &tag[1]),
            "br" => "\n".to_owned(),
            _ => String::new(),
        }
    });
    let untagged = remove_ass_tags(&with_styles).replace(r"\N", "\n");
    clean_text(&html_escape::decode_html_entities(&untagged))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(file: &str) -> Vec<String> {
        let describe_cue = |cue: Option<Cue>| match cue {
            Some(Cue { start_ms, end_ms, text }) => format!("{start_ms}-{end_ms} {text}"),
            None => "damaged".to_owned(),
        };
        parse_subrip(file).into_iter().map(describe_cue).collect()
    }

    #[test]
    fn every_common_way_to_write_a_file_gives_the_same_cues() {
        for file in [
            "1\n00:00:01,500 --> 00:00:02,000\na\nb\n\n2\n00:01:03,000 --> 00:01:04,000\n1984\n",
            "\r\n1\r\n0:00:01,5-->0:00:02\r\na\r\n\r\nb\r\n2\r\n01:03,000 -> 01:04,000\r\n1984",
            "00:00:01:500 --> 00:00:02:000 X1:4\ra\rb\r\r00:01:03.000 --> 00:01:04.000\r1984\r",
            "0:00:01.500,0:00:02.000\na\nb\n\n0:01:03.000,0:01:04.000\n1984\n\n",
            "WEBVTT - talk\n\nSTYLE\n::cue { color: red }\n\nREGION\nid:x\n\nintro\n\
             00:01.500 --> 00:02.000 line:0\n \na\nb\n\nNOTE c\n\nstray\n\nlast\n\
             01:03.000 --> 01:04.000\n1984\n\nNOTE end",
        ] {
            assert_eq!(describe(file), ["1500-2000 a\nb", "63000-64000 1984"], "{file:?}");
        }
    }

    #[test]
    fn a_damaged_time_spoils_only_its_own_cue() {
        let file = "1\n00:00:01,000 --> 00:00:02,000\n10 --> 20\n\n2\n00:0O:03,000 --> 00:\nb\n\n\
                    3\n99999999999999:00:00,000 --> 00:00:02,000\nc\n";
        assert_eq!(describe(file), ["1000-2000 10 --> 20", "damaged", "damaged"]);
    }

    #[test]
    fn only_emphasis_remains_of_the_markup() {
        for (text, expected) in [
            (r#"{\an8}<font color="red"><I>a</I></font><br/>b"#, "<i>a</i>\nb"),
            ("<v Ada><c.loud>a</c><00:00:01.500> <b.x>b</b>", "a <b>b</b>"),
            ("Q&A &amp; 1 < 2 &lt;3 it&#39;s <laughs>", "Q&A & 1 < 2 <3 it's <laughs>"),
        ] {
            assert_eq!(convert_text(text), expected);
        }
    }
}
