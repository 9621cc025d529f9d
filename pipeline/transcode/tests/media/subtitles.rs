//! Tests that subtitles have what is meant to be read, whether they come in a track or in a file.

use std::fs;
use std::path::{Path, PathBuf};

use vp_jobs::input::{JobInput, Upload};
use vp_jobs::records::{Closed, JobResult, State, Submitted};
use vp_jobs::{Recipe, keys};
use vp_media::model::subtitle_bundle::{SubtitleBundle, SubtitleFile};
use vp_media::model::tracks::TrackUse;
use vp_media::model::warning::WarningCode;
use vp_transcode::ffprobe::LocalFfprobe;
use vp_transcode::planning::Job;

use crate::cli::{assert_exit, build_command, run_for_json};
use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::{decode, decode_subtitles, probe, probe_chapters};

const MP4_AND_HLS: &str = "{name: video.mp4, kind: transcode}, {name: hls.m3u8, kind: hls}";

/// Line `n` is shown from second `step_s * n + 1` on, for a second.
fn write_srt(lines: &[&str], step_s: usize) -> String {
    let write_cue = |(number, text): (usize, &&str)| {
        let start_s = step_s * number + 1;
        let times = format!("00:00:{start_s:02},000 --> 00:00:{:02},000", start_s + 1);
        format!("{}\n{times}\n{text}\n\n", number + 1)
    };
    lines.iter().enumerate().map(write_cue).collect()
}

/// Returns each cue of a subtitle track as its start in whole seconds and its text.
fn read_cues(path: &Path, track: usize) -> Vec<String> {
    let webvtt = String::from_utf8(decode(path, &format!("-map 0:s:{track} -f webvtt"))).unwrap();
    let cues = webvtt.split("\n\n").filter_map(|cue| cue.trim().split_once('\n'));
    cues.map(|(times, text)| format!("{} {text}", &times[3..5])).collect()
}

fn bundle(files: &[(&str, &str)]) -> SubtitleBundle {
    let create = |(name, text): &(&str, &str)| {
        SubtitleFile::new((*name).to_owned(), None, write_srt(&[text], 0).as_bytes())
    };
    SubtitleBundle { files: files.iter().map(create).collect() }
}

/// Muxes placeholders and then overwrites them, as a careless muxer would store the lines.
fn mux_bytes(fixture: &Fixture, name: &str, options: &str, lines: &[Vec<u8>]) -> PathBuf {
    let letters = ["W", "X", "Y", "Z"].iter().zip(lines);
    let placeholders: Vec<_> = letters.map(|(letter, line)| letter.repeat(line.len())).collect();
    let texts: Vec<_> = placeholders.iter().map(String::as_str).collect();
    fs::write(fixture.path("lines.srt"), write_srt(&texts, 6)).unwrap();
    let clip = fixture.make(name, &format!("-i plain.mp4 -i lines.srt -c copy {options}"));

    let mut bytes = fs::read(&clip).unwrap();
    for (text, line) in texts.iter().zip(lines) {
        let start = bytes.windows(line.len()).position(|part| part == text.as_bytes()).unwrap();
        bytes[start..start + line.len()].copy_from_slice(line);
    }
    fs::write(&clip, bytes).unwrap();
    clip
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_track_in_utf_16_or_a_code_page_comes_out_right() {
    let fixture = Fixture::new();
    fixture.make("plain.mp4", "LONG_VIDEO LONG_AUDIO X264 -g 50");
    let lines = ["Good morning", "Café crème", "Thank you", "Schöne Grüße"];
    let windows_1252 = lines.map(|line| line.chars().map(|letter| letter as u8).collect());
    let utf_16 = lines.map(|line| {
        format!("\u{feff}{line}").encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>()
    });

    for (name, options, stored) in [
        ("code-page.mkv", "-c:s srt -write_crc32 0", &windows_1252),
        ("ass.mkv", "-c:s ass -write_crc32 0", &windows_1252),
        ("code-page.mp4", "-c:s mov_text", &windows_1252),
        ("utf-16.mp4", "-c:s mov_text", &utf_16),
        ("utf-16.mkv", "-c:s srt -write_crc32 0", &utf_16),
    ] {
        let clip = mux_bytes(&fixture, name, options, stored);
        let chunked = fixture.transcode_chunked(&clip, VIDEO).await;
        for result in [chunked, fixture.transcode_unchunked(&clip, VIDEO).await] {
            let expected = ["01 Good morning", "07 Café crème", "13 Thank you", "19 Schöne Grüße"];
            assert_eq!(read_cues(&result.video(), 0), expected, "{name}");
            assert_eq!(result.finished.warnings, [], "{name}");
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn files_become_tracks_on_the_timeline_of_a_trim() {
    let mut fixture = Fixture::new();
    let clip = fixture.make("talk.mp4", "LONG_VIDEO LONG_AUDIO X264 -g 50");
    let srt = write_srt(&["Antes", "Olá", "Depois"], 10);
    fixture.subtitles = bundle(&[("talk.fr.srt", "")]);
    fixture.subtitles.files.push(SubtitleFile::new("talk.pt-BR.srt".into(), None, srt.as_bytes()));
    fixture.edits = Some(r#"{"start_s": 4, "end_s": 20}"#.to_owned());

    let result = fixture.transcode_chunked(&clip, MP4_AND_HLS).await;
    for name in ["video.mp4", "video.pt-BR.vtt", "hls-subtitles-1.vtt"] {
        assert_eq!(read_cues(&result.file(name), 0), ["07 Olá"], "{name}");
    }
    assert!(result.text("hls.m3u8").contains(r#"LANGUAGE="pt-BR",NAME="Portuguese (BR)""#));
    assert!(result.text("hls.mpd").contains(r#"lang="pt-BR""#));
    assert_eq!(probe(&result.video(), "streams", "")[2]["tags"]["language"], "por");
    assert_eq!(result.warning_codes(), [WarningCode::SubtitleFileLost]);
    assert_eq!(result.finished.tracks[2].explanation, "subtitles, from talk.pt-BR.srt");
}

/// Closes a job as a cluster would, and plans another one that names it.
async fn plan_addition(fixture: &Fixture, earlier: &Job, result: &Outputs, owner: &str) -> Job {
    let id = earlier.plan.job.clone();
    let finished = result.finished.clone();
    let result = JobResult {
        outputs: finished.outputs,
        tracks: finished.tracks,
        warnings: finished.warnings,
        video: finished.video,
        audio: finished.audio,
        ..JobResult::before_plan(id.clone(), State::Done, String::new())
    };
    let closed = serde_json::to_vec(&Closed { result, closed_unix_ms: 0 }).unwrap();
    fixture.store().put(&keys::closed(&id), closed.into(), "").await.unwrap();

    // The copy of the original does not exist, so the job fails if it reads that.
    let original = earlier.plan.upload().unwrap().object.clone();
    let upload = Upload { key: format!("{owner}/{id}/talk.mkv"), ..original };
    let sha256 = fixture.runner.add_subtitles(&fixture.subtitles).await.unwrap();
    let json = serde_json::to_vec(&fixture.subtitles).unwrap();
    fixture.store().put(&keys::subtitles(owner, &sha256), json.into(), "").await.unwrap();
    let submitted = Submitted {
        subtitles: Some(sha256),
        media_of: Some(id),
        ..Submitted::new(JobInput::Upload(upload), "test", None)
    };

    let transcoder = &fixture.runner.transcoder;
    let submitted = transcoder.register(submitted).await.unwrap();
    let recipe: Recipe = earlier.plan.spec.recipe.clone();
    let settings = vp_transcode::planning::Settings { probes: false, ..fixture.settings };
    let ffprobe = LocalFfprobe(&transcoder.store);
    let plan = Box::pin(transcoder.plan(&submitted, recipe, settings, &ffprobe)).await.unwrap();
    let tasks = fixture.store().get(&keys::tasks(&plan.job)).await.unwrap().unwrap();
    Job { plan, tasks: serde_json::from_slice(&tasks).unwrap() }
}

/// Makes a clip with English subtitles and a chapter.
fn make_talk(fixture: &Fixture) -> PathBuf {
    fs::write(fixture.path("own.srt"), write_srt(&["Hello"], 0)).unwrap();
    let chapter = ";FFMETADATA1\n[CHAPTER]\nTIMEBASE=1/1\nSTART=0\nEND=2\ntitle=Intro\n";
    fs::write(fixture.path("chapters.txt"), chapter).unwrap();
    let inputs = "SHORT_VIDEO TONE -i own.srt -i chapters.txt -map 0 -map 1 -map 2";
    fixture.make("talk.mkv", &format!("{inputs} X264 -metadata:s:s language=eng"))
}

fn hash_packets(path: &Path) -> Vec<u8> {
    decode(path, "-map 0:v -map 0:a -c copy -f framemd5")
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn subtitles_that_are_added_later_give_the_same_video_without_its_original() {
    let mut fixture = Fixture::new();
    fixture.runner.transcoder.part_bytes = 20_000;
    let clip = make_talk(&fixture);
    fixture.subtitles = bundle(&[("talk.de.srt", "Tippfehler"), ("talk.fr.srt", "")]);
    let first = fixture.plan(&clip, MP4_AND_HLS).await.unwrap();
    let before = fixture.copy_outputs(fixture.runner.run(&first).await.unwrap());
    assert_eq!(before.warning_codes(), [WarningCode::SubtitleFileLost]);

    fixture.subtitles.add(bundle(&[("ger.srt", "Hallo"), ("talk.fr.srt", "Salut")])).unwrap();
    let second = plan_addition(&fixture, &first, &before, keys::SHARED).await;
    let after = fixture.copy_outputs(fixture.runner.run(&second).await.unwrap());
    let encoded = fixture.transcode_unchunked(&clip, MP4_AND_HLS).await;

    assert_eq!(after.names(), encoded.names());
    for name in after.names().into_iter().filter(|name| *name != "video.mp4") {
        let [copied, expected] = [&after, &encoded].map(|result| fs::read(result.file(name)));
        assert!(copied.unwrap() == expected.unwrap(), "{name}: {}", after.text(name));
    }
    let cues = [0, 1, 2].map(|track| read_cues(&after.video(), track).concat());
    assert_eq!(cues, ["01 Hello", "01 Hallo", "01 Salut"]);
    assert_eq!(hash_packets(&after.video()), hash_packets(&before.video()));
    assert_eq!(probe_chapters(&after.video()), ["0 \"Intro\""]);
    let sizes = [&after, &encoded].map(|result| result.video().metadata().unwrap().len());
    assert_eq!(sizes[0], sizes[1], "the replaced text is gone");
    assert_eq!(after.finished.tracks, encoded.finished.tracks);
    assert_eq!(after.finished.video, before.finished.video);
    assert_eq!(after.finished.warnings, []);

    let foreign = plan_addition(&fixture, &first, &before, "eve").await;
    assert_eq!(foreign.plan.media_of, None);
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn the_command_line_takes_files_beside_the_video_and_changes_finished_outputs() {
    let fixture = Fixture::new();
    make_talk(&fixture);
    for (name, text) in [("talk.de.srt", "Hallo"), ("final.srt", "Corrected")] {
        fs::write(fixture.path(name), write_srt(&[text], 0)).unwrap();
    }
    fs::write(fixture.path("both.yaml"), format!("summary: s\noutputs: [{MP4_AND_HLS}]")).unwrap();
    run_for_json(&fixture, &["run", "talk.mkv", "--recipe=both.yaml", "--output=out"]);
    let video = fixture.path("out/video.mp4");
    let packets = hash_packets(&video);

    run_for_json(&fixture, &["subtitles", "out", "en=final.srt"]);
    assert_eq!([0, 1].map(|track| read_cues(&video, track).concat()), ["01 Corrected", "01 Hallo"]);
    assert_eq!(read_cues(&fixture.path("out/hls-subtitles-1.vtt"), 0), ["01 Corrected"]);
    assert_eq!(hash_packets(&video), packets);

    fixture.make("foreign.mp4", "SHORT_VIDEO X264 -movflags faststart");
    for (arguments, message) in [
        (["subtitles", "foreign.mp4", "final.srt"], "not an MP4 as vp writes them"),
        (["subtitles", "out", "xx=final.srt"], "write a language as de"),
        (["run", "talk.mkv", "--subtitles=both.yaml"], "allowed: srt, vtt"),
    ] {
        assert_exit(&build_command(&fixture, &arguments).output().unwrap(), 64, message);
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn neither_a_position_nor_a_drawing_is_published() {
    let fixture = Fixture::new();
    let flight = "1\n00:00:00,000 --> 00:00:01,000\nISO 100, GPS (8.5417, 47.3769, 19)\n";
    fs::write(fixture.path("flight.srt"), flight).unwrap();
    let talk = [
        "[Script Info]",
        "ScriptType: v4.00+",
        "[Events]",
        "Format: Layer, Start, End, Style, Name, MarginL, MarginR, MarginV, Effect, Text",
        r"Dialogue: 0,0:00:00.00,0:00:01.00,,,0,0,0,,{\p1}m 0 0 l 9 9{\p0}10 {\i1}Downing{a note}",
        r"Dialogue: 0,0:00:01.00,0:00:02.00,,,0,0,0,,{\p1}n 0,0 l 100. {\c&HFF&}0 1e2 40",
    ];
    fs::write(fixture.path("talk.ass"), talk.join("\n") + "\n").unwrap();
    let inputs = "SHORT_VIDEO -i flight.srt -i talk.ass -map 0 -map 1 -map 2";
    let clip = fixture.make("clip.mkv", &format!("{inputs} X264 -c:s copy"));

    let result = fixture.transcode_unchunked(&clip, VIDEO).await;
    let webvtt = decode_subtitles(&result.video());
    assert_eq!(webvtt.trim_end(), "WEBVTT\n\n00:00.000 --> 00:01.000\n10 <i>Downing</i>");
    assert_eq!(result.warning_codes(), [WarningCode::SubtitlesLeftOut]);
    let uses: Vec<_> = result.finished.tracks.iter().map(|track| track.usage).collect();
    assert_eq!(uses, [TrackUse::Kept, TrackUse::LeftOut, TrackUse::Kept]);
}
