//! Tests audio, subtitles, chapters and other metadata.

use std::fs;
use std::path::Path;

use crate::fixture::{Fixture, Outputs, VIDEO, patch_box};
use crate::player::{
    assert_near, decode, decode_frames, decode_samples, decode_subtitles, find_onset, find_peak,
    parse_number, parse_pcm, probe, probe_chapters, probe_frame_times, probe_video,
};

const AUDIO: &str = "{name: audio.m4a, kind: audio}";

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_dialogue_of_surround_audio_stays_audible() {
    let fixture = Fixture::new();
    let centre_only = "-f lavfi -i aevalsrc=0|0|0.5*sin(3000*t)|0|0|0:c=5.1:d=2";
    let clip = fixture.make("clip.mp4", &format!("SHORT_VIDEO {centre_only} X264"));

    let result = fixture.transcode_unchunked(&clip, VIDEO).await;

    let samples = parse_pcm(&decode(&result.video(), "-map 0:a -f s16le"));
    let loudest = samples.into_iter().fold(0.0, f64::max);
    assert!(loudest > 16_384.0 * 0.631, "the dialogue lost more than 4 dB");
    assert_eq!(probe(&result.video(), "streams", "")[1]["channels"], 2);
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_track_for_one_loudspeaker_and_a_very_late_one_are_transcoded() {
    let fixture = Fixture::new();
    let left = fixture.make("left.mov", "SHORT_VIDEO TONE -af channelmap=0:FL X264 -c:a pcm_s16le");
    let result = fixture.transcode_unchunked(&left, VIDEO).await;
    assert!(find_peak(&decode_samples(&result.video(), 0, 8000)) > 2000.0);

    let late = fixture.make("late.mkv", "LONG_VIDEO -itsoffset 100000 TONE X264 -c:a flac");
    assert!(fixture.plan(&late, VIDEO).await.unwrap().tasks.chunks.is_empty());
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_no_chapter_is_added_before_the_first() {
    let fixture = Fixture::new();
    // Opus is a special case, because its first timestamp is negative.
    for (start_s, codec) in [(0, "libopus"), (1, "flac")] {
        let text =
            format!(";FFMETADATA1\n[CHAPTER]\nTIMEBASE=1/1\nSTART={start_s}\nEND=2\ntitle=a\n");
        fs::write(fixture.path("metadata.txt"), text).unwrap();
        let clip = fixture
            .make("clip.mkv", &format!("SHORT_VIDEO TONE -i metadata.txt X264 -c:a {codec}"));

        let result = fixture.transcode_unchunked(&clip, VIDEO).await;

        let chapters = probe(&result.video(), "chapters", "");
        let starts: Vec<_> =
            chapters.iter().map(|chapter| parse_number(&chapter["start_time"])).collect();
        assert_eq!(starts, [f64::from(start_s)], "{codec}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_audio_that_is_lost_to_overlapping_timestamps_is_reported() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.nut", "SHORT_VIDEO TONE X264 -c:a mp2 -bsf:a setts=ts=N");
    let result = fixture.transcode_unchunked(&clip, VIDEO).await;

    assert!(parse_number(&probe(&result.video(), "streams", "")[1]["duration"]) < 0.1);
    assert!(result.finished.reason().unwrap().contains("damaged timestamps"));
}

/// Old phones put many AMR frames into one packet.
#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_all_frames_of_an_old_phones_audio_are_heard() {
    let fixture = Fixture::new();
    let frame: Vec<u8> = [4].into_iter().chain((7..247).step_by(20)).collect();
    fs::write(fixture.path("audio.amr"), [b"#!AMR\n", &frame.repeat(200)[..]].concat()).unwrap();
    let clip = fixture.make("clip.3gp", "-i audio.amr -c copy");

    // ffmpeg cannot write such packets, so the index is patched to list four of 50 frames each.
    patch_box(&clip, b"stsz", 4, &[50 * 13, 4]);
    patch_box(&clip, b"stts", 8, &[4, 50 * 160]);
    patch_box(&clip, b"stsc", 12, &[4]);
    assert_eq!(probe(&clip, "packets", "").len(), 4);

    let result = fixture.transcode_unchunked(&clip, AUDIO).await;

    let samples = decode_samples(&result.file("audio.m4a"), 0, 8000);
    let without_edges = &samples[1600..samples.len() - 1600];
    let (blocks, _) = without_edges.as_chunks::<1600>();
    let peaks: Vec<f64> = blocks.iter().map(|block| find_peak(block)).collect();
    let threshold = find_peak(&peaks) / 10.0;
    assert!(peaks.iter().all(|peak| *peak > threshold), "there is silence: {peaks:?}");
}

/// After a second of black and silence, white and a tone begin together. One track begins late.
#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn audio_stays_in_sync_with_the_video() {
    let fixture = Fixture::new();
    let inputs = "-f lavfi -i color=white:rate=25:duration=2,fade=in:24:1 \
        -f lavfi -i aevalsrc='gte(t,1)*sin(3000*t)':d=2";
    fixture.make("both.mov", &format!("{inputs} X264 -c:a pcm_s16le"));
    let on_time = "-i both.mov";
    let late = "-itsoffset 0.5 -ss 0.5 -i both.mov";

    for (video, audio) in [(late, on_time), (on_time, late)] {
        let arguments = format!("{video} {audio} -map 0:v -map 1:a X264 -c:a pcm_s16le");
        let clip = fixture.make("clip.mov", &arguments);
        let result = fixture.transcode_unchunked(&clip, VIDEO).await;

        let first_white =
            decode_frames(&result.video()).iter().position(|frame| frame[0] > 128).unwrap();
        let onset = find_onset(&decode_samples(&result.video(), 0, 8000), 8000.0);
        assert_near(probe_frame_times(&result.video())[first_white], 1.0, 0.04, "video");
        assert_near(onset as f64 / 8000.0, 1.0, 0.01, "audio");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_an_output_needs_only_its_own_streams() {
    let fixture = Fixture::new();
    let song = fixture.make("song.mp3", "TONE");
    let mute = fixture.make("mute.mp4", "SHORT_VIDEO X264");
    let poster = "{name: poster.jpg, kind: poster}";

    for (clip, outputs, advice) in
        [(&song, poster, "choose the recipe audio"), (&mute, AUDIO, "pictures but no audio")]
    {
        assert!(fixture.plan(clip, outputs).await.err().unwrap().reason.contains(advice));
    }

    let result = fixture.transcode_unchunked(&song, &format!("{VIDEO}, {poster}")).await;
    assert_eq!(result.finished.outputs.len(), 1);
    assert!(result.finished.video.is_none());
    assert!(result.finished.audio.is_some());

    let clip = fixture.make("clip.mp4", "LONG_VIDEO LONG_AUDIO X264");
    let result = fixture.transcode_chunked(&clip, AUDIO).await;
    let streams = probe(&result.file("audio.m4a"), "streams", "");
    assert_eq!(streams.len(), 1);
    assert!(result.finished.video.is_none());
    assert_near(parse_number(&streams[0]["duration"]), 26.0, 0.03, "duration");
}

const SUBTITLES: &str = "1\n00:00:01,000 --> 00:00:02,500\nGrüße\n\n\
    2\n00:00:07,000 --> 00:00:13,000\n<i>across</i> two chunks\n\n\
    3\n00:00:24,500 --> 00:00:25,500\nlast\n";
const METADATA: &str = ";FFMETADATA1\nlocation=+48.8577+002.2950/\n\
    [CHAPTER]\nTIMEBASE=1/1\nSTART=0\nEND=20\ntitle=Welcome\n\
    [CHAPTER]\nTIMEBASE=1/1\nSTART=20\nEND=26\ntitle=Café & questions\n";

fn check_tracks(result: &Outputs) {
    check_audio_tracks(&result.video());
    check_subtitles(result);
    check_chapters(result);
    check_master_playlist(&result.text("hls.m3u8"));
    check_no_location(&result.video());
}

fn check_audio_tracks(video: &Path) {
    let streams = probe(video, "streams", "-select_streams a");
    let languages: Vec<_> = streams.iter().map(|stream| &stream["tags"]["language"]).collect();
    assert_eq!(languages, ["spa", "eng"]);
    assert_eq!(streams[0]["disposition"]["default"], 1);
    assert_eq!(streams[1]["disposition"]["default"], 0);

    // The Spanish track is the quiet one, so this shows that the audio has moved with its tags.
    assert!(
        find_peak(&decode_samples(video, 0, 8000))
            < find_peak(&decode_samples(video, 1, 8000)) / 2.0
    );
}

fn check_subtitles(result: &Outputs) {
    let video = result.video();
    assert_eq!(probe(&video, "streams", "-select_streams s")[0]["tags"]["language"], "ger");

    let cues = [
        "00:01.000 --> 00:02.500\nGrüße\n",
        "00:07.000 --> 00:13.000\n<i>across</i> two chunks\n",
        "00:24.500 --> 00:25.500\nlast\n",
    ];
    let embedded = decode_subtitles(&video);
    let sidecar = result.text("hls-subtitles-1.vtt").replace("00:00:", "00:");
    for webvtt in [embedded, sidecar] {
        assert!(cues.iter().all(|cue| webvtt.contains(cue)), "{webvtt}");
        assert_eq!(webvtt.matches("-->").count(), 3, "{webvtt}");
    }
}

fn check_chapters(result: &Outputs) {
    assert_eq!(probe_chapters(&result.video()), ["0 \"Welcome\"", "20 \"Café & questions\""]);
    assert!(result.text("hls-chapters.vtt").contains("Café &amp; questions"));
}

fn check_master_playlist(master: &str) {
    let attributes = [
        r#"LANGUAGE="es",NAME="Spanish",DEFAULT=YES"#,
        r#"LANGUAGE="en""#,
        r#"LANGUAGE="de""#,
        r#"SUBTITLES="subtitles""#,
    ];
    assert!(attributes.iter().all(|attribute| master.contains(attribute)), "{master}");
}

fn check_no_location(video: &Path) {
    let header = &fs::read(video).unwrap()[..4096];
    for marker in [b"loci", b"48.8", b"\xa9xyz"] {
        assert!(!header.windows(4).any(|window| window == marker));
    }
    assert!(!read_metadata(video).contains("location"));
}

fn read_metadata(path: &Path) -> String {
    String::from_utf8_lossy(&decode(path, "-f ffmetadata")).to_lowercase()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_all_languages_subtitles_and_chapters_are_kept_but_not_the_location() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("text.srt"), SUBTITLES).unwrap();
    fs::write(fixture.path("metadata.txt"), METADATA).unwrap();
    let arguments = "LONG_VIDEO LONG_AUDIO -i text.srt -i metadata.txt -map 0 -map 1 -map 1 -map 2 \
        -map_metadata 3 -filter:a:1 volume=0.2 X264 -g 50 -metadata:s:a:0 language=eng \
        -metadata:s:a:1 language=spa -metadata:s:s language=ger -disposition:a:0 0 \
        -disposition:a:1 default";
    let mp4 = fixture.make("clip.mp4", &format!("{arguments} -c:s mov_text"));
    let matroska = fixture.make("clip.mkv", &format!("{arguments} -c:a flac -c:s ass"));
    let outputs = format!("{VIDEO}, {{name: hls.m3u8, kind: hls}}");

    for clip in [&mp4, &matroska] {
        assert!(read_metadata(clip).contains("location"));
        check_tracks(&fixture.transcode_unchunked(clip, &outputs).await);
        check_tracks(&fixture.transcode_chunked(clip, &outputs).await);
    }

    fixture.settings.kafka_bytes = 0;
    check_tracks(&fixture.transcode_chunked(&matroska, &outputs).await);
}

/// This is version 1 of Google's spherical video metadata, which ffmpeg reads but cannot write.
const SPHERE: &str = "<rdf:SphericalVideo><GSpherical:Spherical>true</GSpherical:Spherical>\
    <GSpherical:Stitched>true</GSpherical:Stitched><GSpherical:StitchingSoftware>a\
    </GSpherical:StitchingSoftware><GSpherical:ProjectionType>equirectangular\
    </GSpherical:ProjectionType><GSpherical:StereoMode>top-bottom</GSpherical:StereoMode>";

/// Appends a `uuid` box with [`SPHERE`] to the last track of an MP4 whose index is at the end.
fn add_spherical_metadata(path: &Path) {
    let uuid = 0xffcc_8263_f855_4a93_8814_587a_0252_1fdd_u128.to_be_bytes();
    let box_size = 24 + SPHERE.len() as u32;
    let uuid_box = [&box_size.to_be_bytes()[..], b"uuid", &uuid, SPHERE.as_bytes()].concat();

    let mut bytes = fs::read(path).unwrap();
    grow_box(&mut bytes, b"moov", box_size);
    let track_end = grow_box(&mut bytes, b"trak", box_size);
    bytes.splice(track_end..track_end, uuid_box);
    fs::write(path, bytes).unwrap();
}

/// Increases the size field of the last box of this type, and returns where the box used to end.
fn grow_box(bytes: &mut [u8], box_type: &[u8], extra_bytes: u32) -> usize {
    let start = bytes.windows(4).rposition(|window| window == box_type).unwrap() - 4;
    let size = u32::from_be_bytes(*bytes[start..].first_chunk().unwrap());
    bytes[start..start + 4].copy_from_slice(&(size + extra_bytes).to_be_bytes());
    start + size as usize
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_360_degree_video_keeps_its_projection() {
    let fixture = Fixture::new();
    let clip = fixture.make("clip.mp4", "LONG_VIDEO X264");
    add_spherical_metadata(&clip);

    // A transcode writes version 2 of the metadata, in which the yaw can be patched.
    fs::copy(fixture.transcode_unchunked(&clip, VIDEO).await.video(), &clip).unwrap();
    patch_box(&clip, b"prhd", 4, &[90 << 16]);

    for result in [
        fixture.transcode_unchunked(&clip, VIDEO).await,
        fixture.transcode_chunked(&clip, VIDEO).await,
    ] {
        let side_data = probe_video(&result.video())["side_data_list"].to_string();
        for expected in ["equirectangular", r#""yaw":90"#, "top and bottom"] {
            assert!(side_data.contains(expected), "{side_data}");
        }
    }
}
