//! Writes the DASH manifest (ISO 23009-1) of a finished output. It refers to the same media and
//! subtitles as the HLS playlists.

use crate::model::recipe::Codec;
use crate::model::source::{AudioPurpose, Label, Size};
use crate::model::time::SEGMENT_OFFSET_S;
use crate::package::file::File;
use crate::package::hls::vod::choose_target_duration;
use crate::package::presentation::{AAC_LC, Audio, MediaFile, Presentation, Subtitles, Variant};

/// This is the only profile for ISO media files that allows `SegmentList`.
const PROFILE: &str = "urn:mpeg:dash:profile:isoff-main:2011";
const ROLE_SCHEME: &str = "urn:mpeg:dash:role:2011";
const CHANNELS_SCHEME: &str = "urn:mpeg:dash:23003:3:audio_channel_configuration:2011";
const CEA_608_SCHEME: &str = "urn:scte:dash:cc:cea-608:2015";
/// `bandwidth` is mandatory, but subtitles are too small to matter.
const SUBTITLE_BITS_PER_S: u64 = 256;
const SET_START: &str = "  <AdaptationSet ";
const SET_END: &str = "</AdaptationSet>\n";
const PERIOD_END: &str = " </Period>\n";

pub fn write_manifest(presentation: &Presentation) -> File {
    // A player switches freely within an adaptation set, so each codec and track has its own.
    let target_duration = choose_target_duration(presentation);
    let mut sets = Vec::new();
    for variants in presentation.variants.chunk_by(|left, right| left.codec == right.codec) {
        sets.push(describe_video(presentation, variants, target_duration));
    }
    for (index, audio) in presentation.audios.iter().enumerate() {
        let role = choose_audio_role(index, audio.label.purpose);
        sets.push(describe_audio(audio, role, target_duration));
    }
    for subtitles in &presentation.subtitles {
        sets.push(describe_subtitles(subtitles, presentation.end_s()));
    }

    let numbered_sets = (0..).zip(sets).map(|(id, set)| set.attribute("id", id));
    let period = Element::new("Period").attribute("start", "PT0S").children(numbered_sets);
    let manifest = Element::new("MPD")
        .attribute("xmlns", "urn:mpeg:dash:schema:mpd:2011")
        .attribute("profiles", PROFILE)
        .attribute("type", "static")
        .attribute("mediaPresentationDuration", format!("PT{:.3}S", presentation.end_s()))
        .attribute("minBufferTime", format!("PT{target_duration}S"))
        .child(period);

    let mut xml = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n".to_owned();
    manifest.write(&mut xml, 0);
    File::from_bytes(format!("{}.mpd", presentation.stem), xml.into_bytes())
}

/// Reads the duration from what [`write_manifest`] has written.
pub fn read_duration_s(manifest: &str) -> Option<f64> {
    let (_, rest) = manifest.split_once("mediaPresentationDuration=\"PT")?;
    rest.split_once("S\"")?.0.parse().ok().filter(|_| manifest.contains(PERIOD_END))
}

/// Replaces the subtitles with this index in what [`write_manifest`] has written, or appends them.
/// Searching its text is safe, because titles are escaped.
pub fn put_subtitles(manifest: &mut String, index: usize, subtitles: &Subtitles, duration_s: f64) {
    let text_set_start = format!("{SET_START}contentType=\"text\"");
    let end_of_period = manifest.find(PERIOD_END).unwrap_or(manifest.len());
    let replaced = manifest.match_indices(&text_set_start).nth(index).and_then(|(start, _)| {
        Some(start..start + manifest[start..].find(SET_END)? + SET_END.len())
    });
    let place = replaced.unwrap_or(end_of_period..end_of_period);

    let id = manifest[..place.start].matches(SET_START).count();
    let mut xml = String::new();
    describe_subtitles(subtitles, duration_s).attribute("id", id).write(&mut xml, 2);
    manifest.replace_range(place, &xml);
}

fn describe_video(
    presentation: &Presentation,
    variants: &[Variant],
    target_duration: u64,
) -> Element {
    let mut set = create_set("video", "video/mp4", &Label::default())
        .attribute("segmentAlignment", true)
        .attribute("startWithSAP", 1);
    if presentation.has_closed_captions && variants[0].codec == Codec::H264 {
        set = set.child(create_descriptor("Accessibility", CEA_608_SCHEME, "CC1=und"));
    }

    set.children(variants.iter().map(|Variant { media, size, codec_name, frame_rate, .. }| {
        let Size { width, height } = size;
        let representation = describe_media(media, codec_name, target_duration)
            .attribute("width", width)
            .attribute("height", height);
        match frame_rate.or(presentation.frame_rate) {
            Some(rate) => representation.attribute("frameRate", rate),
            None => representation,
        }
    }))
}

/// The first track is the one that players should play, whatever it is for.
fn choose_audio_role(index: usize, purpose: Option<AudioPurpose>) -> &'static str {
    match purpose {
        _ if index == 0 => "main",
        Some(AudioPurpose::Description) => "description",
        Some(AudioPurpose::Commentary) => "commentary",
        Some(AudioPurpose::ClearDialogue) => "enhanced-audio-intelligibility",
        None => "alternate",
    }
}

fn describe_audio(audio: &Audio, role: &str, target_duration: u64) -> Element {
    let Audio { media, label, channels } = audio;
    create_set("audio", "audio/mp4", label)
        .attribute("audioSamplingRate", media.timescale)
        .child(create_descriptor("AudioChannelConfiguration", CHANNELS_SCHEME, channels))
        .children(describe_title(label))
        .child(create_descriptor("Role", ROLE_SCHEME, role))
        .child(describe_media(media, AAC_LC, target_duration))
}

/// DASH players ignore the file's `X-TIMESTAMP-MAP`, and count its cues from the period's start.
///
/// The file is listed as a segment, because dash.js 5.3 discards a plain `BaseURL` that is still
/// loading during a seek. The player even seeks by itself if the first frame is a little late.
fn describe_subtitles(subtitles: &Subtitles, duration_s: f64) -> Element {
    let Subtitles { stem, label, .. } = subtitles;
    let role = if label.is_forced { "forced-subtitle" } else { "subtitle" };
    let list = Element::new("SegmentList")
        .attribute("timescale", 1000)
        .attribute("duration", (1000.0 * duration_s).ceil())
        .child(Element::new("SegmentURL").attribute("media", subtitles.file_name()));
    let representation = Element::new("Representation")
        .attribute("id", stem)
        .attribute("bandwidth", SUBTITLE_BITS_PER_S)
        .child(list);

    create_set("text", "text/vtt", label)
        .children(describe_title(label))
        .child(create_descriptor("Role", ROLE_SCHEME, role))
        .child(representation)
}

fn describe_media(media: &MediaFile, codec_name: &str, target_duration: u64) -> Element {
    let offset_ticks = SEGMENT_OFFSET_S * i64::from(media.timescale);
    let initialization =
        Element::new("Initialization").attribute("range", format!("0-{}", media.init_bytes - 1));
    let segments = media.byte_ranges().map(|bytes| {
        let range = format!("{}-{}", bytes.start, bytes.end - 1);
        Element::new("SegmentURL").attribute("mediaRange", range)
    });
    let list = Element::new("SegmentList")
        .attribute("timescale", media.timescale)
        .attribute("presentationTimeOffset", offset_ticks)
        .child(initialization)
        .child(describe_timeline(media, offset_ticks))
        .children(segments);

    Element::new("Representation")
        .attribute("id", &media.stem)
        .attribute("codecs", codec_name)
        .attribute("bandwidth", media.peak_bitrate(target_duration))
        .child(Element::with_text("BaseURL", &media.file_name()))
        .child(list)
}

/// Lists the presentation times of the segments. Equal durations are not joined with `r`, because
/// dash.js 5.3 would then fetch the same byte range for all of them.
fn describe_timeline(media: &MediaFile, offset_ticks: i64) -> Element {
    let mut timeline = Element::new("SegmentTimeline");
    for (index, segment) in media.segments.iter().enumerate() {
        let mut entry = Element::new("S");
        if index == 0 {
            entry = entry.attribute("t", offset_ticks + media.start_ticks);
        }
        timeline = timeline.child(entry.attribute("d", segment.duration_ticks));
    }
    timeline
}

fn create_set(content_type: &str, mime_type: &str, label: &Label) -> Element {
    let set = Element::new("AdaptationSet")
        .attribute("contentType", content_type)
        .attribute("mimeType", mime_type);
    match label.language_tag() {
        Some(tag) => set.attribute("lang", tag),
        None => set,
    }
}

fn describe_title(label: &Label) -> Option<Element> {
    label.title.as_ref().map(|title| Element::with_text("Label", title))
}

fn create_descriptor(name: &'static str, scheme: &str, value: impl ToString) -> Element {
    Element::new(name).attribute("schemeIdUri", scheme).attribute("value", value)
}

/// An XML element that has either text or children. Its attributes and text are already escaped.
#[derive(Default)]
struct Element {
    name: &'static str,
    attributes: String,
    text: String,
    children: Vec<Element>,
}

impl Element {
    fn new(name: &'static str) -> Self {
        Self { name, ..Self::default() }
    }

    fn with_text(name: &'static str, text: &str) -> Self {
        Self { text: escape(text), ..Self::new(name) }
    }

    fn attribute(mut self, name: &str, value: impl ToString) -> Self {
        self.attributes += &format!(" {name}=\"{}\"", escape(&value.to_string()));
        self
    }

    fn child(self, child: Self) -> Self {
        self.children([child])
    }

    fn children(mut self, children: impl IntoIterator<Item = Self>) -> Self {
        self.children.extend(children);
        self
    }

    fn write(&self, xml: &mut String, depth: usize) {
        let Self { name, attributes, text, children } = self;
        let indent = " ".repeat(depth);
        if !children.is_empty() {
            *xml += &format!("{indent}<{name}{attributes}>\n");
            for child in children {
                child.write(xml, depth + 1);
            }
            *xml += &format!("{indent}</{name}>\n");
        } else if text.is_empty() {
            *xml += &format!("{indent}<{name}{attributes}/>\n");
        } else {
            *xml += &format!("{indent}<{name}{attributes}>{text}</{name}>\n");
        }
    }
}

/// Escapes the markup in a text, and removes the characters that XML forbids.
fn escape(text: &str) -> String {
    let is_forbidden = |character| matches!(character, '\0'..='\x1f' | '\u{fffe}' | '\u{ffff}');
    text.replace(is_forbidden, "")
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_audio_track_is_the_main_one() {
        let description = Some(AudioPurpose::Description);
        assert_eq!(choose_audio_role(0, description), "main");
        assert_eq!(choose_audio_role(1, description), "description");
        assert_eq!(choose_audio_role(1, None), "alternate");
    }

    #[test]
    fn the_title_of_a_track_cannot_break_the_manifest() {
        let mut xml = String::new();
        Element::with_text("Label", "</Label>\u{1}Q&A \"1\"\u{ffff}").write(&mut xml, 0);
        assert_eq!(xml, "<Label>&lt;/Label&gt;Q&amp;A &quot;1&quot;</Label>\n");
    }
}
