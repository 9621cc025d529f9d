//! Captions, with the real recognizer and the smallest model.

use std::fs;
use std::path::Path;

use serde_json::json;
use vp_jobs::records::Captions;
use vp_jobs::{hash, keys};
use vp_media::encode::command;

use crate::fixture::{Cluster, FILM, Made, Refusal};
use crate::player::{assert_near, call, peak};

const CAPTIONS: &str = "{name: captions.vtt, kind: captions}";
/// When each begins, the sentence, and its first word. The second is spoken at 90 s, where a piece
/// would end without the search for a pause.
const SENTENCES: [(f64, &str, &str); 3] = [
    (2.0, "Every morning we walk to the station and take the train to the city.", "every"),
    (88.0, "My brother works in a small office near the river.", "my"),
    (100.0, "Tomorrow the children will play in the garden.", "tomorrow"),
];

async fn turn_on(cluster: &Cluster) {
    let store = &cluster.transcoder.store;
    let upload = async |path: &Path| {
        let sha256 = hash::of_file(path, None).unwrap();
        let key = keys::archive(&sha256);
        let bytes = fs::read(path).unwrap();
        store.put("results", &key, bytes.into(), "application/gzip").await.unwrap();
        sha256
    };
    let [recognizer, model] = vp_testkit::prepare_captions();
    let settings = Captions {
        model: vp_testkit::MODEL.to_owned(),
        model_sha256: upload(&model).await,
        model_bytes: 1,
        runtime_sha256: upload(&recognizer).await,
    };
    let body = json!(settings).to_string().into();
    store.put("results", keys::CAPTIONS, body, "application/json").await.unwrap();
}

/// The result of the captions, and the number of their pieces. The video is written before.
async fn captions(cluster: &Cluster, clip: &Path, output: &str) -> Result<(Made, usize), Refusal> {
    let job = cluster.plan(clip, &format!("{FILM}, {output}")).await.unwrap();
    let whole = std::slice::from_ref(&job.tasks.whole);
    let ranges = &job.tasks.ranges;
    let video = cluster.finish(&job, if ranges.is_empty() { whole } else { ranges }).await.unwrap();
    assert!(video.film().exists() && video.finished.outputs.len() == 1);
    let mut outcome =
        cluster.run_stages(&job, cluster.run(&job, &job.tasks.assemble).await?).await?;
    let pieces = outcome.stages.first().map_or(0, Vec::len);
    if pieces > 0 {
        outcome = cluster.run_stages(&job, outcome).await?;
    }
    Ok((cluster.fetch(outcome).await?, pieces))
}

fn words(text: &str) -> Vec<String> {
    let words = text.split(|one: char| !one.is_alphabetic()).filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

fn check_speech(made: &Made) {
    let text = made.text("captions.vtt");
    let (header, cues) = text.split_once("\n\n").unwrap();
    assert_eq!(header, "WEBVTT\nKind: captions\nLanguage: en");
    assert_eq!(made.finished.outputs[0].language.as_deref(), Some("en"));
    assert_eq!(words(cues), words(&SENTENCES.map(|sentence| sentence.1).join(" ")));
    for (start_s, _, first) in SENTENCES {
        let cue = cues.split("\n\n").find(|cue| words(cue)[0] == first).unwrap();
        let found_s = cue[3..5].parse::<f64>().unwrap() * 60.0 + cue[6..12].parse::<f64>().unwrap();
        assert_near(found_s, start_s, 0.5, cue);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg, the S3 server and a model: run make e2e"]
async fn slow_speech_becomes_captions_after_the_video_but_silence_and_music_do_not() {
    let cluster = Cluster::start().await;
    let mut inputs = String::new();
    let mut graph = String::new();
    for (number, (start_s, text, _)) in SENTENCES.iter().enumerate() {
        fs::write(cluster.path(&format!("{number}.txt")), text).unwrap();
        inputs += &format!(" -f lavfi -i flite=textfile={number}.txt:voice=rms");
        inputs += &format!(",adelay={}", start_s * 1000.0);
        graph += &format!("[{number}]");
    }
    let pictures = "-f lavfi -i color=size=64x36:rate=1:duration=105";
    let mix = format!("-filter_complex {graph}amix=3:normalize=0,apad=whole_dur=105");
    let talk = cluster.make("talk.mp4", &format!("{inputs} {pictures} {mix} X264 -g 10"));
    let silence = cluster.make("silence.mp4", "PICTURES TONE -af volume=0 X264");
    let off = captions(&cluster, &silence, CAPTIONS).await.err().unwrap();
    assert!(off.1.contains("`vpctl captions on`"), "{off:?}");

    let mute = cluster.make("mute.mp4", "PICTURES X264");
    let note = cluster.whole(&mute, &format!("{FILM}, {CAPTIONS}")).await.finished.reason;
    assert!(note.unwrap().contains("no audio, so there are no captions"));

    turn_on(&cluster).await;
    let (made, pieces) = captions(&cluster, &talk, CAPTIONS).await.unwrap();
    check_speech(&made);
    assert_eq!(pieces, 2);

    let film = vp_testkit::components().join("samples/clip-10s.mp4");
    fs::copy(film, cluster.path("film.mp4")).unwrap();
    let music = cluster.make("music.mp4", "-i film.mp4 -s 64x36 X264");
    let in_english = "{name: captions.vtt, kind: captions, language: en}";
    for (clip, output) in [(&silence, CAPTIONS), (&music, CAPTIONS), (&music, in_english)] {
        let (made, _) = captions(&cluster, clip, output).await.unwrap();
        assert!(made.finished.outputs.is_empty(), "{}", made.text("captions.vtt"));
        assert!(made.finished.reason.unwrap().starts_with("No speech was found"));
    }
    let unknown = captions(&cluster, &silence, &in_english.replace("en}", "xx}")).await;
    assert!(unknown.err().unwrap().1.contains("does not know the language xx"));
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn the_recognizer_hears_channels_of_any_polarity() {
    let directory = tempfile::tempdir().unwrap();
    for channels in ["mono|c0=c0", "stereo|c0=c0|c1=c0", "stereo|c0=c0|c1=-1*c0"] {
        let tone = format!("-f lavfi -i sine=d=1,pan={channels} -output_ts_offset 10");
        call("ffmpeg", directory.path(), &format!("-y {tone} -f mp4 {}", command::INPUT));
        call("ffmpeg", directory.path(), &format!("-y {}", command::pcm().join(" ")));

        let pcm = fs::read(directory.path().join(command::PCM)).unwrap();
        let samples = pcm.as_chunks().0.iter().map(|bytes| f64::from(i16::from_le_bytes(*bytes)));
        // The tone has an eighth of full scale.
        assert_near(peak(&Vec::from_iter(samples)[4000..12_000]), 4096.0, 400.0, channels);
    }
}
