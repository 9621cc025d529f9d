//! Tests the edits: trim, watermark and loudness.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::slice;
use std::time::Duration;

use serde_json::{Value, json};

use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::{
    assert_near, compare_frame_times_s, decode, decode_frames, decode_samples, decode_subtitles,
    find_onset, find_peak, measure_difference, parse_number, probe, probe_chapters,
    probe_duration_s, probe_frame_times,
};

const BLUE: [u8; 3] = [32, 64, 160];
const ORANGE: [u8; 3] = [240, 128, 16];

/// Each frame shows its number in binary, as 12 stripes. A tone plays from 12 s to 13 s.
const NUMBERED: &str = "-f lavfi -i color=size=12x2:rate=RATE:duration=26,format=gray,\
    geq='255*mod(floor(N/pow(2,X)),2)',scale=96:64:flags=neighbor \
    -f lavfi -i aevalsrc='between(t,12,13)*sin(3000*t)/2':d=26:s=48000";

fn set_edits(fixture: &mut Fixture, edits: &Value) {
    fixture.edits = Some(edits.to_string());
}

/// Returns the number that each frame of a [`NUMBERED`] video shows.
fn read_frame_numbers(file: &Path) -> Vec<u32> {
    let options = "-map 0:v:0 -vf scale=12:1:flags=area,format=gray -fps_mode passthrough";
    let parse_bits =
        |frame: &[u8]| frame.iter().rfold(0, |sum, bit| 2 * sum + u32::from(*bit > 128));
    decode(file, &format!("{options} -f rawvideo")).chunks(12).map(parse_bits).collect()
}

/// Checks that the result has exactly the frames `kept` of the source, with its audio in sync.
#[track_caller]
fn check_trim(result: &Outputs, kept: Range<u32>, rate: f64, context: &str) {
    let video = result.video();
    let duration_s = f64::from(kept.end - kept.start) / rate;
    assert_eq!(read_frame_numbers(&video), kept.clone().collect::<Vec<_>>(), "{context}");
    assert_eq!(probe_frame_times(&video)[0], 0.0, "{context}");
    assert_near(probe_duration_s(&video), duration_s, 0.001, context);

    let audio = probe(&video, "streams", "-select_streams a").remove(0);
    assert_near(parse_number(&audio["duration"]), duration_s, 0.025, context);
    let onset_s = find_onset(&decode_samples(&video, 0, 8000), 4000.0) as f64 / 8000.0;
    assert_near(onset_s, 12.0 - f64::from(kept.start) / rate, 0.003, context);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_trim_is_exact_to_the_frame_and_keeps_the_audio_in_its_place() {
    let mut fixture = Fixture::new();
    let source = NUMBERED.replace("RATE", "30000/1001");
    let rate = 30000.0 / 1001.0;
    let mp4 = fixture.make("clip.mp4", &format!("{source} X264 -g 60"));
    let matroska = fixture.make("clip.mkv", &format!("{source} X264 -g 60 -c:a flac"));

    // Frame 300 is a keyframe and begins at 10.01 s. Frame 308 is shown at 10.3 s.
    for (start_s, end_s, kept) in [(10.3, 21.0, 308..630), (10.01, 14.014, 300..420)] {
        set_edits(&mut fixture, &json!({"start_s": start_s, "end_s": end_s}));
        for clip in [&mp4, &matroska] {
            let context = format!("{} from {start_s} s", clip.display());
            check_trim(&fixture.transcode_chunked(clip, VIDEO).await, kept.clone(), rate, &context);
            check_trim(
                &fixture.transcode_unchunked(clip, VIDEO).await,
                kept.clone(),
                rate,
                &context,
            );
        }
    }

    // A Matroska file that is too large for Kafka is planned from its cues alone.
    fixture.settings.kafka_bytes = 0;
    check_trim(&fixture.transcode_chunked(&matroska, VIDEO).await, 300..420, rate, "by its cues");

    let job = fixture.plan(&mp4, VIDEO).await.unwrap();
    let video_tasks = job.tasks.chunks.iter().filter(|task| task.name.starts_with("video"));
    let byte_ranges = video_tasks.flat_map(|task| &task.work.input().unwrap().ranges);
    let read_bytes: u64 = byte_ranges.map(|range| range.end - range.start).sum();
    let upload_bytes = job.plan.upload().unwrap().object.size;
    assert!(read_bytes < upload_bytes / 2, "{read_bytes} of {upload_bytes} bytes are read");

    set_edits(&mut fixture, &json!({"start_s": 11.5, "end_s": 100}));
    let result = fixture.transcode_chunked(&mp4, VIDEO).await;
    assert_eq!(read_frame_numbers(&result.video()), (344..780).collect::<Vec<_>>());

    for (edits, message) in [
        (json!({"start_s": 30}), "The start is at 30 s, but the video lasts only 26.03 s."),
        (json!({"end_s": -1}), "The edits are not valid: the end is -1;"),
        (json!({"speed": 2}), "The edits are not valid: unknown field `speed`"),
    ] {
        set_edits(&mut fixture, &edits);
        let refusal = fixture.plan(&mp4, VIDEO).await.err().unwrap().reason;
        assert!(refusal.starts_with(message), "{refusal}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_trim_shortens_slides_and_moves_subtitles_chapters_and_stills() {
    let mut fixture = Fixture::new();
    let cues = "1\n00:00:01,000 --> 00:00:02,000\ngone\n\n2\n00:00:06,000 --> 00:00:09,000\nkept\n";
    fs::write(fixture.path("text.srt"), cues).unwrap();
    let chapters = [0, 4, 8, 22].map(|start_s| {
        format!("[CHAPTER]\nTIMEBASE=1/1\nSTART={start_s}\nEND={}\ntitle={start_s}\n", start_s + 4)
    });
    let chapters = format!(";FFMETADATA1\n{}", chapters.concat());
    fs::write(fixture.path("chapters.txt"), chapters).unwrap();

    let source = NUMBERED.replace("RATE", "1/5");
    let options = "-i text.srt -i chapters.txt -c:s mov_text X264 -bf 0 -g 2";
    let clip = fixture.make("slides.mp4", &format!("{source} {options}"));
    set_edits(&mut fixture, &json!({"start_s": 7, "end_s": 18}));
    let outputs = format!("{VIDEO}, {{name: sheet.jpg, kind: contact_sheet, columns: 3, rows: 1}}");

    for result in [
        fixture.transcode_unchunked(&clip, &outputs).await,
        fixture.transcode_chunked(&clip, &outputs).await,
    ] {
        let video = result.video();
        assert_eq!(read_frame_numbers(&video), [1, 2, 3]);
        assert_eq!(probe_frame_times(&video), [0.0, 3.0, 8.0]);
        assert_near(probe_duration_s(&video), 11.0, 0.001, "duration");
        assert_eq!(decode_subtitles(&video).trim(), "WEBVTT\n\n00:00.000 --> 00:02.000\nkept");
        assert_eq!(probe_chapters(&video), ["0 \"4\"", "1 \"8\""]);

        for (tile, slide) in [(0, 1), (1, 2), (2, 3)] {
            let crop = format!("-vf crop=160:ih-8:{}:4", 4 + 164 * tile);
            let sheet = result.file("sheet.jpg");
            let still = fixture.make("tile.png", &format!("-i {} {crop}", sheet.display()));
            assert_eq!(read_frame_numbers(&still), [slide]);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_trim_of_a_transport_stream_counts_from_a_stream_that_is_not_used() {
    let mut fixture = Fixture::new();
    let source = NUMBERED.replace("RATE", "25");
    let clip = fixture.make("clip.ts", &format!("-itsoffset 1 {source} X264 -c:a mp2"));
    set_edits(&mut fixture, &json!({"start_s": 5.02, "end_s": 9}));
    let muted = "{name: video.mp4, kind: transcode, mute: true}";

    let unchunked = fixture.transcode_unchunked(&clip, muted).await;
    let chunked = fixture.transcode_chunked(&clip, muted).await;

    assert_eq!(read_frame_numbers(&unchunked.video()), read_frame_numbers(&chunked.video()));
    assert_eq!(read_frame_numbers(&unchunked.video())[0], 100);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_trim_keeps_a_subtitle_that_began_long_before_it() {
    let mut fixture = Fixture::new();
    let cue = |(start, end, text)| format!("1\n0:00:{start},000 --> 0:00:{end},000\n{text}\n\n");
    let cues = [(10, 42, "sign"), (20, 21, "gone"), (30, 31, "gone")].map(cue);
    fs::write(fixture.path("text.srt"), cues.concat()).unwrap();
    let clip = fixture.make("clip.mkv", "-f lavfi -i color=s=32x18:r=1:d=50 -i text.srt X264 -g 2");
    set_edits(&mut fixture, &json!({"start_s": 40, "end_s": 41}));

    // An upload that is too large for Kafka is planned from its index alone.
    for kafka_bytes in [u64::MAX, 0] {
        fixture.settings.kafka_bytes = kafka_bytes;
        let result = fixture.transcode_chunked(&clip, VIDEO).await;
        let text = decode_subtitles(&result.video());
        assert_eq!(text.trim(), "WEBVTT\n\n00:00.000 --> 00:01.000\nsign");
    }
}

/// Returns one RGB pixel of each frame. `x` and `y` are fractions of the width and the height.
fn decode_pixel(file: &Path, x: f64, y: f64) -> Vec<[u8; 3]> {
    let filters = format!("format=rgb24,crop=1:1:iw*{x}:ih*{y}");
    decode(file, &format!("-vf {filters} -fps_mode passthrough -f rawvideo")).as_chunks().0.to_vec()
}

#[track_caller]
fn check_colour(file: &Path, (x, y): (f64, f64), expected: [u8; 3]) {
    let colours = decode_pixel(file, x, y);
    assert!(!colours.is_empty(), "{} has no frames", file.display());

    let wrong = colours.iter().find(|colour| measure_difference(&colour[..], &expected) > 4.0);
    assert_eq!(wrong, None, "at {x}, {y} of {}", file.display());
}

const SMALL_AND_POSTER: &str =
    "{name: small.mp4, kind: transcode, height: 180}, {name: a.jpg, kind: poster}";

/// Returns an orange PNG whose right half is transparent.
fn make_logo(fixture: &Fixture) -> Vec<u8> {
    let logo = "-f lavfi -i color=0xf08010:size=90x90,format=rgba,pad=160:90:0:0:black@0";
    fs::read(fixture.make("logo.png", &format!("{logo} -frames:v 1"))).unwrap()
}

/// Returns the hash by which edits name the image.
async fn store_watermark(fixture: &Fixture, image: Vec<u8>) -> String {
    fixture.runner.add_watermark(image).await.unwrap()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_watermark_is_on_every_frame_and_changes_nothing_else() {
    let mut fixture = Fixture::new();
    let image = make_logo(&fixture);
    let with_trailer = [&image[..], b"trailing bytes are ignored"].concat();
    let sha256 = store_watermark(&fixture, with_trailer).await;
    let blue = "-f lavfi -i color=0x2040a0:size=1280x720:rate=2:duration=18";
    let tags = "-vf scale=out_color_matrix=bt709 -colorspace bt709";
    let clip = fixture.make("clip.mp4", &format!("{blue} {tags} X264 -g 4"));
    let outputs = format!("{VIDEO}, {SMALL_AND_POSTER}");
    let plain = fixture.transcode_unchunked(&clip, VIDEO).await;

    set_edits(&mut fixture, &json!({"watermark": {"image": sha256}}));
    for result in [
        fixture.transcode_unchunked(&clip, &outputs).await,
        fixture.transcode_chunked(&clip, &outputs).await,
    ] {
        for file in ["video.mp4", "small.mp4", "a.jpg"].map(|name| result.file(name)) {
            check_colour(&file, (0.83, 0.87), ORANGE);
            for beside in [(0.95, 0.87), (0.75, 0.87), (0.83, 0.72), (0.1, 0.1)] {
                check_colour(&file, beside, BLUE);
            }
        }
        assert!(compare_frame_times_s(&plain.video(), &result.video()) < 1e-6);
    }

    // A change of resolution makes ffmpeg rebuild its filter graph.
    let parts = ["320x180", "160x90"].map(|size| {
        let part = format!("-f lavfi -i color=0x2040a0:size={size}:duration=1 -c:v mpeg2video");
        fixture.make(&format!("{size}.ts"), &part)
    });
    let changing = fixture.concatenate("changing.ts", &[&parts[0], &parts[1]]);
    let watermark = json!({"image": sha256, "position": "top-left", "size_percent": 50});
    set_edits(&mut fixture, &json!({"watermark": watermark}));
    let result = fixture.transcode_unchunked(&changing, VIDEO).await;
    check_colour(&result.video(), (0.25, 0.45), ORANGE);
    assert!(decode_frames(&result.video()).len() > 40);

    let mut damaged = image;
    let middle = damaged.len() - 40;
    damaged[middle..][..8].fill(255);
    for (image, message) in [
        (store_watermark(&fixture, damaged).await, "the watermark is damaged"),
        (store_watermark(&fixture, b"GIF89a".to_vec()).await, "not a complete PNG"),
        ("0".repeat(64), "no longer stored"),
        ("../bert/a".to_owned(), "must be a SHA-256"),
    ] {
        set_edits(&mut fixture, &json!({"watermark": {"image": image}}));
        let refusal = fixture.plan(&clip, VIDEO).await.err().unwrap().reason;
        assert!(refusal.contains(message), "{refusal}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_scaled_watermark_is_invisible_on_its_own_colour() {
    let mut fixture = Fixture::new();
    let stripes =
        "format=gbrap,geq=r=240*ON:g=128*ON:b=16*ON:a=255*ON".replace("ON", "'lt(mod(X+Y,40),13)'");
    let logo = fixture.make("logo.png", &format!("-f lavfi -i color,{stripes} -frames:v 1"));
    let sha256 = store_watermark(&fixture, fs::read(logo).unwrap()).await;
    let clip = fixture.make("clip.mp4", "-f lavfi -i color=0xf08010:s=160x90:d=0.04 X264");
    set_edits(&mut fixture, &json!({"watermark": {"image": sha256, "size_percent": 50}}));

    let result = fixture
        .transcode_unchunked(&clip, "{name: video.mp4, kind: transcode, video: {crf: 1}}")
        .await;
    let plain = decode(&clip, "-f rawvideo");
    let marked = decode(&result.video(), "-f rawvideo");
    let largest_change = plain.iter().zip(marked).map(|(a, b)| a.abs_diff(b)).max().unwrap();
    assert!(largest_change <= 3, "{largest_change}");
}

/// With a source filter inside its filter graph, ffmpeg 7 hangs in one of seven such runs.
#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_watermark_on_a_trimmed_video_with_gaps_never_hangs() {
    let mut fixture = Fixture::new();
    let sha256 = store_watermark(&fixture, make_logo(&fixture)).await;
    let watermark = json!({"image": sha256, "position": "top-left", "size_percent": 50});
    let thinned = "LONG_VIDEO -vf select='lt(mod(n,100),20)' -fps_mode vfr X264";
    let thinned = fixture.make("thinned.mp4", thinned);
    set_edits(&mut fixture, &json!({"start_s": 7, "end_s": 13.5, "watermark": watermark}));
    let stills = format!("{VIDEO}, {SMALL_AND_POSTER}, {{name: b.jpg, kind: contact_sheet}}");

    for _ in 0..vp_testkit::rounds(5, 50) {
        let transcoded = fixture.transcode_chunked(&thinned, &stills);
        tokio::time::timeout(Duration::from_secs(120), transcoded).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn a_recipe_has_edits_and_its_watermark_beside_it() {
    let fixture = Fixture::new();
    fixture.make("logo.png", "-f lavfi -i color=0xf08010:size=64x36 -frames:v 1");
    let edits = "{end_s: 1, watermark: {image: logo.png, position: center, size_percent: 50}}";
    let text = format!("summary: s\noutputs: [{VIDEO}]\nedits: {edits}");
    fs::write(fixture.path("mine.yaml"), text).unwrap();

    let recipe = vp_jobs::recipe::load(&fixture.path(""), "mine").unwrap();
    let job = fixture.plan_with(&fixture.make("clip.avi", "SHORT_VIDEO"), recipe).await.unwrap();
    let result = fixture.finish(&job.plan, slice::from_ref(&job.tasks.unchunked)).await.unwrap();

    check_colour(&result.video(), (0.5, 0.5), ORANGE);
    assert_eq!(decode_frames(&result.video()).len(), 25);
}

/// Returns the value after `label` in the summary of `ebur128`, which must be the last filter.
fn read_meter(file: &Path, track: usize, filters: &str, label: &str) -> f64 {
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.arg("-i").arg(file);
    ffmpeg.args(["-nostats", "-map", &format!("0:a:{track}"), "-af", filters, "-f", "null", "-"]);
    let log = String::from_utf8(ffmpeg.output().unwrap().stderr).unwrap();

    let (_, after_label) = log.rsplit_once(label).unwrap();
    after_label.split_whitespace().next().unwrap().parse().unwrap()
}

fn measure_loudness_lufs(file: &Path, track: usize) -> f64 {
    read_meter(file, track, "ebur128", " I:")
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_true_peaks_stay_below_the_limit_after_the_encoder() {
    let mut fixture = Fixture::new();
    let bursts = "-f lavfi -i aevalsrc='(random(0)-0.5)*exp(-20*mod(t,0.2))/9':d=2";
    let clip = fixture.make("bursts.wav", bursts);
    set_edits(&mut fixture, &json!({"loudness_lufs": -12}));

    let output = "{name: video.mp4, kind: transcode, audio: {bitrate_kbps: 48}}";
    let result = fixture.transcode_unchunked(&clip, output).await;
    let peak_db = read_meter(&result.video(), 0, "ebur128=peak=true", " Peak:");
    assert!((-4.0..=-1.0).contains(&peak_db), "{peak_db} dBTP");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_track_that_is_hard_to_measure_gets_its_loudness_or_a_warning() {
    let mut fixture = Fixture::new();
    let short = "sin(3000*t)/50:d=0.3";
    let spike = "'sin(3000*t)/50+900*eq(n,40000)':d=2";
    let above_full_scale = "sin(3000*t)*20:d=1";
    let faint = "sin(3000*t)/9000:d=1";
    let inputs = [short, spike, above_full_scale, faint].join(" -f lavfi -i aevalsrc=");
    // Without different languages, the mono tracks would be joined.
    let tracks = "-map 0 -map 1 -map 2 -map 3 -c:a pcm_f32le -metadata:s:0 language=eng \
        -metadata:s:1 language=fra -metadata:s:2 language=ita -metadata:s:3 language=spa";
    let clip = fixture.make("clip.mov", &format!("-f lavfi -i aevalsrc={inputs} {tracks}"));
    set_edits(&mut fixture, &json!({"loudness_lufs": -16}));

    let result = fixture.transcode_unchunked(&clip, VIDEO).await;
    for track in 0..3 {
        let lufs = read_meter(&result.video(), track, "aloop=9:12000,ebur128", " I:");
        assert_near(lufs, -16.0, 0.5, &format!("track {track}"));
    }
    let warning = "The loudness of an audio track was not set: it is too quiet to measure.";
    assert_eq!(result.finished.reason().unwrap(), warning);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_each_audio_track_gets_its_loudness_by_one_gain() {
    let mut fixture = Fixture::new();
    // The second half of the first track is 6 dB louder. The third track is silent.
    let tracks = "-filter_complex [1]volume='0.1+0.1*gte(t,13)':eval=frame[a];[1]volume=6[b];\
        [1]volume=0[c] -map 0 -map [a] -map [b] -map [c]";
    let clip = fixture.make("clip.mp4", &format!("LONG_VIDEO LONG_AUDIO {tracks} X264"));
    set_edits(&mut fixture, &json!({"loudness_lufs": -20}));

    for result in [
        fixture.transcode_unchunked(&clip, VIDEO).await,
        fixture.transcode_chunked(&clip, VIDEO).await,
    ] {
        for track in [0, 1] {
            assert_near(measure_loudness_lufs(&result.video(), track), -20.0, 0.3, "loudness");
        }

        let audio = decode_samples(&result.video(), 0, 8000);
        let quiet = find_peak(&audio[4 * 8000..][..8000]);
        let loud = find_peak(&audio[20 * 8000..][..8000]);
        assert_near(loud / quiet, 2.0, 0.05, "the ratio of the halves");
        assert_eq!(find_peak(&decode_samples(&result.video(), 2, 8000)), 0.0);
    }

    // At this loudness, the gain alone would push the peaks of speech above full scale.
    let text = "Every morning we walk to the station, and take the train to the city. ".repeat(5);
    fs::write(fixture.path("text.txt"), text).unwrap();
    let talk = fixture.make("talk.m4a", "-f lavfi -i flite=textfile=text.txt -ar 48000");
    set_edits(&mut fixture, &json!({"loudness_lufs": -14, "start_s": 1}));
    for result in [
        fixture.transcode_unchunked(&talk, VIDEO).await,
        fixture.transcode_chunked(&talk, VIDEO).await,
    ] {
        assert_near(measure_loudness_lufs(&result.video(), 0), -14.0, 1.0, "loudness of speech");
        assert_eq!(result.finished.reason(), None);
        assert!(find_peak(&decode_samples(&result.video(), 0, 48000)) < 32_700.0);
    }

    let clicks = fixture.make("clicks.wav", "-f lavfi -i aevalsrc=lt(mod(t\\,0.3)\\,0.0005)/9:d=4");
    let warning = fixture.transcode_unchunked(&clicks, VIDEO).await.finished.reason().unwrap();
    assert!(warning.starts_with("The audio is quieter than the setting"), "{warning}");
}
