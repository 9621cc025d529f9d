//! Reads and writes timed text: WebVTT files, and the `tx3g` samples of an MP4.

use std::ops::Range;
use std::sync::LazyLock;

use regex::Regex;

use crate::container::mp4::wrap;
use crate::model::cue::Cue;
use crate::model::source::{Chapter, Label};

/// Two tasks can round the time of the same cue differently, by up to this much.
const SAME_TIME_MS: i64 = 2;
/// Longer text fits on no screen, and could overflow the 16-bit length of a `tx3g` sample.
pub(super) const MAX_CHARACTERS: usize = 4000;
/// More simultaneous cues than this fit on no screen.
pub(super) const MAX_ACTIVE_CUES: usize = 32;

/// Other formats borrow the tags of ASS. ffmpeg removes a block only if it begins with a tag,
/// unlike `{=1\pos(0,0)}` or `{}`.
static ASS_TAGS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\{[^{}]*\\[0-9]?[a-z][^{}]*\}|\{\}").expect("the pattern is valid")
});

/// A style that ffmpeg keeps when it writes WebVTT.
struct Style {
    start_tag: &'static str,
    end_tag: &'static str,
    /// Its bit in `face-style-flags` (3GPP TS 26.245, 5.15).
    flag: u8,
}

const STYLES: [Style; 3] = [
    Style { start_tag: "<b>", end_tag: "</b>", flag: 1 },
    Style { start_tag: "<i>", end_tag: "</i>", flag: 2 },
    Style { start_tag: "<u>", end_tag: "</u>", flag: 4 },
];

#[derive(Clone)]
pub struct SubtitleTrack {
    pub label: Label,
    pub cues: Vec<Cue>,
}

pub struct TextSample {
    pub duration_ms: u32,
    pub bytes: Vec<u8>,
}

pub fn to_ms(seconds: f64) -> i64 {
    (seconds * 1000.0).round() as i64
}

/// Parses the WebVTT that ffmpeg writes, and adds `shift_ms` to its times.
pub fn parse_webvtt(webvtt: &str, shift_ms: i64) -> Vec<Cue> {
    let mut cues: Vec<Cue> = Vec::new();
    for line in webvtt.lines().filter(|line| !line.trim().is_empty()) {
        if let Some((start, end)) = line.split_once(" --> ")
            && let Some(start_ms) = parse_timestamp(start)
            && let Some(end_ms) = parse_timestamp(end)
        {
            cues.push(Cue {
                start_ms: start_ms + shift_ms,
                end_ms: end_ms + shift_ms,
                text: String::new(),
            });
        } else if let Some(Cue { text, .. }) = cues.last_mut() {
            if !text.is_empty() {
                text.push('\n');
            }
            text.push_str(line);
        }
    }

    for Cue { text, .. } in &mut cues {
        *text = clean_text(&remove_ass_tags(text));
    }
    cues
}

pub(super) fn remove_ass_tags(text: &str) -> String {
    let untagged = ASS_TAGS.replace_all(text, "");
    untagged.replace(r"\h", "\u{a0}").replace(r"\{", "{").replace(r"\}", "}")
}

/// Limits the length of a cue's text, and empties it if it shows nothing.
pub(super) fn clean_text(text: &str) -> String {
    let text = &text[..text.floor_char_boundary(MAX_CHARACTERS)];
    if strip_styles(text).0.trim().is_empty() {
        return String::new();
    }
    // An empty line would end a cue of WebVTT.
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    lines.join("\n")
}

/// Parses `[hh:]mm:ss.ttt` to milliseconds, and ignores any cue settings after it.
pub(super) fn parse_timestamp(text: &str) -> Option<i64> {
    let timestamp = text.split(' ').next()?;
    if !timestamp.contains(':') || !timestamp.contains('.') {
        return None;
    }

    let mut seconds = 0.0;
    for field in timestamp.split(':') {
        seconds = seconds * 60.0 + field.parse::<f64>().ok()?;
    }
    // An absurd time could overflow when it is shifted.
    (seconds.abs() < 1e12).then(|| to_ms(seconds))
}

/// Sorts the cues of all tasks, removes duplicates, and clips them to `0..end_ms`.
pub fn merge_cues(mut cues: Vec<Cue>, end_ms: i64) -> Vec<Cue> {
    cues.sort_by(|a, b| (&a.text, a.start_ms).cmp(&(&b.text, b.start_ms)));
    cues.dedup_by(|later, earlier| {
        later.text == earlier.text && later.start_ms - earlier.start_ms <= SAME_TIME_MS
    });

    for cue in &mut cues {
        cue.start_ms = cue.start_ms.max(0);
        cue.end_ms = cue.end_ms.min(end_ms);
    }
    cues.retain(|cue| cue.start_ms < cue.end_ms && !cue.text.is_empty());
    cues.sort();
    cues
}

/// Turns each chapter into a cue that lasts until the next chapter or the end of the video.
pub fn convert_chapters(chapters: &[Chapter], video_end_ms: i64) -> Vec<Cue> {
    let mut cues = Vec::new();
    for (index, chapter) in chapters.iter().enumerate() {
        let start_ms = to_ms(chapter.start_s);
        let next_start_ms = chapters.get(index + 1).map_or(i64::MAX, |next| to_ms(next.start_s));
        let end_ms = next_start_ms.min(video_end_ms);
        if start_ms < end_ms {
            cues.push(Cue { start_ms, end_ms, text: chapter.title.clone() });
        }
    }
    cues
}

/// Writes a WebVTT file. `header` has the lines that follow `WEBVTT`, each with its line break.
pub fn write_webvtt(header: &str, cues: &[Cue]) -> String {
    let mut file = format!("WEBVTT\n{header}");
    for cue in cues {
        let start = format_timestamp(cue.start_ms);
        let end = format_timestamp(cue.end_ms);
        file += &format!("\n{start} --> {end}\n{}\n", escape_except_styles(&cue.text));
    }
    file
}

fn format_timestamp(ms: i64) -> String {
    let hours = ms / 3_600_000;
    let minutes = ms / 60_000 % 60;
    let seconds = ms / 1000 % 60;
    format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}", ms % 1000)
}

fn escape_except_styles(text: &str) -> String {
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");

    let mut escaped = escape(text);
    for tag in STYLES.iter().flat_map(|style| [style.start_tag, style.end_tag]) {
        escaped = escaped.replace(&escape(tag), tag);
    }
    escaped
}

/// Encodes sorted cues for a `tx3g` track. Its samples can neither overlap nor leave gaps, so a new
/// sample begins whenever a cue starts or ends, and has the text of all active cues.
pub fn encode_tx3g_samples(cues: &[Cue]) -> Vec<TextSample> {
    let mut changes_ms = vec![0];
    changes_ms.extend(cues.iter().flat_map(|cue| [cue.start_ms, cue.end_ms]));
    changes_ms.sort_unstable();
    changes_ms.dedup();

    let mut upcoming = cues.iter().peekable();
    let mut active: Vec<&Cue> = Vec::new();
    let mut samples = Vec::new();
    for (&start_ms, &end_ms) in changes_ms.iter().zip(&changes_ms[1..]) {
        while let Some(cue) = upcoming.next_if(|cue| cue.start_ms <= start_ms) {
            active.push(cue);
        }
        active.retain(|cue| cue.end_ms > start_ms);
        active.truncate(MAX_ACTIVE_CUES);

        let texts: Vec<&str> = active.iter().map(|cue| cue.text.as_str()).collect();
        samples.push(TextSample {
            duration_ms: u32::try_from(end_ms - start_ms).unwrap_or(u32::MAX),
            bytes: encode_tx3g_sample(&texts.join("\n")),
        });
    }
    samples
}

/// Encodes the text without its tags, followed by a `styl` box if any of it is styled.
fn encode_tx3g_sample(tagged_text: &str) -> Vec<u8> {
    let (text, character_flags) = strip_styles(tagged_text);
    let mut sample = [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat();

    let mut records = Vec::new();
    let mut start = 0;
    for run in character_flags.chunk_by(u8::eq) {
        let flags = run[0];
        let end = start + run.len() as u16;
        if flags != 0 {
            records.push(encode_style_record(start..end, flags));
        }
        start = end;
    }

    if !records.is_empty() {
        let count = (records.len() as u16).to_be_bytes();
        sample.extend(wrap(b"styl", &[&count, &records.concat()]));
    }
    sample
}

/// Returns the text without style tags, and the style flags of each of its characters.
fn strip_styles(tagged_text: &str) -> (String, Vec<u8>) {
    let mut text = String::new();
    let mut character_flags = Vec::new();
    let mut flags = 0;
    let mut rest = tagged_text;
    while let Some(character) = rest.chars().next()
        && character_flags.len() < MAX_CHARACTERS
    {
        if let Some(style) = STYLES.iter().find(|style| rest.starts_with(style.start_tag)) {
            flags |= style.flag;
            rest = &rest[style.start_tag.len()..];
        } else if let Some(style) = STYLES.iter().find(|style| rest.starts_with(style.end_tag)) {
            flags &= !style.flag;
            rest = &rest[style.end_tag.len()..];
        } else {
            text.push(character);
            character_flags.push(flags);
            rest = &rest[character.len_utf8()..];
        }
    }
    (text, character_flags)
}

fn encode_style_record(characters: Range<u16>, flags: u8) -> Vec<u8> {
    const FONT_ID: u16 = 1;
    const FONT_SIZE: u8 = 18;
    const OPAQUE_WHITE: [u8; 4] = [255; 4];

    let range_and_font = [characters.start, characters.end, FONT_ID].map(u16::to_be_bytes);
    [range_and_font.as_flattened(), &[flags, FONT_SIZE], &OPAQUE_WHITE].concat()
}

/// Encodes a sample entry that centres the text at the bottom (3GPP TS 26.245, 5.16).
pub fn encode_tx3g_sample_entry() -> Vec<u8> {
    let data_reference = 1_u64.to_be_bytes();
    let display_flags = [0; 4];
    let justification = [1, 255];
    let background = [0; 4];
    let text_box = [0; 8];
    let style = encode_style_record(0..0, 0);
    // The table has one font, with the id 1 and a name of 10 bytes.
    let fonts = wrap(b"ftab", &[&[0, 1, 0, 1, 10], b"Sans-Serif"]);

    wrap(
        b"tx3g",
        &[&data_reference, &display_flags, &justification, &background, &text_box, &style, &fonts],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cue(start_ms: i64, end_ms: i64, text: &str) -> Cue {
        Cue { start_ms, end_ms, text: text.to_owned() }
    }

    #[test]
    fn a_cue_that_two_tasks_have_seen_is_kept_once() {
        let file =
            "WEBVTT\n\n00:01.000 --> 00:02.000\na\n\nb\n\n01:00:00.000 --> 01:00:09.000\nc\n";
        let parsed = [0, 1].map(|shift_ms| parse_webvtt(file, shift_ms));
        let cues = merge_cues(parsed.concat(), 3_605_000);
        assert_eq!(cues, [cue(1000, 2000, "a\nb"), cue(3_600_000, 3_605_000, "c")]);
    }

    #[test]
    fn a_text_with_an_arrow_is_no_cue() {
        assert_eq!(
            parse_webvtt("00:01.000 --> 00:02.000\n10 --> 20\n", 0),
            [cue(1000, 2000, "10 --> 20")]
        );
    }

    #[test]
    fn a_sample_has_all_cues_of_its_time() {
        let samples = encode_tx3g_samples(&[cue(1000, 3000, "a"), cue(2000, 5000, "b")]);
        let texts: Vec<_> =
            samples.iter().map(|sample| (sample.duration_ms, &sample.bytes[2..])).collect();
        assert_eq!(texts, [(1000, &b""[..]), (1000, b"a"), (1000, b"a\nb"), (2000, b"b")]);
    }

    #[test]
    fn only_the_tags_of_styles_stay_tags() {
        let file = write_webvtt("", &[cue(0, 1, "<i>a</i> --> <script> &")]);
        assert!(file.ends_with("\n<i>a</i> --&gt; &lt;script&gt; &amp;\n"), "{file}");
    }

    #[test]
    fn the_tags_of_ass_are_removed_from_other_formats() {
        for (text, expected) in [
            (r"{*\c&HFF&}the sets {1, 2} and \{{}3}", "the sets {1, 2} and {3}"),
            (r"<b>{=1\an8}\h</b>", ""),
        ] {
            let cues = parse_webvtt(&format!("00:01.000 --> 00:02.000\n{text}\n"), 0);
            assert_eq!(cues, [cue(1000, 2000, expected)]);
        }
    }
}
