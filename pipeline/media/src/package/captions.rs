//! Automatic captions: cuts the audio into chunks for speech-to-text, and groups words into cues.

use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::container::ReadAt;
use crate::encode::files::PCM_RATE;
use crate::model::cue::Cue;
use crate::model::language::normalize_language_tag;
use crate::model::source::Label;
use crate::package::file::File;
use crate::package::hls::vod;
use crate::package::presentation::Presentation;
use crate::package::{dash, text};

const SAMPLE_BYTES: u64 = 2;
const BYTES_PER_S: u64 = PCM_RATE * SAMPLE_BYTES;
/// A chunk has three of Whisper's windows, because each task also has to load the model.
const MAX_CHUNK_BYTES: u64 = 90 * BYTES_PER_S;
/// This much at the end of a chunk is searched for a pause.
const SEARCH_BYTES: u64 = 20 * BYTES_PER_S;
/// The level is measured in steps of 10 ms.
const STEP_SAMPLES: usize = PCM_RATE as usize / 100;
/// A pause is longer than the silence inside a word, and shorter than that between two sentences.
const PAUSE_STEPS: usize = 30;

// These are the common limits of subtitles, as in the style guides of the BBC and of Netflix.
const MAX_LINE_CHARACTERS: usize = 42;
const MAX_CUE_S: f64 = 7.0;
const MIN_CUE_MS: i64 = 1000;

/// A longer silence between two words starts a new cue.
const MAX_SILENCE_S: f64 = 0.8;

/// A word that speech-to-text has recognized. Its times count from the start of its chunk.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Word {
    pub start_s: f64,
    pub end_s: f64,
    /// The text includes the space before the word, if the language has spaces.
    pub text: String,
}

/// Converts a position in [`crate::encode::files::PCM`] to its time.
pub fn bytes_to_seconds(bytes: u64) -> f64 {
    bytes as f64 / BYTES_PER_S as f64
}

/// Splits PCM audio into chunks that end in pauses, and returns their byte ranges.
///
/// # Errors
/// The file cannot be read.
pub fn split(pcm: &mut dyn ReadAt) -> io::Result<Vec<Range<u64>>> {
    let mut chunks = Vec::new();
    let mut start = 0;
    while pcm.size() - start > MAX_CHUNK_BYTES {
        let search_end = start + MAX_CHUNK_BYTES;
        let search_start = search_end - SEARCH_BYTES;
        let end = search_start + find_pause(&pcm.read(search_start..search_end)?);
        chunks.push(start..end);
        start = end;
    }
    if start < pcm.size() {
        chunks.push(start..pcm.size());
    }
    Ok(chunks)
}

/// Returns the byte position of the middle of the quietest pause.
fn find_pause(pcm: &[u8]) -> u64 {
    let (samples, _) = pcm.as_chunks();
    let square = |sample: &[u8; 2]| i64::from(i16::from_le_bytes(*sample)).pow(2);
    let energies: Vec<i64> =
        samples.chunks(STEP_SAMPLES).map(|step| step.iter().map(square).sum()).collect();

    let first_step = energies
        .windows(PAUSE_STEPS)
        .enumerate()
        .min_by_key(|(_, window)| window.iter().sum::<i64>())
        .map_or(0, |(step, _)| step);
    let middle_sample = (first_step + PAUSE_STEPS / 2) * STEP_SAMPLES;
    middle_sample as u64 * SAMPLE_BYTES
}

/// Groups the words of a chunk into cues of at most two lines. `span` is the chunk's interval on
/// the timeline, in seconds.
pub fn build_cues(words: &[Word], span: &Range<f64>) -> Vec<Cue> {
    let to_timeline_ms = |time_s: f64| text::to_ms((span.start + time_s.max(0.0)).min(span.end));

    let mut cues = Vec::new();
    let mut remaining = words;
    while !remaining.is_empty() {
        let (cue_words, later_words) = remaining.split_at(count_words_in_next_cue(remaining));
        let start_ms = to_timeline_ms(cue_words[0].start_s);
        let speech_end_ms = to_timeline_ms(cue_words[cue_words.len() - 1].end_s);
        let next_cue_ms = to_timeline_ms(later_words.first().map_or(f64::MAX, |word| word.start_s));
        let end_ms = speech_end_ms.max(start_ms + MIN_CUE_MS).min(next_cue_ms);

        let text = wrap_lines(cue_words);
        if start_ms < end_ms && text.contains(char::is_alphanumeric) {
            cues.push(Cue { start_ms, end_ms, text });
        }
        remaining = later_words;
    }
    cues
}

fn count_words_in_next_cue(words: &[Word]) -> usize {
    (1..words.len()).find(|count| is_cue_complete(words, *count)).unwrap_or(words.len())
}

/// Whether a cue should end after the first `count` words, although another word follows.
fn is_cue_complete(words: &[Word], count: usize) -> bool {
    let last = &words[count - 1];
    let next = &words[count];
    let ends_sentence = last.text.ends_with(['.', '?', '!', '。', '？', '！']);
    let can_stand_alone = measure_width(&words[..count]) > MAX_LINE_CHARACTERS / 3;

    (ends_sentence && can_stand_alone)
        || next.start_s - last.end_s > MAX_SILENCE_S
        || next.end_s - words[0].start_s > MAX_CUE_S
        || choose_line_break(&words[..=count]).width > MAX_LINE_CHARACTERS
}

struct LineBreak {
    words_in_first_line: usize,
    /// The number of characters in the longer line.
    width: usize,
}

/// Keeps the words on one line if they fit, and otherwise balances two lines.
fn choose_line_break(words: &[Word]) -> LineBreak {
    let break_after = |count: usize| LineBreak {
        words_in_first_line: count,
        width: measure_width(&words[..count]).max(measure_width(&words[count..])),
    };

    let single_line = break_after(words.len());
    if single_line.width <= MAX_LINE_CHARACTERS {
        return single_line;
    }
    (1..words.len()).map(break_after).min_by_key(|candidate| candidate.width).unwrap_or(single_line)
}

fn wrap_lines(words: &[Word]) -> String {
    let (first_line, second_line) = words.split_at(choose_line_break(words).words_in_first_line);
    format!("{}\n{}", join_words(first_line), join_words(second_line)).trim().to_owned()
}

fn join_words(words: &[Word]) -> String {
    let text: String = words.iter().map(|word| word.text.as_str()).collect();
    text.replace(char::is_control, " ").trim().to_owned()
}

fn measure_width(words: &[Word]) -> usize {
    join_words(words).chars().count()
}

/// Writes the captions file. `language` is Whisper's code, which mostly follows ISO 639-1.
pub fn write_webvtt(language: &str, cues: &[Cue]) -> Vec<u8> {
    text::write_webvtt(&format!("Kind: captions\nLanguage: {language}\n"), cues).into_bytes()
}

/// Adds the captions to an HLS output as its last subtitle track. Returns the new files, followed
/// by the manifests, which replace those without the captions.
pub fn add_subtitle_track(
    mut presentation: Presentation,
    language: &str,
    cues: &[Cue],
) -> Vec<File> {
    let mut label = Label { language: normalize_language_tag(language), ..Label::default() };
    let language_name = label.known_language().map_or("Captions", |language| language.to_name());
    label.title = Some(format!("{language_name} (automatic)"));

    let file_name = presentation.add_subtitles(label, true);
    let webvtt = text::write_webvtt(&vod::write_timestamp_map(), cues);
    let mut files = vec![File::from_bytes(file_name, webvtt.into_bytes())];
    if let Some(subtitles) = presentation.subtitles.last() {
        files.push(vod::write_subtitle_playlist(subtitles, presentation.end_s()));
    }
    files.extend([dash::write_manifest(&presentation), vod::write_master(&presentation)]);
    files
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::InMemory;

    #[test]
    fn a_chunk_ends_in_a_pause_and_not_in_the_short_silence_inside_a_word() {
        let sample = |number: u64| match number as f64 / PCM_RATE as f64 {
            75.0..75.1 => 0_i16,
            82.0..82.4 | 160.0..160.4 => 50,
            _ => 5000,
        };
        let pcm: Vec<u8> = (0..200 * PCM_RATE).map(sample).flat_map(i16::to_le_bytes).collect();
        let chunks = split(&mut InMemory(&pcm)).unwrap();
        let ends: Vec<f64> = chunks.iter().map(|chunk| bytes_to_seconds(chunk.end)).collect();
        assert_eq!(ends, [82.15, 160.15, 200.0]);
        assert!(chunks[0].start == 0 && chunks.windows(2).all(|pair| pair[0].end == pair[1].start));
        assert_eq!(split(&mut InMemory(&[])).unwrap(), []);
    }

    /// Each word lasts 0.3 s, and `_` is a pause of that duration.
    fn caption(text: &str) -> Vec<Cue> {
        let word = |(number, text): (u32, &str)| {
            let start_s = f64::from(number) * 0.3;
            (text != "_").then(|| Word { start_s, end_s: start_s + 0.3, text: format!(" {text}") })
        };
        let words: Vec<Word> = (0..).zip(text.split(' ')).filter_map(word).collect();
        build_cues(&words, &(100.0..190.0))
    }

    #[test]
    fn a_cue_ends_with_a_sentence_or_a_pause_and_can_be_read() {
        let expected = [
            (100_000, 101_500, "Yes. This is the first."),
            (101_500, 102_500, "Then"),
            (103_000, 104_000, "more"),
        ];
        let cues = caption("Yes. This is the first. Then _ _ _ _ more _ _ _ ♪");
        assert_eq!(
            cues,
            expected.map(|(start_ms, end_ms, text)| Cue { start_ms, end_ms, text: text.into() })
        );
    }

    #[test]
    fn a_long_sentence_keeps_all_words_in_cues_of_two_short_lines() {
        let text = ["seventeen"; 50].join(" ");
        let texts: Vec<String> = caption(&text).into_iter().map(|cue| cue.text).collect();
        let fits = |text: &String| text.lines().all(|line| line.len() <= MAX_LINE_CHARACTERS);
        assert!(texts.iter().all(|text| text.lines().count() <= 2 && fits(text)), "{texts:?}");
        assert_eq!(texts.len(), 7);
        assert_eq!(texts.join(" ").replace('\n', " "), text);
    }
}
