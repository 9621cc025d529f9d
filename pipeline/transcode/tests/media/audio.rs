//! Audio, subtitles, chapters and other metadata.

use std::fs;

use serde_json::Value;

use crate::fixture::{Cluster, FILM, Made, patch};
use crate::player::{assert_near, decode, frames, number, peak, probe, samples, times, video};

const AUDIO: &str = "{name: audio.m4a, kind: audio}";

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn dialogue_of_surround_audio_stays_audible() {
    let cluster = Cluster::start().await;
    let clip = cluster
        .make("clip.mp4", "PICTURES -f lavfi -i aevalsrc=0|0|0.5*sin(3000*t)|0|0|0:c=5.1:d=2 X264");
    let made = cluster.whole(&clip, FILM).await;
    let raw = decode(&made.film(), "-map 0:a -f s16le");
    let loudest = raw.as_chunks().0.iter().map(|sample| i16::from_le_bytes(*sample)).max().unwrap();
    assert!(f64::from(loudest) > 16_384.0 * 0.631, "it lost more than 4 dB");
    assert_eq!(probe(&made.film(), "streams", "")[1]["channels"], 2);
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_track_for_one_loudspeaker_and_a_very_late_one_are_transcoded() {
    let cluster = Cluster::start().await;
    let left = cluster.make("left.mov", "PICTURES TONE -af channelmap=0:FL X264 -c:a pcm_s16le");
    assert!(peak(&samples(&cluster.whole(&left, FILM).await.film(), 0, 8000)) > 2000.0);
    let late = cluster.make("late.mkv", "LONG_VIDEO -itsoffset 100000 TONE X264 -c:a flac");
    assert!(cluster.plan(&late, FILM).await.unwrap().tasks.ranges.is_empty());
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn no_chapter_is_added_before_the_first() {
    let cluster = Cluster::start().await;
    // Opus begins before 0.
    for (start_s, codec) in [(0, "libopus"), (1, "flac")] {
        let text =
            format!(";FFMETADATA1\n[CHAPTER]\nTIMEBASE=1/1\nSTART={start_s}\nEND=2\ntitle=a\n");
        fs::write(cluster.path("metadata.txt"), text).unwrap();
        let clip =
            cluster.make("clip.mkv", &format!("PICTURES TONE -i metadata.txt X264 -c:a {codec}"));
        let chapters = probe(&cluster.whole(&clip, FILM).await.film(), "chapters", "");
        let starts = Vec::from_iter(chapters.iter().map(|one| number(&one["start_time"])));
        assert_eq!(starts, [f64::from(start_s)], "{codec}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn audio_that_is_lost_to_overlapping_timestamps_is_reported() {
    let cluster = Cluster::start().await;
    let clip = cluster.make("clip.nut", "PICTURES TONE X264 -c:a mp2 -bsf:a setts=ts=N");
    let made = cluster.whole(&clip, FILM).await;

    assert!(number(&probe(&made.film(), "streams", "")[1]["duration"]) < 0.1);
    assert!(made.finished.reason.unwrap().contains("damaged timestamps"));
}

/// Old phones put many AMR frames into one packet. ffmpeg cannot write such packets.
#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn all_frames_of_an_old_phones_audio_are_heard() {
    let cluster = Cluster::start().await;
    let frame: Vec<u8> = [4].into_iter().chain((7..247).step_by(20)).collect();
    fs::write(cluster.path("audio.amr"), [b"#!AMR\n", &frame.repeat(200)[..]].concat()).unwrap();
    let clip = cluster.make("clip.3gp", "-i audio.amr -c copy");
    patch(&clip, b"stsz", 4, &[50 * 13, 4]);
    patch(&clip, b"stts", 8, &[4, 50 * 160]);
    patch(&clip, b"stsc", 12, &[4]);
    assert_eq!(probe(&clip, "packets", "").len(), 4);
    let heard = samples(&cluster.whole(&clip, AUDIO).await.file("audio.m4a"), 0, 8000);
    let blocks: Vec<f64> = heard[1600..heard.len() - 1600].chunks_exact(1600).map(peak).collect();
    assert!(
        blocks.iter().all(|block| *block > peak(&blocks) / 10.0),
        "there is silence: {blocks:?}"
    );
}

/// After a second of black and silence, white and a tone begin together. One track begins late.
#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn audio_stays_with_the_picture() {
    let cluster = Cluster::start().await;
    let inputs = "-f lavfi -i color=white:rate=25:duration=2,fade=in:24:1 \
        -f lavfi -i aevalsrc='gte(t,1)*sin(3000*t)':d=2";
    cluster.make("both.mov", &format!("{inputs} X264 -c:a pcm_s16le"));
    let all = "-i both.mov";
    let late = "-itsoffset 0.5 -ss 0.5 -i both.mov";
    for (picture, audio) in [(late, all), (all, late)] {
        let clip = cluster
            .make("clip.mov", &format!("{picture} {audio} -map 0:v -map 1:a X264 -c:a pcm_s16le"));
        let made = cluster.whole(&clip, FILM).await;
        let bright = frames(&made.film()).iter().position(|frame| frame[0] > 128).unwrap();
        let loud =
            samples(&made.film(), 0, 8000).iter().position(|sample| sample.abs() > 8000.0).unwrap();
        assert_near(times(&made.film())[bright], 1.0, 0.04, "picture");
        assert_near(loud as f64 / 8000.0, 1.0, 0.01, "audio");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn an_output_needs_only_its_own_streams() {
    let cluster = Cluster::start().await;
    let song = cluster.make("song.mp3", "TONE");
    let mute = cluster.make("mute.mp4", "PICTURES X264");
    let poster = "{name: poster.jpg, kind: poster}";
    for (clip, outputs, advice) in
        [(&song, poster, "choose the recipe audio"), (&mute, AUDIO, "pictures but no audio")]
    {
        assert!(cluster.plan(clip, outputs).await.err().unwrap().1.contains(advice));
    }
    let made = cluster.whole(&song, &format!("{FILM}, {poster}")).await;
    assert!(
        made.finished.outputs.len() == 1
            && made.finished.video.is_none()
            && made.finished.audio.is_some()
    );
    let made =
        cluster.in_chunks(&cluster.make("clip.mp4", "LONG_VIDEO LONG_AUDIO X264"), AUDIO).await;
    let streams = probe(&made.file("audio.m4a"), "streams", "");
    assert!(streams.len() == 1 && made.finished.video.is_none());
    assert_near(number(&streams[0]["duration"]), 26.0, 0.03, "length");
}

const SUBTITLES: &str = "1\n00:00:01,000 --> 00:00:02,500\nGrüße\n\n\
    2\n00:00:07,000 --> 00:00:13,000\n<i>across</i> a seam\n\n\
    3\n00:00:24,500 --> 00:00:25,500\nlast\n";
const METADATA: &str = ";FFMETADATA1\nlocation=+48.8577+002.2950/\n\
    [CHAPTER]\nTIMEBASE=1/1\nSTART=0\nEND=20\ntitle=Welcome\n\
    [CHAPTER]\nTIMEBASE=1/1\nSTART=20\nEND=26\ntitle=Café & questions\n";

fn check_tracks(made: &Made) {
    let film = made.film();
    let describe = |stream: &Value| {
        format!(
            "{} {}",
            stream["tags"]["language"].as_str().unwrap(),
            stream["disposition"]["default"]
        )
    };
    assert_eq!(
        Vec::from_iter(probe(&film, "streams", "-select_streams a").iter().map(describe)),
        ["spa 1", "eng 0"]
    );
    // The second track of the source is the quiet one.
    assert!(peak(&samples(&film, 0, 8000)) < peak(&samples(&film, 1, 8000)) / 2.0);
    assert_eq!(probe(&film, "streams", "-select_streams s")[0]["tags"]["language"], "ger");
    let text = String::from_utf8(decode(&film, "-map 0:s -f webvtt")).unwrap();
    let cues = [
        "00:01.000 --> 00:02.500\nGrüße\n",
        "00:07.000 --> 00:13.000\n<i>across</i> a seam\n",
        "00:24.500 --> 00:25.500\nlast\n",
    ];
    let beside = made.text("hls-subtitles-1.vtt").replace("00:00:", "00:");
    for text in [text, beside] {
        assert!(
            cues.iter().all(|cue| text.contains(cue)) && text.matches("-->").count() == 3,
            "{text}"
        );
    }
    let chapter = |one: &Value| format!("{} {}", number(&one["start_time"]), one["tags"]["title"]);
    assert_eq!(
        Vec::from_iter(probe(&film, "chapters", "").iter().map(chapter)),
        ["0 \"Welcome\"", "20 \"Café & questions\""]
    );
    assert!(made.text("hls-chapters.vtt").contains("Café &amp; questions"));
    let master = made.text("hls.m3u8");
    let wanted = [
        r#"LANGUAGE="es",NAME="Spanish",DEFAULT=YES"#,
        r#"LANGUAGE="en""#,
        r#"LANGUAGE="de""#,
        r#"SUBTITLES="subtitles""#,
    ];
    assert!(wanted.iter().all(|words| master.contains(words)), "{master}");
    let has_location = |bytes: Vec<u8>| {
        bytes.windows(4).any(|found| found == b"loci" || found == b"48.8" || found == b"\xa9xyz")
    };
    assert!(!has_location(fs::read(&film).unwrap()[..4096].to_vec()));
    assert!(!String::from_utf8_lossy(&decode(&film, "-f ffmetadata")).contains("location"));
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make e2e"]
async fn slow_all_languages_subtitles_and_chapters_are_kept_but_not_the_location() {
    let mut cluster = Cluster::start().await;
    fs::write(cluster.path("text.srt"), SUBTITLES).unwrap();
    fs::write(cluster.path("metadata.txt"), METADATA).unwrap();
    let arguments = "LONG_VIDEO LONG_AUDIO -i text.srt -i metadata.txt -map 0 -map 1 -map 1 -map 2 \
        -map_metadata 3 -filter:a:1 volume=0.2 X264 -g 50 -metadata:s:a:0 language=eng \
        -metadata:s:a:1 language=spa -metadata:s:s language=ger -disposition:a:0 0 \
        -disposition:a:1 default";
    let mp4 = cluster.make("clip.mp4", &format!("{arguments} -c:s mov_text"));
    let matroska = cluster.make("clip.mkv", &format!("{arguments} -c:a flac -c:s ass"));
    let outputs = format!("{FILM}, {{name: hls.m3u8, kind: hls}}");
    for clip in [&mp4, &matroska] {
        assert!(
            String::from_utf8_lossy(&decode(clip, "-f ffmetadata"))
                .to_lowercase()
                .contains("location")
        );
        check_tracks(&cluster.whole(clip, &outputs).await);
        check_tracks(&cluster.in_chunks(clip, &outputs).await);
    }
    cluster.settings.kafka_bytes = 0;
    check_tracks(&cluster.in_chunks(&matroska, &outputs).await);
}

/// The first version of Google's specification, which ffmpeg reads but cannot write.
const SPHERE: &str = "<rdf:SphericalVideo><GSpherical:Spherical>true</GSpherical:Spherical>\
    <GSpherical:Stitched>true</GSpherical:Stitched><GSpherical:StitchingSoftware>a\
    </GSpherical:StitchingSoftware><GSpherical:ProjectionType>equirectangular\
    </GSpherical:ProjectionType><GSpherical:StereoMode>top-bottom</GSpherical:StereoMode>";

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn a_video_of_360_degrees_stays_one() {
    let cluster = Cluster::start().await;
    let clip = cluster.make("clip.mp4", "LONG_VIDEO X264");
    let id = 0xffcc_8263_f855_4a93_8814_587a_0252_1fdd_u128.to_be_bytes();
    let added =
        [&(24 + SPHERE.len() as u32).to_be_bytes()[..], b"uuid", &id, SPHERE.as_bytes()].concat();
    let mut bytes = fs::read(&clip).unwrap();
    let [_, end] = [b"moov", b"trak"].map(|kind| {
        let start = bytes.windows(4).rposition(|found| found == kind).unwrap() - 4;
        let size = u32::from_be_bytes(*bytes[start..].first_chunk().unwrap());
        bytes[start..start + 4].copy_from_slice(&(size + added.len() as u32).to_be_bytes());
        start + size as usize
    });
    bytes.splice(end..end, added);
    fs::write(&clip, bytes).unwrap();
    // The result has the second version, and gets another direction.
    fs::copy(cluster.whole(&clip, FILM).await.film(), &clip).unwrap();
    patch(&clip, b"prhd", 4, &[90 << 16]);
    for made in [cluster.whole(&clip, FILM).await, cluster.in_chunks(&clip, FILM).await] {
        let data = video(&made.film())["side_data_list"].to_string();
        assert!(
            ["equirectangular", r#""yaw":90"#, "top and bottom"]
                .iter()
                .all(|words| data.contains(words)),
            "{data}"
        );
    }
}
