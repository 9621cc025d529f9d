//! Other processors write the same bytes.

use std::fs;
use std::path::Path;

use vp_jobs::hash;
use vp_media::encode::command::{self, Commands};
use vp_media::model::renditions::Renditions;
use vp_media::plan::chunks::JobSpec;

use crate::fixture::{Cluster, FILM};
use crate::player::call;

/// Runs ffmpeg on this processor, and as if on one with seven cores and no SIMD instructions.
fn assert_equal_bytes(directory: &Path, arguments: &[String], outputs: &[String]) {
    let native = arguments.join(" ");
    // The encoders detect the processor by themselves.
    let restricted = format!("-cpuflags 0 -cpucount 7 {native}")
        .replace("-x264-params ", "-x264-params asm=0:")
        .replace("-svtav1-params ", "-svtav1-params asm=c:");

    let run = |arguments: &str| {
        call("ffmpeg", directory, &format!("-nostdin -y {arguments}"));
        Vec::from_iter(
            outputs.iter().map(|name| hash::of_file(&directory.join(name), None).unwrap()),
        )
    };
    assert_eq!(run(&native), run(&restricted), "{outputs:?}");
}

#[tokio::test]
#[ignore = "needs ffmpeg and the S3 server: run make test"]
async fn videos_and_stills_do_not_depend_on_the_processor() {
    let cluster = Cluster::start().await;
    // The decoder of H.263 has inexact shortcuts, and this matrix is transcoded by zscale.
    let frames = "-f lavfi -i testsrc2=s=352x288:d=0.6 -c:v h263p -colorspace bt709";
    let clip = cluster.make("clip.mkv", frames);
    let av1 = "{name: av1.mp4, kind: transcode, height: 144, video: {codec: av1, preset: 12}}";
    let outputs = format!("{FILM}, {av1}, {{name: poster.jpg, kind: poster}}");

    let job = cluster.plan(&clip, &outputs).await.unwrap();
    let JobSpec { recipe, limits, source } = &job.plan.spec;
    let source = source.as_ref().unwrap();
    let renditions = &Renditions::new(recipe, source).unwrap();

    let directory = &cluster.path("");
    let transcode = Commands { source, renditions, limits }.whole("clip.mkv", &[]);
    let still = command::still_file(0, 0);
    let files = [command::video_file(0), command::video_file(1), still.clone()];
    assert_equal_bytes(directory, &transcode, &files);

    fs::rename(directory.join(still), directory.join(command::INPUT)).unwrap();
    assert_equal_bytes(
        directory,
        &command::sheets(&renditions.stills[0]),
        &[command::sheet_file(0)],
    );
}
