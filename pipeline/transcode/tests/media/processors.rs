//! Checks that the output bytes do not depend on the processor.

use std::fs;
use std::path::Path;

use vp_jobs::hash;
use vp_media::encode::command::{self, Commands};
use vp_media::encode::files;
use vp_media::model::renditions::Renditions;
use vp_media::model::task::JobSpec;

use crate::fixture::{Fixture, VIDEO};
use crate::player::run_tool;

/// Runs ffmpeg on this processor, and as if on one with seven cores and no SIMD instructions.
fn assert_equal_bytes(directory: &Path, arguments: &[String], outputs: &[String]) {
    let mut native = vec!["-nostdin".to_owned(), "-y".to_owned()];
    native.extend_from_slice(arguments);

    let mut restricted = ["-cpuflags", "0", "-cpucount", "7"].map(str::to_owned).to_vec();
    for argument in &native {
        // The encoders detect the processor by themselves, so each needs its own option.
        let prefix = match restricted.last().unwrap().as_str() {
            "-x264-params" => "asm=0:",
            "-svtav1-params" => "asm=c:",
            _ => "",
        };
        restricted.push(format!("{prefix}{argument}"));
    }

    let run_and_hash = |arguments: &[String]| -> Vec<_> {
        run_tool("ffmpeg", directory, arguments);
        outputs.iter().map(|name| hash::digest_file(&directory.join(name), None).unwrap()).collect()
    };
    assert_eq!(run_and_hash(&native), run_and_hash(&restricted), "{outputs:?}");
}

#[tokio::test]
#[ignore = "needs ffmpeg: run make e2e"]
async fn slow_videos_and_stills_do_not_depend_on_the_processor() {
    let fixture = Fixture::new();
    // The H.263 decoder has inexact shortcuts, and this colour matrix is converted by zscale.
    let frames = "-f lavfi -i testsrc2=s=352x288:d=0.6 -c:v h263p -colorspace bt709";
    let clip = fixture.make("clip.mkv", frames);
    let av1 = "{name: av1.mp4, kind: transcode, height: 144, video: {codec: av1, preset: 12}}";
    let outputs = format!("{VIDEO}, {av1}, {{name: poster.jpg, kind: poster}}");

    let job = fixture.plan(&clip, &outputs).await.unwrap();
    let JobSpec { recipe, limits, source } = &job.plan.spec;
    let source = source.as_ref().unwrap();
    let renditions = &Renditions::new(recipe, source).unwrap();

    let directory = &fixture.path("");
    let transcode = Commands { source, renditions, limits }.encode_unchunked("clip.mkv", &[]);
    let still = files::still_file(0, 0);
    let files = [files::video_file(0), files::video_file(1), still.clone()];
    assert_equal_bytes(directory, &transcode, &files);

    fs::rename(directory.join(still), directory.join(files::stills_file(0))).unwrap();
    let tile = command::tile_sheets(&renditions.stills);
    assert_equal_bytes(directory, &tile, &[files::sheet_file(0, 0)]);
}
