//! Trim, watermark and loudness.

use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use vp_jobs::{Recipe, hash, keys};

use crate::fixture::{Cluster, FILM, Made};
use crate::player::{
    assert_near, decode, difference, frames, largest_time_error_s, length_s, number, peak, probe,
    samples, times,
};

/// Each frame shows its number as a pattern. A tone sounds from 12 s to 13 s.
const NUMBERED: &str = "-f lavfi -i color=size=12x2:rate=RATE:duration=26,format=gray,\
    geq='255*mod(floor(N/pow(2,X)),2)',scale=96:64:flags=neighbor \
    -f lavfi -i aevalsrc='between(t,12,13)*sin(3000*t)/2':d=26:s=48000";

fn edit(cluster: &mut Cluster, edits: &Value) {
    cluster.edits = Some(edits.to_string());
}

/// The number that each frame shows.
fn numbers(file: &Path) -> Vec<u32> {
    let options = "-map 0:v:0 -vf scale=12:1:flags=area,format=gray -fps_mode passthrough";
    let bits = |frame: &[u8]| frame.iter().rfold(0, |sum, bit| 2 * sum + u32::from(*bit > 128));
    decode(file, &format!("{options} -f rawvideo")).chunks(12).map(bits).collect()
}

/// The result has these frames of the source. Its tone is still with its picture.
#[track_caller]
fn check_trim(made: &Made, kept: Range<u32>, rate: f64, what: &str) {
    let film = made.film();
    let length = f64::from(kept.end - kept.start) / rate;
    assert_eq!(numbers(&film), Vec::from_iter(kept.clone()), "{what}");
    assert_eq!(times(&film)[0], 0.0, "{what}");
    assert_near(length_s(&film), length, 0.001, what);
    let audio = probe(&film, "streams", "-select_streams a").remove(0);
    assert_near(number(&audio["duration"]), length, 0.025, what);
    let tone = samples(&film, 0, 8000).iter().position(|sample| sample.abs() > 4000.0).unwrap();
    assert_near(tone as f64 / 8000.0, 12.0 - f64::from(kept.start) / rate, 0.003, what);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_a_trim_is_exact_to_the_frame_and_keeps_the_audio_in_its_place() {
    let mut cluster = Cluster::start().await;
    let source = NUMBERED.replace("RATE", "30000/1001");
    let rate = 30000.0 / 1001.0;
    let mp4 = cluster.make("clip.mp4", &format!("{source} X264 -g 60"));
    let matroska = cluster.make("clip.mkv", &format!("{source} X264 -g 60 -c:a flac"));
    // Frame 300 is a keyframe and begins at 10.01 s. Frame 308 is shown at 10.3 s.
    for (start_s, end_s, kept) in [(10.3, 21.0, 308..630), (10.01, 14.014, 300..420)] {
        edit(&mut cluster, &json!({"start_s": start_s, "end_s": end_s}));
        for clip in [&mp4, &matroska] {
            let what = format!("{} from {start_s} s", clip.display());
            check_trim(&cluster.in_chunks(clip, FILM).await, kept.clone(), rate, &what);
            check_trim(&cluster.whole(clip, FILM).await, kept.clone(), rate, &what);
        }
    }
    // Of a large Matroska file only the cues are known.
    cluster.settings.kafka_bytes = 0;
    check_trim(&cluster.in_chunks(&matroska, FILM).await, 300..420, rate, "by its cues");

    let job = cluster.plan(&mp4, FILM).await.unwrap();
    let inputs = job.tasks.ranges.iter().filter(|task| task.name.starts_with("video"));
    let read = inputs.flat_map(|task| &task.work.input().unwrap().ranges);
    let bytes: u64 = read.map(|range| range.end - range.start).sum();
    assert!(bytes < job.plan.size / 2, "{bytes} of {} bytes are read", job.plan.size);

    edit(&mut cluster, &json!({"start_s": 11.5, "end_s": 100}));
    assert_eq!(numbers(&cluster.in_chunks(&mp4, FILM).await.film()), Vec::from_iter(344..780));
    for (edits, sentence) in [
        (json!({"start_s": 30}), "The start is at 30 s, but the video lasts only 26.03 s."),
        (json!({"end_s": -1}), "The edits are not valid: the end is -1;"),
        (json!({"speed": 2}), "The edits are not valid: unknown field `speed`"),
    ] {
        edit(&mut cluster, &edits);
        let refusal = cluster.plan(&mp4, FILM).await.err().unwrap().1;
        assert!(refusal.starts_with(sentence), "{refusal}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_trim_shortens_slides_and_moves_subtitles_chapters_and_stills() {
    let mut cluster = Cluster::start().await;
    let cues = "1\n00:00:01,000 --> 00:00:02,000\ngone\n\n2\n00:00:06,000 --> 00:00:09,000\nkept\n";
    fs::write(cluster.path("text.srt"), cues).unwrap();
    let chapter = |at| format!("[CHAPTER]\nTIMEBASE=1/1\nSTART={at}\nEND={}\ntitle={at}\n", at + 4);
    let chapters = format!(";FFMETADATA1\n{}", [0, 4, 8, 22].map(chapter).concat());
    fs::write(cluster.path("chapters.txt"), chapters).unwrap();
    let source = NUMBERED.replace("RATE", "1/5");
    let more = "-i text.srt -i chapters.txt -c:s mov_text X264 -bf 0 -g 2";
    let clip = cluster.make("slides.mp4", &format!("{source} {more}"));
    edit(&mut cluster, &json!({"start_s": 7, "end_s": 18}));
    let outputs = format!("{FILM}, {{name: sheet.jpg, kind: contact_sheet, columns: 3, rows: 1}}");
    for made in [cluster.whole(&clip, &outputs).await, cluster.in_chunks(&clip, &outputs).await] {
        let film = made.film();
        assert_eq!((numbers(&film), times(&film)), (vec![1, 2, 3], vec![0.0, 3.0, 8.0]));
        assert_near(length_s(&film), 11.0, 0.001, "length");
        let text = String::from_utf8(decode(&film, "-map 0:s -f webvtt")).unwrap();
        assert_eq!(text.trim(), "WEBVTT\n\n00:00.000 --> 00:02.000\nkept");
        let chapter =
            |one: &Value| format!("{} {}", number(&one["start_time"]), one["tags"]["title"]);
        let chapters = Vec::from_iter(probe(&film, "chapters", "").iter().map(chapter));
        assert_eq!(chapters, ["0 \"4\"", "1 \"8\""]);
        for (tile, slide) in [(0, 1), (1, 2), (2, 3)] {
            let crop = format!("-vf crop=160:ih-8:{}:4", 4 + 164 * tile);
            let sheet = made.file("sheet.jpg");
            let still = cluster.make("tile.png", &format!("-i {} {crop}", sheet.display()));
            assert_eq!(numbers(&still), [slide]);
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_trim_of_a_transport_stream_counts_from_a_stream_that_is_not_used() {
    let mut cluster = Cluster::start().await;
    let source = NUMBERED.replace("RATE", "25");
    let clip = cluster.make("clip.ts", &format!("-itsoffset 1 {source} X264 -c:a mp2"));
    edit(&mut cluster, &json!({"start_s": 5.02, "end_s": 9}));
    let muted = "{name: film.mp4, kind: transcode, mute: true}";
    let whole = cluster.whole(&clip, muted).await;
    let ranges = cluster.in_chunks(&clip, muted).await;
    assert_eq!(numbers(&whole.film()), numbers(&ranges.film()));
    assert_eq!(numbers(&whole.film())[0], 100);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_trim_keeps_a_subtitle_that_began_long_before_it() {
    let mut cluster = Cluster::start().await;
    let cue = |(start, end, text)| format!("1\n0:00:{start},000 --> 0:00:{end},000\n{text}\n\n");
    let cues = [(10, 42, "sign"), (20, 21, "gone"), (30, 31, "gone")].map(cue);
    fs::write(cluster.path("text.srt"), cues.concat()).unwrap();
    let clip = cluster.make("clip.mkv", "-f lavfi -i color=s=32x18:r=1:d=50 -i text.srt X264 -g 2");
    edit(&mut cluster, &json!({"start_s": 40, "end_s": 41}));

    // Of an upload that is too large for Kafka, the plan knows only the index.
    for kafka_bytes in [u64::MAX, 0] {
        cluster.settings.kafka_bytes = kafka_bytes;
        let made = cluster.in_chunks(&clip, FILM).await;
        let text = String::from_utf8(decode(&made.film(), "-map 0:s -f webvtt")).unwrap();
        assert_eq!(text.trim(), "WEBVTT\n\n00:00.000 --> 00:01.000\nsign");
    }
}

/// Red, green and blue at a share of the width and the height, in each frame.
fn colours(file: &Path, x: f64, y: f64) -> Vec<[u8; 3]> {
    let filters = format!("format=rgb24,crop=1:1:iw*{x}:ih*{y}");
    decode(file, &format!("-vf {filters} -fps_mode passthrough -f rawvideo")).as_chunks().0.to_vec()
}

#[track_caller]
fn check_colour(file: &Path, (x, y): (f64, f64), wanted: [u8; 3]) {
    let found = colours(file, x, y);
    let wrong = found.iter().find(|colour| difference(&colour[..], &wanted) > 4.0);
    assert!(!found.is_empty() && wrong.is_none(), "{wrong:?} at {x}, {y} of {}", file.display());
}

const SMALL_AND_POSTER: &str =
    "{name: small.mp4, kind: transcode, height: 180}, {name: a.jpg, kind: poster}";

/// Returns an orange PNG whose right half is transparent.
fn make_logo(cluster: &Cluster) -> Vec<u8> {
    let logo = "-f lavfi -i color=0xf08010:size=90x90,format=rgba,pad=160:90:0:0:black@0";
    fs::read(cluster.make("logo.png", &format!("{logo} -frames:v 1"))).unwrap()
}

/// Returns the hash by which edits name the image.
async fn store_watermark(cluster: &Cluster, image: Vec<u8>) -> String {
    let sha256 = hash::of_bytes(&image);
    let key = keys::watermark("ada", &sha256);
    cluster.transcoder.store.put("results", &key, image.into(), "image/png").await.unwrap();
    sha256
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_watermark_is_on_every_picture_and_changes_nothing_else() {
    let mut cluster = Cluster::start().await;
    const BLUE: [u8; 3] = [32, 64, 160];
    const ORANGE: [u8; 3] = [240, 128, 16];
    let image = make_logo(&cluster);
    let sha256 = store_watermark(&cluster, [&image[..], b"what follows is ignored"].concat()).await;
    let picture = "-f lavfi -i color=0x2040a0:size=1280x720:rate=2:duration=18";
    let tags = "-vf scale=out_color_matrix=bt709 -colorspace bt709";
    let clip = cluster.make("clip.mp4", &format!("{picture} {tags} X264 -g 4"));
    let outputs = format!("{FILM}, {SMALL_AND_POSTER}");
    let plain = cluster.whole(&clip, FILM).await;
    edit(&mut cluster, &json!({"watermark": {"image": sha256}}));
    for made in [cluster.whole(&clip, &outputs).await, cluster.in_chunks(&clip, &outputs).await] {
        for file in ["film.mp4", "small.mp4", "a.jpg"].map(|name| made.file(name)) {
            check_colour(&file, (0.83, 0.87), ORANGE);
            for beside in [(0.95, 0.87), (0.75, 0.87), (0.83, 0.72), (0.1, 0.1)] {
                check_colour(&file, beside, BLUE);
            }
        }
        assert!(largest_time_error_s(&plain.film(), &made.film()) < 1e-6);
    }

    // A frame of another size makes ffmpeg build its filters anew.
    let parts = ["320x180", "160x90"].map(|size| {
        let part = format!("-f lavfi -i color=0x2040a0:size={size}:duration=1 -c:v mpeg2video");
        cluster.make(&format!("{size}.ts"), &part)
    });
    let changing = cluster.concatenate("changing.ts", &[&parts[0], &parts[1]]);
    let watermark = json!({"image": sha256, "position": "top-left", "size_percent": 50});
    edit(&mut cluster, &json!({"watermark": watermark}));
    let made = cluster.whole(&changing, FILM).await;
    check_colour(&made.film(), (0.25, 0.45), ORANGE);
    assert!(frames(&made.film()).len() > 40);

    let mut damaged = image;
    let middle = damaged.len() - 40;
    damaged[middle..][..8].fill(255);
    for (image, sentence) in [
        (store_watermark(&cluster, damaged).await, "the watermark is damaged"),
        (store_watermark(&cluster, b"GIF89a".to_vec()).await, "not a complete PNG"),
        ("0".repeat(64), "no longer stored"),
        ("../bert/a".to_owned(), "must be a SHA-256"),
    ] {
        edit(&mut cluster, &json!({"watermark": {"image": image}}));
        let refusal = cluster.plan(&clip, FILM).await.err().unwrap().1;
        assert!(refusal.contains(sentence), "{refusal}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_scaled_watermark_is_invisible_on_its_own_colour() {
    let mut cluster = Cluster::start().await;
    let stripes =
        "format=gbrap,geq=r=240*ON:g=128*ON:b=16*ON:a=255*ON".replace("ON", "'lt(mod(X+Y,40),13)'");
    let logo = cluster.make("logo.png", &format!("-f lavfi -i color,{stripes} -frames:v 1"));
    let sha256 = store_watermark(&cluster, fs::read(logo).unwrap()).await;
    let clip = cluster.make("clip.mp4", "-f lavfi -i color=0xf08010:s=160x90:d=0.04 X264");
    edit(&mut cluster, &json!({"watermark": {"image": sha256, "size_percent": 50}}));

    let made = cluster.whole(&clip, "{name: film.mp4, kind: transcode, video: {crf: 1}}").await;
    let plain = decode(&clip, "-f rawvideo");
    let marked = decode(&made.film(), "-f rawvideo");
    let largest_change = plain.iter().zip(marked).map(|(a, b)| a.abs_diff(b)).max().unwrap();
    assert!(largest_change <= 3, "{largest_change}");
}

/// With a source of frames inside its filters, ffmpeg 7 hangs in one of seven such runs.
#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_a_watermark_on_a_trimmed_video_with_gaps_never_hangs() {
    let mut cluster = Cluster::start().await;
    let sha256 = store_watermark(&cluster, make_logo(&cluster)).await;
    let watermark = json!({"image": sha256, "position": "top-left", "size_percent": 50});
    let thinned = "LONG_VIDEO -vf select='lt(mod(n,100),20)' -fps_mode vfr X264";
    let thinned = cluster.make("thinned.mp4", thinned);
    edit(&mut cluster, &json!({"start_s": 7, "end_s": 13.5, "watermark": watermark}));
    let stills = format!("{FILM}, {SMALL_AND_POSTER}, {{name: b.jpg, kind: contact_sheet}}");
    for _ in 0..vp_testkit::rounds(5, 50) {
        let transcoded = cluster.in_chunks(&thinned, &stills);
        tokio::time::timeout(Duration::from_secs(120), transcoded).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_recipe_has_edits_and_its_watermark_beside_it() {
    let cluster = Cluster::start().await;
    cluster.make("logo.png", "-f lavfi -i color=0xf08010:size=64x36 -frames:v 1");
    let edits = "{end_s: 1, watermark: {image: logo.png, position: center, size_percent: 50}}";
    let text = format!("summary: s\noutputs: [{FILM}]\nedits: {edits}");
    fs::write(cluster.path("mine.yaml"), text).unwrap();
    let recipe = Recipe::load(&cluster.path(""), "mine").unwrap();
    let job = cluster.plan_with(&cluster.make("clip.avi", "PICTURES"), recipe).await.unwrap();
    let made = cluster.finish(&job, std::slice::from_ref(&job.tasks.whole)).await.unwrap();
    check_colour(&made.film(), (0.5, 0.5), [240, 128, 16]);
    assert_eq!(frames(&made.film()).len(), 25);
}

/// A value from the summary of ffmpeg's own meter. `filters` must end with it.
fn read_meter(file: &Path, track: usize, filters: &str, label: &str) -> f64 {
    let options = format!("-nostats -map 0:a:{track} -af {filters} -f null -");
    let log = Command::new("ffmpeg").arg("-i").arg(file).args(options.split(' ')).output().unwrap();
    let log = String::from_utf8(log.stderr).unwrap();
    log.rsplit_once(label).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

fn loudness_lufs(file: &Path, track: usize) -> f64 {
    read_meter(file, track, "ebur128", " I:")
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn true_peaks_stay_below_the_limit_after_the_encoder() {
    let mut cluster = Cluster::start().await;
    let bursts = "-f lavfi -i aevalsrc='(random(0)-0.5)*exp(-20*mod(t,0.2))/9':d=2";
    let clip = cluster.make("bursts.wav", bursts);
    edit(&mut cluster, &json!({"loudness_lufs": -12}));

    let output = "{name: film.mp4, kind: transcode, audio: {bitrate_kbps: 48}}";
    let made = cluster.whole(&clip, output).await;
    let peak_db = read_meter(&made.film(), 0, "ebur128=peak=true", " Peak:");
    assert!((-4.0..=-1.0).contains(&peak_db), "{peak_db} dBTP");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_track_that_is_hard_to_measure_gets_its_loudness_or_a_warning() {
    let mut cluster = Cluster::start().await;
    let short = "sin(3000*t)/50:d=0.3";
    let spike = "'sin(3000*t)/50+900*eq(n,40000)':d=2";
    let above_full_scale = "sin(3000*t)*20:d=1";
    let faint = "sin(3000*t)/9000:d=1";
    let inputs = [short, spike, above_full_scale, faint].join(" -f lavfi -i aevalsrc=");
    let tracks = "-map 0 -map 1 -map 2 -map 3 -c:a pcm_f32le";
    let clip = cluster.make("clip.mov", &format!("-f lavfi -i aevalsrc={inputs} {tracks}"));
    edit(&mut cluster, &json!({"loudness_lufs": -16}));

    let made = cluster.whole(&clip, FILM).await;
    for track in 0..3 {
        let lufs = read_meter(&made.film(), track, "aloop=9:12000,ebur128", " I:");
        assert_near(lufs, -16.0, 0.5, &format!("track {track}"));
    }
    let warning = "The loudness of an audio track was not set: it is too quiet to measure.";
    assert_eq!(made.finished.reason.unwrap(), warning);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_each_audio_track_gets_its_loudness_by_one_gain() {
    let mut cluster = Cluster::start().await;
    // The second half of the first track is 6 dB louder. The third track is silent.
    let tracks = "-filter_complex [1]volume='0.1+0.1*gte(t,13)':eval=frame[a];[1]volume=6[b];\
        [1]volume=0[c] -map 0 -map [a] -map [b] -map [c]";
    let clip = cluster.make("clip.mp4", &format!("LONG_VIDEO LONG_AUDIO {tracks} X264"));
    edit(&mut cluster, &json!({"loudness_lufs": -20}));
    for made in [cluster.whole(&clip, FILM).await, cluster.in_chunks(&clip, FILM).await] {
        for track in [0, 1] {
            assert_near(loudness_lufs(&made.film(), track), -20.0, 0.3, "loudness");
        }
        let audio = samples(&made.film(), 0, 8000);
        let [quiet, loud] = [4, 20].map(|second| peak(&audio[second * 8000..][..8000]));
        assert_near(loud / quiet, 2.0, 0.05, "the ratio of the halves");
        assert_eq!(peak(&samples(&made.film(), 2, 8000)), 0.0);
    }

    // The peaks of speech would exceed full scale.
    let text = "Every morning we walk to the station, and take the train to the city. ".repeat(5);
    fs::write(cluster.path("text.txt"), text).unwrap();
    let talk = cluster.make("talk.m4a", "-f lavfi -i flite=textfile=text.txt -ar 48000");
    edit(&mut cluster, &json!({"loudness_lufs": -14, "start_s": 1}));
    for made in [cluster.whole(&talk, FILM).await, cluster.in_chunks(&talk, FILM).await] {
        assert_near(loudness_lufs(&made.film(), 0), -14.0, 1.0, "loudness of speech");
        assert_eq!(made.finished.reason, None);
        assert!(peak(&samples(&made.film(), 0, 48000)) < 32_700.0);
    }
    let clicks = cluster.make("clicks.wav", "-f lavfi -i aevalsrc=lt(mod(t\\,0.3)\\,0.0005)/9:d=4");
    let warning = cluster.whole(&clicks, FILM).await.finished.reason.unwrap();
    assert!(warning.starts_with("The audio is quieter than the setting"), "{warning}");
}
