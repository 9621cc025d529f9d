//! Tests that stills show what a player shows at their times.

use crate::fixture::{Fixture, Outputs, VIDEO};
use crate::player::decode;

const OUTPUTS: &str = "{name: thumbnails.vtt, kind: thumbnails, columns: 6, rows: 1}, \
    {name: sheet.jpg, kind: contact_sheet, columns: 6, rows: 1}";
/// Three ever brighter slides appear at 0, 27 and 44 s, and have frames only for a second.
const SLIDES: &str = "color=s=64x36:r=10:d=60,geq=lum='60+60*gte(T,27)+60*gte(T,44)':cb=128:cr=128,\
    select='lt(t,1)+between(t,27,28)+between(t,44,45)'";

fn read_slide_numbers(result: &Outputs, name: &str) -> Vec<u8> {
    let row = decode(&result.file(name), "-vf format=gray,scale=6:1:flags=neighbor -f rawvideo");
    row.iter().map(|level| level / 85).collect()
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_last_frame_of_a_still_screen_is_shown_until_the_audio_ends() {
    let fixture = Fixture::new();
    let inputs = format!("-f lavfi -i {SLIDES} -f lavfi -i sine=r=8000:d=60 -fps_mode vfr");
    for name in ["clip.mp4", "clip.mkv"] {
        let clip = fixture.make(name, &format!("{inputs} X264 -g 10 -c:a aac"));
        for result in [
            fixture.transcode_chunked(&clip, OUTPUTS).await,
            fixture.transcode_unchunked(&clip, OUTPUTS).await,
        ] {
            assert_eq!(
                read_slide_numbers(&result, "thumbnails-1.jpg"),
                [0, 0, 0, 1, 1, 2],
                "{name}"
            );
            assert_eq!(read_slide_numbers(&result, "sheet.jpg"), [0, 0, 0, 1, 2, 2], "{name}");
            assert!(result.text("thumbnails.vtt").contains(" --> 00:01:00."), "{name}");
        }
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_the_poster_is_not_the_black_frame_that_the_audio_holds() {
    let fixture = Fixture::new();
    let video = "-f lavfi -i color=white:s=64x36:r=10:d=2,fade=out:st=1:d=0.8";
    let clip = fixture.make("clip.mp4", &format!("{video} -f lavfi -i sine=r=8000:d=30 X264"));

    let result = fixture.transcode_unchunked(&clip, "{name: poster.jpg, kind: poster}").await;
    let pixel = decode(&result.file("poster.jpg"), "-vf format=gray,scale=1:1 -f rawvideo");
    assert!(pixel[0] > 200, "{pixel:?}");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_a_trim_after_the_last_frame_shows_that_frame() {
    let mut fixture = Fixture::new();
    fixture.edits = Some(r#"{"start_s": 47}"#.to_owned());
    let inputs = format!("-f lavfi -i {SLIDES} -f lavfi -i sine=r=8000:d=60 -fps_mode vfr");
    let clip = fixture.make("clip.mp4", &format!("{inputs} X264 -g 10 -c:a aac"));

    let result = fixture.transcode_unchunked(&clip, &format!("{VIDEO}, {OUTPUTS}")).await;
    for name in ["video.mp4", "sheet.jpg"] {
        assert_eq!(read_slide_numbers(&result, name)[..6], [2; 6], "{name}");
    }
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make test"]
async fn the_poster_shows_the_frame_at_its_time_of_the_original() {
    let mut fixture = Fixture::new();
    // Each of the 100 frames is brighter than the one before, and the audio lasts 4 s longer.
    let video = "-f lavfi -i color=s=64x36:r=5:d=20,geq=lum='20+2*N':cb=128:cr=128";
    let inputs = format!("{video} -f lavfi -i sine=r=8000:d=24");
    let clip = fixture.make("clip.mp4", &format!("{inputs} X264 -qp 1 -g 10 -c:a aac"));
    let outputs = format!("{VIDEO}, {{name: poster.jpg, kind: poster}}");

    for (edits, frame) in [
        (r#"{"poster_s": 0}"#, 0),
        (r#"{"poster_s": 12}"#, 60),
        (r#"{"poster_s": 11.9, "start_s": 3.1}"#, 59),
        (r#"{"poster_s": 18, "end_s": 18}"#, 89),
        (r#"{"poster_s": 23}"#, 99),
    ] {
        fixture.edits = Some(edits.to_owned());
        for result in [
            fixture.transcode_chunked(&clip, &outputs).await,
            fixture.transcode_unchunked(&clip, &outputs).await,
        ] {
            let options = "-vf scale=out_range=tv,format=yuv420p -f rawvideo";
            let luma = decode(&result.file("poster.jpg"), options)[0];
            assert!(luma.abs_diff(20 + 2 * frame) <= 1, "{edits}: {luma}");
        }
    }

    fixture.edits = Some(r#"{"poster_s": 25, "start_s": 5}"#.to_owned());
    let error = fixture.plan(&clip, &outputs).await.unwrap_err().to_string();
    assert!(error.contains("The poster is at 25 s, but the video lasts only 24."), "{error}");
}
