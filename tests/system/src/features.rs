//! Scenarios for captions and edits. They use more of S3 than other jobs, so the strict region runs
//! them too.

use std::{fs, process::Command};

use anyhow::ensure;

use crate::Region;

/// Runs ffmpeg in the scratch directory, and returns what it prints. `words` are separated by
/// spaces.
fn ffmpeg(region: &Region, words: &str) -> anyhow::Result<Vec<u8>> {
    let mut ffmpeg = Command::new("ffmpeg");
    ffmpeg.args(["-nostdin", "-v", "error"]).args(words.split(' ')).current_dir(region.scratch());
    let output = ffmpeg.output()?;
    ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

pub fn check_captions(region: &Region) -> anyhow::Result<()> {
    let clip = region.scratch().join("talk.mp4");
    let directory = region.scratch().join("talk");
    fs::write(region.scratch().join("talk.txt"), "My brother works in an office near the river.")?;
    ffmpeg(region, "-f lavfi -i color=d=4 -f lavfi -i flite=textfile=talk.txt:voice=rms talk.mp4")?;
    let clip = clip.to_string_lossy();
    let output = directory.to_string_lossy();
    let submit = ["submit", &clip, "--recipe", "captions", "--wait", "--output", &output];

    let job = &region.json(&submit)?[0];
    let says_off = job["reason"].as_str().is_some_and(|it| it.contains("Captions are off"));
    ensure!(says_off && directory.join("video.mp4").exists(), "{job}");

    let on = region.json(&["captions", "on", "--model", vp_testkit::MODEL])?;
    ensure!(on["is_on"] == true && region.json(&["captions", "show"])? == on, "{on}");
    let job = &region.json(&submit)?[0];
    ensure!(job["reason"].is_null(), "{job}");
    let text = fs::read_to_string(directory.join("captions.vtt"))?;
    ensure!(text.contains("Language: en") && text.contains("brother works"), "{text}");

    ensure!(region.json(&["captions", "off"])?["is_on"] == false);
    let left = region.block_on(region.store().list(&region.bucket("results"), "captions/"))?;
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}

/// A black video of 30 s with a quiet tone gets all three edits, also when it is repeated.
pub fn check_edits(region: &Region) -> anyhow::Result<()> {
    ffmpeg(region, "-f lavfi -i color=s=160x90:d=30 -f lavfi -i sine=1000:d=30 -g 50 black.mp4")?;
    ffmpeg(region, "-f lavfi -i color=white:s=160x90 -frames:v 1 white.png")?;
    let [clip, logo, directory] = ["black.mp4", "white.png", "edited"]
        .map(|name| region.scratch().join(name).display().to_string());
    let submit = ["submit", &clip, "--wait", "--output", &directory, "--watermark", &logo];
    let edits = "--start 0:05 --end 25 --loudness -13 --watermark-position top-left \
        --watermark-size 50";
    let job = &region.json(&Vec::from_iter(submit.into_iter().chain(edits.split(' '))))?[0];

    let pixels =
        ffmpeg(region, "-i edited/video.mp4 -vf crop=2:2:20:20,format=gray -f rawvideo -")?;
    ensure!(pixels.len() == 4 * 500 && pixels.iter().all(|gray| *gray > 240), "{pixels:?}");
    let audio = ffmpeg(region, "-ss 5 -t 10 -i edited/video.mp4 -f s8 -")?;
    // A sine of 1 kHz at full scale has -3 LUFS.
    let peak = audio.iter().map(|sample| sample.cast_signed()).max().unwrap_or_default();
    ensure!(peak.abs_diff(40) <= 2, "the tone has {peak} of 127");

    let again =
        region.json(&["jobs", "retry", job["job"].as_str().unwrap_or_default(), "--wait"])?;
    let hash = |job: &serde_json::Value| job["outputs"][2]["sha256"].clone();
    ensure!(again["edits"]["end_s"] == 25.0 && hash(&again) == hash(job), "{again}");
    Ok(())
}
