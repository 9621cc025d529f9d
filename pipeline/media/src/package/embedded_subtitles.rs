//! Reads the subtitle tracks of a source from what ffmpeg has extracted.
//!
//! ffmpeg passes on the bytes of a text as they are, which keeps a code page intact. UTF-16 does
//! not survive its decoders, so that is read from the packets themselves.

use serde::{Deserialize, Serialize};

use crate::model::cue::Cue;
use crate::model::time::TimeBase;
use crate::package::ass::parse_ass;
use crate::package::charset::decode_parts;
use crate::package::text::{clean_text, parse_webvtt, to_ms};

/// What ffmpeg has written for one task's part of a track, if that is not UTF-8.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndecodedText {
    pub bytes: Vec<u8>,
    pub shift_ms: i64,
}

/// Parses ffmpeg's ASS or WebVTT, and adds `shift_ms` to its times.
pub fn parse_extracted(text: &str, is_ass: bool, shift_ms: i64) -> Vec<Cue> {
    if is_ass { parse_ass(text, shift_ms) } else { parse_webvtt(text, shift_ms) }
}

/// Decodes and parses the parts of one track.
pub fn decode_track(parts: &[&UndecodedText], is_ass: bool) -> Vec<Cue> {
    let bytes: Vec<&[u8]> = parts.iter().map(|part| part.bytes.as_slice()).collect();
    let texts = decode_parts(&bytes).into_iter().zip(parts);
    texts.flat_map(|(text, part)| parse_extracted(&text, is_ass, part.shift_ms)).collect()
}

/// Returns the cues of a track if it has UTF-16. `framecrc` lists the packets that are in `data`.
pub fn read_utf16(
    framecrc: &str,
    time_base: TimeBase,
    mut data: &[u8],
    shift_ms: i64,
) -> Option<Vec<Cue>> {
    // In an MP4, the text follows its length, and styles follow the text (3GPP TS 26.245, 5.17).
    let has_lengths = framecrc.contains("#codec_id 0: mov_text");

    let mut cues = Vec::new();
    let mut texts = Vec::new();
    for line in framecrc.lines().filter(|line| line.starts_with("0,")) {
        let mut numbers = line.split(',').skip(2).map(|field| field.trim().parse::<i64>().ok());
        let pts = numbers.next()??;
        let duration = numbers.next()??;
        let packet = data.split_off(..usize::try_from(numbers.next()??).ok()?)?;

        texts.push(match packet.split_first_chunk() {
            Some((length, rest)) if has_lengths => {
                rest.get(..u16::from_be_bytes(*length).into()).unwrap_or(rest)
            }
            _ => packet,
        });
        // An absurd time could overflow when it is shifted.
        let to_timeline = |ticks| to_ms(time_base.seconds(ticks).clamp(-1e12, 1e12)) + shift_ms;
        let end_ms = to_timeline(pts.saturating_add(duration));
        cues.push(Cue { start_ms: to_timeline(pts), end_ms, text: String::new() });
    }

    if !texts.iter().any(|text| matches!(text, [0xfe, 0xff, ..] | [0xff, 0xfe, ..])) {
        return None;
    }
    for (cue, text) in cues.iter_mut().zip(decode_parts(&texts)) {
        cue.text = clean_text(text.trim_end_matches('\0'));
    }
    Some(cues)
}
