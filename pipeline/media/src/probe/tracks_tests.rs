//! The table of cases for the choice of tracks.

use serde_json::{Value, json};

use super::ffprobe::{Header, Packets};
use super::tracks::choose_tracks;
use crate::model::source::Mix;
use crate::model::warning::WarningCode::{self, *};

/// Builds ffprobe's JSON for a stream from words such as `pcm as:FL language:eng is:comment`.
fn build_stream(index: usize, words: &str) -> Value {
    let mut stream = json!({"index": index, "disposition": {}, "tags": {}});
    for word in words.split(' ') {
        match word.split_once(':').unwrap_or((word, "")) {
            ("video", lines) => {
                let lines: u32 = lines.parse().unwrap();
                stream["codec_type"] = json!("video");
                stream["width"] = json!(lines * 2);
                stream["height"] = json!(lines);
                stream["pix_fmt"] = json!("yuv420p");
            }
            (codec @ ("pcm" | "aac"), channels) => {
                stream["codec_type"] = json!("audio");
                stream["codec_name"] = json!(codec);
                stream["channels"] = json!(channels.parse().unwrap_or(1));
                stream["sample_fmt"] = json!("s16");
            }
            (kind @ ("subtitle" | "data"), codec) => {
                stream["codec_type"] = json!(kind);
                stream["codec_name"] = json!(codec);
            }
            ("undecodable", _) => stream["sample_fmt"] = json!(""),
            ("as", speaker) => stream["channel_layout"] = json!(format!("1 channels ({speaker})")),
            ("layout", name) => stream["channel_layout"] = json!(name.replace('_', " ")),
            (tag @ ("language" | "title" | "handler_name"), value) => {
                stream["tags"][tag] = json!(value.replace('_', " "))
            }
            ("is", disposition) => stream["disposition"][disposition] = json!(1),
            ("packets", count) => stream["packets"] = json!(count.parse::<u32>().unwrap()),
            ("program", number) => stream["program"] = json!(number),
            _ => panic!("{word}"),
        }
    }
    stream
}

fn build_file(streams: &str) -> (Header, Packets) {
    let streams: Vec<Value> =
        streams.split(", ").enumerate().map(|(index, words)| build_stream(index, words)).collect();
    let programs = ["1", "2", "3"].map(|number| {
        let members: Vec<_> = streams.iter().filter(|stream| stream["program"] == number).collect();
        json!({"streams": members})
    });

    let mut packets = Packets::default();
    for stream in &streams {
        for time in 0..stream["packets"].as_u64().unwrap_or(5) {
            packets.add_line(&format!("{},{time},{time},1,0,K_", stream["index"]));
        }
    }
    (serde_json::from_value(json!({"streams": streams, "programs": programs})).unwrap(), packets)
}

/// Each case has the streams of a file, the choice by their indexes, and the warnings. The choice
/// begins with the video, and a `+` joins the streams of one audio track.
#[rustfmt::skip]
const CASES: &[(&str, &str, &[WarningCode])] = &[
    // The video
    ("video:720, aac:2, subtitle:subrip, data:bin_data", "0 1 2", &[]),
    ("video:180, video:720, aac:2", "1 2", &[VideoLeftOut]),
    ("video:720, video:180 is:default", "1", &[VideoLeftOut]),
    ("video:2000 is:default packets:1, video:180", "1", &[]),
    ("video:2000 is:attached_pic, video:180", "1", &[]),
    ("video:0 packets:0, video:180", "1", &[]),
    ("aac:2, video:500 is:attached_pic packets:1", "1 0", &[]),
    // Programs
    ("aac:2 program:1, video:576 program:2, aac:2 program:2", "1 2", &[ProgramsLeftOut]),
    ("video:576 program:1, aac:2 program:1, video:1080 program:2, aac:2 program:2",
        "2 3", &[ProgramsLeftOut]),
    ("aac:2 program:1, aac:2 program:2", "0", &[ProgramsLeftOut]),
    ("video:576 program:2, aac:2 program:2, aac:2", "0 1 2", &[]),
    // The main audio
    ("aac:2, aac:2 is:default", "1 0", &[]),
    ("aac:2 is:visual_impaired is:default, aac:2", "1 0", &[]),
    ("aac:2 is:comment, aac:2 is:hearing_impaired, aac:2", "2 0 1", &[]),
    ("aac:2 title:Commentary is:default, aac:2 language:qad, aac:2", "2 0 1", &[]),
    ("aac:2 title:English_AD, aac:2 title:Audiodeskription, aac:2 title:Road", "2 0 1", &[]),
    ("aac:2 handler_name:Commentary, aac:2 handler_name:Main", "1 0", &[]),
    ("aac:2 title:Film_(no_commentary), aac:2", "0 1", &[]),
    ("aac:2 title:Without_audio_description, aac:2", "0 1", &[]),
    ("aac:2 title:No_Way_Out_Commentary, aac:2 title:Dr._No_-_Commentary, aac:2", "2 0 1", &[]),
    ("aac:2 is:default packets:0, aac:2", "1 0", &[]),
    ("video:720, aac:2 undecodable, aac:2", "0 2", &[AudioLeftOut]),
    ("video:720, aac:0", "0", &[AudioLeftOut]),
    // Mono tracks with labels
    ("pcm as:FL, pcm as:FR, pcm layout:mono, pcm as:LFE, pcm as:BL, pcm as:BR", "0+1+2+3+4+5", &[]),
    ("pcm as:FL, pcm, pcm as:FR, pcm as:SL, pcm as:SR, pcm as:LFE, pcm as:DL, pcm as:DR",
        "0+1+2+3+4+5 6+7", &[]),
    ("pcm as:FL, pcm as:FR, pcm as:FL, pcm as:FR is:default", "2+3 0+1", &[]),
    ("pcm as:FL language:eng, pcm as:FL language:fra, pcm as:FR language:eng, \
      pcm as:FR language:fra", "0+2 1+3", &[]),
    ("pcm as:FL language:eng, pcm as:FR language:fra", "0 1", &[]),
    ("pcm as:FL, pcm as:FR, pcm is:comment", "0+1 2", &[]),
    ("aac title:Left, aac title:R", "0+1", &[]),
    ("pcm title:Stereo_L, pcm title:Stereo_R", "0+1", &[]),
    ("pcm title:Left, pcm title:Right, pcm title:Center, pcm title:Subwoofer, \
      pcm title:Rear_Left, pcm title:Rear_Right", "0+1+2+3+4+5", &[]),
    ("pcm title:Left, pcm title:Right, pcm title:Center_(Voice), pcm title:Low_Frequency_Effects, \
      pcm title:Left_Surround, pcm title:Right_Surround", "0+1+2+3+4+5", &[]),
    ("pcm title:Lf, pcm title:Rf, pcm title:C, pcm title:Back_Left, pcm title:Back_Right, \
      pcm title:Side_Left, pcm title:Side_Right", "0+1+2+3+4+5+6", &[]),
    ("pcm title:Left, pcm title:Right, pcm title:Spanish_Dialog", "0+1 2", &[]),
    ("pcm:2, pcm:2 layout:2_channels_(FC+LFE)", "0 1", &[ChannelsGuessed]),
    ("pcm title:English_L, pcm title:French_L, pcm title:English_R, pcm title:French_R",
        "0+2 1+3", &[]),
    ("pcm title:Left, pcm title:Right, pcm title:Spanish", "0+1 2", &[]),
    // Mono tracks without labels
    ("pcm, pcm", "0+1", &[ChannelsGuessed]),
    ("pcm title:A1, pcm title:A2, pcm title:A3", "0+1 2", &[ChannelsGuessed]),
    ("pcm, pcm, pcm, pcm, pcm, pcm", "0+1+2+3+4+5", &[ChannelsGuessed]),
    ("pcm, pcm, pcm, pcm, pcm, pcm, pcm, pcm", "0+1+2+3+4+5 6+7", &[ChannelsGuessed]),
    ("pcm, pcm, pcm, pcm", "0+1 2+3", &[ChannelsGuessed]),
    ("aac, aac", "0 1", &[ChannelsGuessed]),
    ("pcm language:eng, pcm language:fra", "0 1", &[]),
    ("pcm title:English, pcm title:French", "0 1", &[ChannelsGuessed]),
    ("pcm handler_name:English, pcm handler_name:French", "0 1", &[ChannelsGuessed]),
    ("pcm handler_name:L-SMASH_Handler, pcm handler_name:L-SMASH_Handler", "0+1",
        &[ChannelsGuessed]),
    ("aac title:EN, aac title:FR", "0 1", &[ChannelsGuessed]),
    ("aac title:LT, aac title:FR", "0 1", &[ChannelsGuessed]),
    ("pcm:6", "0", &[ChannelsGuessed]),
    ("pcm:6 layout:5.1(side)", "0", &[]),
    // Subtitles
    ("video:720, subtitle:dvb_subtitle, subtitle:ass", "0 2", &[SubtitlesLeftOut]),
    ("video:720, data:smpte_436m_anc", "0", &[SubtitlesLeftOut]),
];

#[test]
fn tracks_are_chosen_as_a_player_would() {
    for (streams, expected, expected_warnings) in CASES {
        let (header, packets) = build_file(streams);
        let choice = choose_tracks(&header, &packets).unwrap();

        let mut chosen = Vec::from_iter(choice.video.map(|stream| stream.index.to_string()));
        for audio in &choice.audios {
            let indexes: Vec<_> =
                audio.streams.iter().map(|stream| stream.index.to_string()).collect();
            chosen.push(indexes.join("+"));
        }
        chosen.extend(choice.subtitles.iter().map(|stream| stream.index.to_string()));
        assert_eq!(chosen.join(" "), *expected, "{streams}");

        let warnings: Vec<_> = choice.warnings.iter().map(|warning| warning.code).collect();
        assert_eq!(warnings, *expected_warnings, "{streams}");

        let listed = choice.tracks.iter().map(|track| track.index);
        assert!(listed.eq(0..header.streams.len()), "{streams}");
    }
}

#[test]
fn surplus_tracks_are_reported() {
    let (header, packets) = build_file(&["aac:2"; 65].join(", "));
    let choice = choose_tracks(&header, &packets).unwrap();

    assert_eq!(choice.audios.len(), 64);
    assert_eq!(choice.warnings[0].code, TooManyTracks);
}

#[test]
fn only_the_layouts_that_ffmpeg_mixes_down_completely_are_left_to_it() {
    for (stream, is_standard) in [
        ("pcm as:LFE", true),
        ("pcm:2", true),
        ("pcm:8 layout:7.1(wide)", true),
        ("pcm:2 layout:2_channels_(BL+BR)", false),
        ("pcm:3 layout:3_channels_(FL+UNK+FR)", false),
        ("pcm:4 layout:ambisonic_1", false),
        ("pcm:12 layout:7.1.4", false),
        ("pcm:10", false),
    ] {
        let (header, packets) = build_file(stream);
        let choice = choose_tracks(&header, &packets).unwrap();
        assert_eq!(choice.audios[0].mix == Mix::Standard, is_standard, "{stream}");
    }
}
