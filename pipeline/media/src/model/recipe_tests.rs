//! Which recipes are valid, and the errors for the others.

use super::*;

fn directory() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../recipes")
}

#[test]
fn every_recipe_that_ships_is_valid() {
    let names = known(&directory()).unwrap();
    assert_eq!(
        names,
        [
            "360p",
            "audio",
            "av1",
            "captions",
            "contact-sheet",
            "edges",
            "grayscale",
            "hls",
            "hls-av1",
            "preview",
            "thumbnails",
            "web"
        ]
    );
    for name in names {
        let recipe = Recipe::load(&directory(), &name).unwrap();
        let text = serde_json::to_string(&recipe).unwrap();
        assert_eq!(serde_json::from_str::<Recipe>(&text).unwrap(), recipe);
    }
}

#[test]
fn a_recipe_name_from_outside_never_becomes_a_path() {
    for name in ["../recipes/web", "", "/etc/passwd", "Web", "a b", "-x", "nothing"] {
        let error = Recipe::load(&directory(), name).unwrap_err();
        assert!(matches!(error, RecipeError::Unknown { .. }), "{name}: {error}");
        assert!(
            error
                .to_string()
                .ends_with(&format!("there are: {}", known(&directory()).unwrap().join(", "))),
            "{error}"
        );
    }
}

#[test]
fn a_wrong_recipe_is_refused_with_file_line_and_what_is_allowed() {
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
            "the same video.preset; use 7",
        ),
        ("{name: a.vtt, kind: captions, language: German}", 3, "a code such as en or de"),
        ("{name: a.vtt, kind: captions}\n  - {name: b.vtt, kind: captions}", 4, "only one output"),
        ("{name: a.mp4, kind: transcode, height: tall}", 3, ""),
        ("{name: a.mp4, kind: transcode, colour: red}", 3, "colour"),
    ]
    .map(|(output, line, problem)| {
        (format!("summary: s\noutputs:\n  - {output}\n"), line, problem)
    });
    let others = [
        ("summary: s\noutputs: []\n", 2, "outputs is empty"),
        ("summary: s\ncolour: red\noutputs: []\n", 2, "colour"),
        ("summary: [", 1, ""),
        (
            "summary: s\noutputs: [{name: a.jpg, kind: poster}]\nedits: {end_s: 0}",
            3,
            "the end must",
        ),
        ("summary: s\noutputs: [{name: a.jpg, kind: poster}]\nedits: {gain: 1}", 3, "gain"),
        (
            "summary: s\noutputs: [{name: a.jpg, kind: poster}]\n\
             edits: {watermark: {image: a.png}}",
            3,
            "a.png: No such file",
        ),
    ];
    let cases = cases
        .into_iter()
        .chain(others.map(|(text, line, problem)| (text.to_owned(), line, problem)));
    for (text, line, problem) in cases {
        let error = Recipe::parse("x", "x.yaml", &text).unwrap_err().to_string();
        assert!(error.starts_with(&format!("x.yaml:{line}: ")), "{error}\n{text}");
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn settings_that_are_not_given_are_resolved() {
    let recipe =
        Recipe::parse("x", "x.yaml", "summary: s\noutputs: [{name: a.mp4, kind: transcode}]\n")
            .unwrap();
    let codec = Codec::H264;
    let effect = Effect::None;
    let video = VideoSettings { codec, effect, preset: "veryfast".into(), crf: 23, threads: 2 };
    let audio = Some(AudioSettings { bitrate_kbps: 128 });
    assert_eq!(
        recipe.outputs[0].kind,
        Kind::Transcode { height: None, excerpt: None, video, audio }
    );
}
