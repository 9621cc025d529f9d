//! Timed text: subtitles, chapters and the cues of thumbnails, as WebVTT and as samples of an MP4.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use crate::model::source::Chapter;

/// Two tasks can round the time of the same cue differently.
const SAME_TIME_MS: i64 = 2;
/// A sample counts its text with 16 bits. More than this fits on no screen.
const MAX_CHARACTERS: usize = 4000;
/// Nor do more cues than this.
const MAX_SHOWN: usize = 32;
/// The tags that ffmpeg writes, with their `face-style-flags` (3GPP TS 26.245, 5.15).
const STYLES: [(&str, &str, u8); 3] = [("<b>", "</b>", 1), ("<i>", "</i>", 2), ("<u>", "</u>", 4)];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cue {
    pub start_ms: i64,
    pub end_ms: i64,
    /// It can have the tags `<b>`, `<i>` and `<u>`. Nothing is escaped.
    pub text: String,
}

/// Reads the WebVTT that ffmpeg writes, and adds `shift_ms` to its times.
pub fn parse(webvtt: &str, shift_ms: i64) -> Vec<Cue> {
    let time_ms = |clock: &str| {
        let add = |sum: f64, part: &str| Some(sum * 60.0 + part.parse::<f64>().ok()?);
        let clock = clock.split(' ').next().filter(|at| at.contains(':') && at.contains('.'))?;
        let seconds = clock.split(':').try_fold(0.0, add)?;
        (seconds.abs() < 1e12).then(|| (seconds * 1000.0).round() as i64 + shift_ms)
    };
    let mut cues: Vec<Cue> = Vec::new();
    for line in webvtt.lines().filter(|line| !line.trim().is_empty()) {
        let times = line.split_once(" --> ").and_then(|(a, b)| time_ms(a).zip(time_ms(b)));
        if let Some((start_ms, end_ms)) = times {
            cues.push(Cue { start_ms, end_ms, text: String::new() });
        } else if let Some(Cue { text, .. }) = cues.last_mut() {
            text.extend((!text.is_empty()).then_some('\n'));
            text.push_str(line);
            text.truncate(text.floor_char_boundary(MAX_CHARACTERS));
        }
    }
    cues
}

/// Sorts the cues of all tasks, and keeps one of each, within a video that ends at `end_ms`.
pub(crate) fn merge(mut cues: Vec<Cue>, end_ms: i64) -> Vec<Cue> {
    cues.sort_by(|a, b| (&a.text, a.start_ms).cmp(&(&b.text, b.start_ms)));
    cues.dedup_by(|a, b| a.text == b.text && a.start_ms - b.start_ms <= SAME_TIME_MS);
    for cue in &mut cues {
        (cue.start_ms, cue.end_ms) = (cue.start_ms.max(0), cue.end_ms.min(end_ms));
    }
    cues.retain(|cue| cue.start_ms < cue.end_ms && !cue.text.is_empty());
    cues.sort();
    cues
}

/// Each chapter lasts until the next one.
pub(crate) fn of_chapters(chapters: &[Chapter], end_ms: i64) -> Vec<Cue> {
    let starts = chapters.iter().map(|chapter| (chapter.start_s * 1000.0).round() as i64);
    let ends = starts.clone().skip(1).chain([end_ms]);
    let cue = |((start_ms, next_ms), chapter): ((i64, i64), &Chapter)| Cue {
        start_ms,
        end_ms: next_ms.min(end_ms),
        text: chapter.title.clone(),
    };
    starts.zip(ends).zip(chapters).map(cue).filter(|cue| cue.start_ms < cue.end_ms).collect()
}

/// `header`: lines after the first one.
pub(crate) fn webvtt(header: &str, cues: &[Cue]) -> String {
    let clock = |ms: i64| {
        let hours = ms / 3_600_000;
        let minutes = ms / 60_000 % 60;
        let seconds = ms / 1000 % 60;
        format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}", ms % 1000)
    };
    let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let mut file = format!("WEBVTT\n{header}");
    for cue in cues {
        let tags = STYLES.iter().flat_map(|style| [style.0, style.1]);
        let text = tags.fold(escape(&cue.text), |text, tag| text.replace(&escape(tag), tag));
        let _ = write!(file, "\n{} --> {}\n{text}\n", clock(cue.start_ms), clock(cue.end_ms));
    }
    file
}

/// Duration in milliseconds and content of each sample of a `tx3g` track. Its samples follow each
/// other without gaps, so a sample has all cues of its time. `cues` are sorted.
pub(crate) fn samples(cues: &[Cue]) -> Vec<(u32, Vec<u8>)> {
    let mut times: Vec<i64> =
        cues.iter().flat_map(|cue| [cue.start_ms, cue.end_ms]).chain([0]).collect();
    times.sort_unstable();
    times.dedup();
    let mut later = cues.iter().peekable();
    let mut shown = Vec::<&Cue>::new();
    let sample_at = |pair: &[i64]| {
        shown.extend(std::iter::from_fn(|| later.next_if(|cue| cue.start_ms <= pair[0])));
        shown.retain(|cue| cue.end_ms > pair[0]);
        shown.truncate(MAX_SHOWN);
        let texts: Vec<&str> = shown.iter().map(|cue| cue.text.as_str()).collect();
        (u32::try_from(pair[1] - pair[0]).unwrap_or(u32::MAX), sample(&texts.join("\n")))
    };
    times.windows(2).map(sample_at).collect()
}

/// The text without tags, and a box `styl` if it had some.
fn sample(mut rest: &str) -> Vec<u8> {
    let mut characters = Vec::new();
    let mut flags = 0;
    while let Some(character) = rest.chars().next().filter(|_| characters.len() < MAX_CHARACTERS) {
        if let Some((tag, _, flag)) = STYLES.iter().find(|style| rest.starts_with(style.0)) {
            rest = &rest[tag.len()..];
            flags = flags | flag;
        } else if let Some((_, tag, flag)) = STYLES.iter().find(|style| rest.starts_with(style.1)) {
            rest = &rest[tag.len()..];
            flags = flags & !flag;
        } else {
            characters.push((character, flags));
            rest = &rest[character.len_utf8()..];
        }
    }
    let text: String = characters.iter().map(|(character, _)| character).collect();
    let mut sample = [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat();
    let mut records = Vec::new();
    let mut start = 0;
    for run in characters.chunk_by(|one, other| one.1 == other.1) {
        let end = start + run.len() as u16;
        records.extend((run[0].1 != 0).then(|| style_record(start..end, run[0].1)));
        start = end;
    }
    if !records.is_empty() {
        let count = (records.len() as u16).to_be_bytes();
        sample.extend(crate::container::mp4::wrap(b"styl", &[&count, &records.concat()]));
    }
    sample
}

/// White text of 18 points in font 1.
fn style_record(characters: std::ops::Range<u16>, flags: u8) -> Vec<u8> {
    let numbers = [characters.start, characters.end, 1].map(u16::to_be_bytes);
    [numbers.as_flattened(), &[flags, 18, 255, 255, 255, 255]].concat()
}

/// The sample entry of a text track (3GPP TS 26.245, 5.16): centred at the bottom.
pub(crate) fn sample_entry() -> Vec<u8> {
    let data_reference = 1_u64.to_be_bytes();
    let display_flags = [0; 4];
    let justification = [1, 255];
    let background = [0; 4];
    let text_box = [0; 8];
    let fonts = crate::container::mp4::wrap(b"ftab", &[&[0, 1, 0, 1, 10], b"Sans-Serif"]);
    let style = style_record(0..0, 0);
    let fields: [&[u8]; 7] =
        [&data_reference, &display_flags, &justification, &background, &text_box, &style, &fonts];
    crate::container::mp4::wrap(b"tx3g", &fields)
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
        let cues = merge([parse(file, 0), parse(file, 1)].concat(), 3_605_000);
        assert_eq!(cues, [cue(1000, 2000, "a\nb"), cue(3_600_000, 3_605_000, "c")]);
    }

    #[test]
    fn a_text_with_an_arrow_is_no_cue() {
        assert_eq!(
            parse("00:01.000 --> 00:02.000\n10 --> 20\n", 0),
            [cue(1000, 2000, "10 --> 20")]
        );
    }

    #[test]
    fn a_sample_has_all_cues_of_its_time() {
        let all = samples(&[cue(1000, 3000, "a"), cue(2000, 5000, "b")]);
        let found: Vec<_> = all.iter().map(|(ms, bytes)| (*ms, &bytes[2..])).collect();
        assert_eq!(found, [(1000, &b""[..]), (1000, b"a"), (1000, b"a\nb"), (2000, b"b")]);
    }

    #[test]
    fn only_the_tags_of_styles_stay_tags() {
        let file = webvtt("", &[cue(0, 1, "<i>a</i> --> <script> &")]);
        assert!(file.ends_with("\n<i>a</i> --&gt; &lt;script&gt; &amp;\n"), "{file}");
    }
}
