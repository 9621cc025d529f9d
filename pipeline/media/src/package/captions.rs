//! Automatic captions: where the audio is cut into pieces, and how words become cues.

use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::package::text::{self, Cue};
use crate::probe::index::ReadAt;

/// Samples per second of the PCM that the recognizer gets. It has one channel of 16 bits.
pub const RATE: u64 = 16_000;
const SAMPLE_BYTES: u64 = 2;
/// Three of Whisper's windows. Each task also loads the model.
const PIECE: u64 = 90 * RATE;
/// A piece ends at most so much earlier.
const SEARCHED: u64 = 20 * RATE;
/// The level is measured in steps of 10 ms.
const STEP: u64 = RATE / 100;
/// Longer than the silence inside a word, and shorter than that between two sentences.
const PAUSE_STEPS: usize = 30;

/// The common limits of subtitles, as in the style guides of the BBC and of Netflix.
const LINE_CHARACTERS: usize = 42;
const LONGEST_CUE_S: f64 = 7.0;
const SHORTEST_CUE_MS: i64 = 1000;
/// After so long without a word a new cue begins.
const PAUSE_S: f64 = 0.8;

/// The tasks for captions, in their order. They begin when all other outputs are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Cuts the audio into pieces, and detects its language.
    Split,
    /// Of the piece with this number, from 0.
    Recognize(usize),
    Join,
}

/// A line that the recognizer prints.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Word {
    /// In its piece.
    pub start_s: f64,
    pub end_s: f64,
    /// With the space before it, if the language has spaces.
    pub text: String,
}

/// The time of a position in the PCM.
pub fn seconds(bytes: u64) -> f64 {
    bytes as f64 / (RATE * SAMPLE_BYTES) as f64
}

/// The bytes of each piece. A piece ends in the quietest pause near its full length.
///
/// # Errors
/// The file cannot be read.
pub fn split(pcm: &mut dyn ReadAt) -> io::Result<Vec<Range<u64>>> {
    let mut pieces = Vec::new();
    let mut start = 0;
    while pcm.size() - start > PIECE * SAMPLE_BYTES {
        let from = start + (PIECE - SEARCHED) * SAMPLE_BYTES;
        let end = from + find_pause(&pcm.read(from..from + SEARCHED * SAMPLE_BYTES)?);
        pieces.push(start..end);
        start = end;
    }
    pieces.extend((start < pcm.size()).then(|| start..pcm.size()));
    Ok(pieces)
}

/// The position of the middle of the quietest pause.
fn find_pause(pcm: &[u8]) -> u64 {
    let square = |sample: &[u8; 2]| i64::from(i16::from_le_bytes(*sample)).pow(2);
    let steps = pcm.as_chunks().0.chunks(STEP as usize);
    let energies: Vec<i64> = steps.map(|step| step.iter().map(square).sum()).collect();
    let pauses = energies.windows(PAUSE_STEPS).map(|pause| pause.iter().sum::<i64>());
    let first = pauses.zip(0..).min().map_or(0, |(_, first): (_, u64)| first);
    (first + PAUSE_STEPS as u64 / 2) * STEP * SAMPLE_BYTES
}

/// The cues of a piece that lasts `span` on the timeline. Each has at most two lines.
pub fn cues(words: &[Word], span: &Range<f64>) -> Vec<Cue> {
    let ms = |time_s: f64| ((span.start + time_s.max(0.0)).min(span.end) * 1000.0).round() as i64;
    let mut cues: Vec<Cue> = Vec::new();
    let mut rest = words;
    while let Some(first) = rest.first() {
        let own;
        (own, rest) = rest.split_at(count_in_cue(rest));
        let start_ms = ms(first.start_s);
        let end_ms = ms(own[own.len() - 1].end_s);
        let next_ms = ms(rest.first().map_or(f64::MAX, |next| next.start_s));
        let end_ms = end_ms.max(start_ms + SHORTEST_CUE_MS).min(next_ms);
        cues.push(Cue { start_ms, end_ms, text: in_lines(own) });
    }
    cues.retain(|cue| cue.start_ms < cue.end_ms && cue.text.contains(char::is_alphanumeric));
    cues
}

/// How many of these words the next cue gets: at least one.
fn count_in_cue(words: &[Word]) -> usize {
    let ends_before = |count: &usize| {
        let last = &words[count - 1];
        let next = &words[*count];
        let ends_sentence = last.text.ends_with(['.', '?', '!', '。', '？', '！']);
        ends_sentence && width(&words[..*count]) > LINE_CHARACTERS / 3
            || next.start_s - last.end_s > PAUSE_S
            || next.end_s - words[0].start_s > LONGEST_CUE_S
            || break_lines(&words[..=*count]).1 > LINE_CHARACTERS
    };
    (1..words.len()).find(ends_before).unwrap_or(words.len())
}

fn line(words: &[Word]) -> String {
    let text: String = words.iter().map(|word| word.text.as_str()).collect();
    text.replace(char::is_control, " ").trim().to_owned()
}

fn width(words: &[Word]) -> usize {
    line(words).chars().count()
}

/// The number of words in the first line, and the width of the longer line.
fn break_lines(words: &[Word]) -> (usize, usize) {
    let one_line = (words.len(), width(words));
    let broken = (1..words.len()).map(|at| (at, width(&words[..at]).max(width(&words[at..]))));
    let best = broken.min_by_key(|(_, width)| *width);
    best.filter(|_| one_line.1 > LINE_CHARACTERS).unwrap_or(one_line)
}

fn in_lines(words: &[Word]) -> String {
    let (first, second) = words.split_at(break_lines(words).0);
    format!("{}\n{}", line(first), line(second)).trim().to_owned()
}

/// `language`: as Whisper names it, mostly by ISO 639-1.
pub fn webvtt(language: &str, cues: &[Cue]) -> Vec<u8> {
    text::webvtt(&format!("Kind: captions\nLanguage: {language}\n"), cues).into_bytes()
}

/// Whether a language can have this code.
pub fn is_language(code: &str) -> bool {
    (2..=3).contains(&code.len()) && code.bytes().all(|byte| byte.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::live::InMemory;

    #[test]
    fn a_piece_ends_in_a_pause_and_not_in_the_short_silence_inside_a_word() {
        let sample = |number: u64| match number as f64 / RATE as f64 {
            75.0..75.1 => 0_i16,
            82.0..82.4 | 160.0..160.4 => 50,
            _ => 5000,
        };
        let pcm: Vec<u8> = (0..200 * RATE).map(sample).flat_map(i16::to_le_bytes).collect();
        let pieces = split(&mut InMemory(&pcm)).unwrap();
        let ends: Vec<f64> = pieces.iter().map(|piece| seconds(piece.end)).collect();
        assert_eq!(ends, [82.15, 160.15, 200.0]);
        assert!(pieces[0].start == 0 && pieces.windows(2).all(|two| two[0].end == two[1].start));
        assert_eq!(split(&mut InMemory(&[])).unwrap(), []);
    }

    /// Each word lasts 0.3 s, and `_` is a pause of that length.
    fn spoken(text: &str) -> Vec<(i64, i64, String)> {
        let word = |(number, text): (u32, &str)| {
            let start_s = f64::from(number) * 0.3;
            (text != "_").then(|| Word { start_s, end_s: start_s + 0.3, text: format!(" {text}") })
        };
        let words: Vec<Word> = (0..).zip(text.split(' ')).filter_map(word).collect();
        let all = cues(&words, &(100.0..190.0));
        all.into_iter().map(|cue| (cue.start_ms, cue.end_ms, cue.text)).collect()
    }

    #[test]
    fn a_cue_ends_with_a_sentence_or_a_pause_and_can_be_read() {
        let wanted = [
            (100_000, 101_500, "Yes. This is the first."),
            (101_500, 102_500, "Then"),
            (103_000, 104_000, "more"),
        ];
        let found = spoken("Yes. This is the first. Then _ _ _ _ more _ _ _ ♪");
        assert_eq!(found, wanted.map(|(start, end, text)| (start, end, text.to_owned())));
    }

    #[test]
    fn a_long_sentence_keeps_all_words_in_cues_of_two_short_lines() {
        let text = ["seventeen"; 50].join(" ");
        let texts: Vec<String> = spoken(&text).into_iter().map(|cue| cue.2).collect();
        let fits = |text: &String| text.lines().all(|line| line.len() <= LINE_CHARACTERS);
        assert!(texts.iter().all(|text| text.lines().count() <= 2 && fits(text)), "{texts:?}");
        assert_eq!((texts.len(), texts.join(" ").replace('\n', " ")), (7, text));
    }
}
