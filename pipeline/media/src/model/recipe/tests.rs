//! Tests of the defaults, the error messages and the schema.

use serde_json::json;

use super::parse::schema;
use super::resolved::{AudioSettings, Codec, Effect, Kind, Recipe, VideoSettings};

#[track_caller]
fn assert_refused(text: &str, line: u64, message: &str) {
    let error = Recipe::parse("x", "x.yaml", text).unwrap_err().to_string();
    assert!(error.starts_with(&format!("x.yaml:{line}: ")), "{error}\n{text}");
    assert!(error.contains(message), "{error}");
}

#[test]
fn an_invalid_output_is_refused_with_file_line_and_what_is_allowed() {
    let cases = [
        (
            "{name: a.mp4, kind: transcod}",
            3,
            "kind is \"transcod\"; \
             allowed: transcode, hls, audio, poster, contact_sheet, thumbnails",
        ),
        ("{name: a.mp4, kind: transcode, height: 9000}", 3, "height is 9000; allowed: 90 to 4320"),
        (
            "{name: a.mp4, kind: transcode,\n     video: {crf: 60}}",
            4,
            "video.crf is 60; allowed: 0 to 51",
        ),
        (
            "{name: a.mp4, kind: transcode, effect: sepia}",
            3,
            "effect is \"sepia\"; allowed: none, grayscale, edges",
        ),
        (
            "{name: a.mp4, kind: transcode, start_percent: 5}",
            3,
            "start_percent is only allowed with seconds",
        ),
        (
            "{name: a.mp4, kind: transcode, mute: true,\n     audio: {}}",
            4,
            "audio is not allowed with mute or seconds",
        ),
        ("{name: ../a.mp4, kind: transcode}", 3, "output name is \"../a.mp4\"; allowed: letters"),
        ("{name: a.avi, kind: transcode}", 3, "names ending in .mp4"),
        (
            "{name: a.m3u8, kind: hls, heights: [720,\n     12]}",
            4,
            "heights is 12; allowed: 90 to 4320",
        ),
        ("{name: a.m3u8, kind: hls, heights: []}", 3, "heights has 0 numbers; allowed: 1 to 8"),
        (
            "{name: a.jpg, kind: contact_sheet,\n     height: 200}",
            4,
            "height does not belong to contact_sheet; allowed: columns, rows, tile_width",
        ),
        ("{name: a.mp4, kind: transcode}\n  - {name: a.jpg, kind: poster}", 4, "names must differ"),
        ("{name: a.mp4, kind: transcode, video: {codec: av1, preset: fast}}", 3, "allowed: 4, 5"),
        ("{name: a.mp4, kind: transcode, video: [{}, {codec: av1}]}", 3, "a list only for hls"),
        ("{name: a.m3u8, kind: hls, video: [{}, {crf: 20}]}", 3, "with each codec once"),
        ("{name: a.m3u8, kind: hls, video: [{},\n     {codec: av1, crf: 64}]}", 4, "1 to 63"),
        (
            "{name: a.m3u8, kind: hls, video: [{}, {codec: av1}]}\n  \
             - {name: b.mp4, kind: transcode, video: {codec: av1, preset: 12}}",
            4,
            "the same video.preset; use 9",
        ),
        ("{name: a.vtt, kind: captions, language: German}", 3, "a code such as en or de"),
        ("{name: a.vtt, kind: captions}\n  - {name: b.vtt, kind: captions}", 4, "only one output"),
        ("{name: a.mp4, kind: transcode, height: HD}", 3, ": HD is not a height"),
        ("{name: a.mp4, kind: transcode, seconds: 1.5s}", 3, ": 1.5 is not a whole number"),
        ("{name: a.m3u8, kind: hls, heights: 720}", 3, "heights takes a list; write [720]"),
        ("{name: a.m3u8, kind: ｈls}", 3, "The line has a full-width character"),
        ("{name: a.mp4, kind: transcode, mute: 7}", 3, ": 7 is neither true nor false"),
        ("{name: a.mp4, kind: transcode, colour: red}", 3, "colour"),
        ("height: 12\n    kind: poster\n    name: a.jpg", 3, "height is 12"),
        ("name: a.jpg\n    kind: poster\n    height: -1 # why", 5, ": -1 is out of range"),
        ("name: a.jpg\n  kind: poster", 3, "is not indented like its neighbours"),
        ("name: a.jpg\n      kind: poster", 4, "check the indentation"),
        ("name: a.jpg\nkind: poster", 3, "the key kind is missing here, or is not indented"),
        ("name: a.mp4\n    kind: transcode\n    audio: 5", 5, "expected KEY: VALUE"),
        ("name: a.mp4\n    kind: transcode\n    video:\n      crf: 20\n      gop: 5", 7, "gop"),
        ("{name: a.m4a, kind: audio, audio: {codec: mp3}}", 3, "allowed: aac"),
        ("{name: a.jsonl, kind: rows}", 3, "function"),
        ("{name: a.jsonl, kind: rows, function: ../cuts}", 3, "allowed: a name of up to 40"),
    ];
    for (output, line, message) in cases {
        assert_refused(&format!("summary: s\noutputs:\n  - {output}\n"), line, message);
    }
}

#[test]
fn an_invalid_top_level_is_refused_with_its_line() {
    assert_refused("summary: s\noutputs: []\n", 2, "outputs is empty");
    assert_refused("summary: s\ncolour: red\noutputs: []\n", 2, "colour");
    assert_refused("summary: [", 1, "");
    assert_refused("summary:\noutputs: []", 1, "summary has no value");
    assert_refused("# nothing\n", 1, "the file is empty");

    let valid = "summary: s\noutputs: [{name: a.jpg, kind: poster}]";
    assert_refused(&format!("{valid}\nedits: {{end_s: 0}}"), 3, "the end must");
    assert_refused(&format!("{valid}\nedits: {{gain: 1}}"), 3, "gain");
    assert_refused(&format!("{valid}\ntransform: ./blur"), 3, "allowed: a name");
}

#[test]
fn a_long_name_is_refused_for_its_length_and_not_quoted_in_full() {
    let parse = |length| {
        let name = "n".repeat(length - ".jpg".len());
        let text = format!("summary: s\noutputs: [{{name: {name}.jpg, kind: poster}}]");
        Recipe::parse("x", "x.yaml", &text).map_err(|error| error.message)
    };
    assert!(parse(100).is_ok());
    for length in [101, 10_000] {
        let message = parse(length).unwrap_err();
        assert!(message.ends_with("up to 100 characters") && message.len() < 200, "{message}");
    }
}

#[test]
fn nesting_and_aliases_cannot_inflate_a_recipe() {
    let nested = format!("x: {}{}", "[".repeat(100_000), "]".repeat(100_000));
    let levels = (1..10)
        .map(|level| format!("x{level}: &x{level} [{}]", format!("*x{}, ", level - 1).repeat(10)));
    let aliases = format!("x0: &x0 [1], {}", levels.collect::<Vec<_>>().join(", "));
    for keys in [nested, aliases] {
        let text = format!("summary: s\noutputs: [{{name: a.jpg, kind: poster, {keys}}}]");
        assert_refused(&text, 2, "nested too deeply, or its aliases make it too large");
    }
}

#[test]
fn ordinary_spellings_give_the_same_recipe() {
    let plain = "summary: s\noutputs:
      - {name: a.jpg, kind: contact_sheet, rows: 2}
      - {name: b.m3u8, kind: hls, heights: [1080, 360], video: {codec: h264, preset: fast}}
      - {name: c.jpg, kind: contact_sheet, rows: 3}
      - {name: d.mp4, kind: transcode, height: 720, mute: true, seconds: 120}\n\
      edits: {start_s: 62}";
    let parse = |text: &str| Recipe::parse("x", "x.yaml", text).unwrap();
    let expected = parse(plain);
    assert!(matches!(expected.outputs[2].kind, Kind::ContactSheet { grid } if grid.rows == 3));

    for (old, new) in [
        ("kind: hls", "kind: HLS"),
        ("contact_sheet", "Contact-sheet"),
        ("h264, preset: fast", "H264, preset: Fast"),
        ("1080, 360", "1080p, '360'"),
        ("720", "720P"),
        ("rows: 2", "rows: \"2\""),
        ("true", "\"true\""),
        ("120", "2m"),
        ("62", "1:02"),
        ("62", "62s"),
        ("\n", "\r\n"),
    ] {
        assert_eq!(parse(&plain.replace(old, new)), expected, "{new}");
    }
}

#[test]
fn missing_settings_get_their_defaults() {
    let text = "summary: s\noutputs: [{name: a.mp4, kind: transcode}]\n";
    let recipe = Recipe::parse("x", "x.yaml", text).unwrap();

    let video = VideoSettings {
        codec: Codec::H264,
        effect: Effect::None,
        preset: "veryfast".into(),
        crf: 24,
        threads: 2,
        max_fps: None,
        is_always_encoded: false,
        keeps_repeats: false,
    };
    let audio = Some(AudioSettings { bitrate_kbps: 128, is_always_encoded: false });
    assert_eq!(
        recipe.outputs[0].kind,
        Kind::Transcode { height: None, excerpt: None, video, audio }
    );
}

#[test]
fn outputs_can_share_settings_through_yaml_anchors() {
    let text = "summary: s\noutputs:
      - &first {name: a.mp4, kind: transcode, video: &video {crf: 30}}
      - {name: b.mp4, kind: transcode, video: *video}
      - {<<: *first, name: c.mp4}";
    let outputs = Recipe::parse("x", "x.yaml", text).unwrap().outputs;
    assert_eq!(outputs[1].kind, outputs[0].kind);
    assert_eq!(outputs[2].kind, outputs[0].kind);
}

#[test]
fn the_schema_has_the_limits_and_defaults_of_each_kind() {
    let schema = schema().to_value();
    let kinds = schema["$defs"]["Output"]["oneOf"].as_array().unwrap();

    for (name, default) in [("contact_sheet", 4), ("thumbnails", 10)] {
        let kind = kinds.iter().find(|kind| kind["properties"]["kind"]["const"] == name).unwrap();
        let rows = &kind["properties"]["rows"];
        let numbers = json!([rows["minimum"], rows["maximum"], rows["default"]]);
        assert_eq!(numbers, json!([1, 20, default]));
    }
}
