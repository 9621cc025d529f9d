//! `vp-transcode` outside its clone, and with an ffmpeg other than Debian's. `tests/install/run`
//! tries a real installation.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::Value;
use vp_common::process::find_binary;

use crate::cli::{assert_exit, build_command};
use crate::fixture::Fixture;
use crate::functions::write_function;
use crate::player::call;

/// Copies the binary to `bin/` in the fixture.
fn install(fixture: &Fixture) -> PathBuf {
    let binary = fixture.path("bin/vp-transcode");
    let mut install = Command::new("install");
    install.args(["-D", env!("CARGO_BIN_EXE_vp-transcode")]).arg(&binary);
    assert!(install.status().unwrap().success());
    binary
}

fn write_script(path: &Path, commands: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, format!("#!/bin/sh\n{commands}")).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

/// Puts a script into `own tools/` that handles these `cases` of its arguments, and otherwise
/// starts the real binary.
fn wrap(fixture: &Fixture, name: &str, cases: &str) {
    let real = find_binary(name).unwrap();
    let commands = format!("case \"$*\" in {cases} esac\nexec '{}' \"$@\"", real.display());
    write_script(&fixture.path("own tools").join(name), &commands);
}

/// Works like [`wrap`], for an ffmpeg without `zscale` and SVT-AV1.
fn wrap_smaller_build(fixture: &Fixture) {
    let output = Command::new("ffmpeg").arg("-filters").output().unwrap();
    let answer = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    let answer = answer.replace('\'', "").replace("zscale", "other").replace("libsvtav1", "other");
    let cases = format!("*zscale*|*libsvtav1*) exit 1;; -filters) echo '{answer}'; exit;;");
    wrap(fixture, "ffmpeg", &cases);
    wrap(fixture, "ffprobe", "");
}

fn run_with_own_tools(fixture: &Fixture, arguments: &[&str]) -> Output {
    build_command(fixture, arguments).env("PATH", fixture.path("own tools")).output().unwrap()
}

#[test]
fn a_copied_binary_has_the_shipped_recipes_unless_it_is_given_others() {
    let fixture = Fixture::new();
    let binary = install(&fixture);
    let list = |directory: Option<PathBuf>| {
        let mut command = Command::new(&binary);
        command.args(["recipes", "--json"]).envs(directory.map(|path| ("VP_RECIPES", path)));
        serde_json::from_slice::<Vec<Value>>(&command.output().unwrap().stdout).unwrap()
    };
    let shipped = list(Some(vp_testkit::repository().join("pipeline/recipes")));
    assert_eq!(list(None), shipped);

    fs::create_dir_all(fixture.path("pipeline/recipes")).unwrap();
    let recipe = "{summary: s, outputs: [{name: a.jpg, kind: poster}]}";
    fs::write(fixture.path("pipeline/recipes/mine.yaml"), recipe).unwrap();
    assert_eq!(list(None)[0]["name"], "mine");
    assert_eq!(list(Some(fixture.path("bin"))), [] as [Value; 0]);

    // Another user may have put these files there.
    fs::set_permissions(fixture.path(""), Permissions::from_mode(0o1777)).unwrap();
    assert_eq!(list(None), shipped);
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn python_is_found_beside_the_binary_or_else_named_as_missing() {
    let fixture = Fixture::new();
    wrap(&fixture, "ffmpeg", "");
    wrap(&fixture, "ffprobe", "");
    fs::write(fixture.path("clip.mp4"), "").unwrap();
    write_function(&fixture, "def rows(frame)");
    let mut command = Command::new(install(&fixture));
    command.args(["run", "clip.mp4", "--function=own"]).current_dir(fixture.path(""));
    command.env("PATH", fixture.path("own tools"));

    assert_exit(&command.output().unwrap(), 64, "need python3.14 in PATH");

    let directory = fixture.path("build/components/python/bin");
    fs::create_dir_all(&directory).unwrap();
    symlink(find_binary("python3.14").unwrap(), directory.join("python3.14")).unwrap();
    assert_exit(&command.output().unwrap(), 64, "function.py:1: expected ':'");
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn an_ffmpeg_that_is_absent_old_or_broken_is_explained_before_any_work() {
    let fixture = Fixture::new();
    fs::write(fixture.path("clip.mp4"), "no video").unwrap();
    let run = || run_with_own_tools(&fixture, &["run", "clip.mp4"]);
    let pretend = |release: &str, library: &str| {
        let banner = format!("ffmpeg version {release} (c)\n  libavformat {library}");
        format!("-version|-filters) echo '{banner}'; exit;;")
    };

    wrap(&fixture, "ffmpeg", "");
    assert_exit(&run(), 1, "ffprobe is not in PATH");

    wrap(&fixture, "ffprobe", &pretend("4.4.2", "58. 76.100"));
    assert_exit(&run(), 1, "own tools/ffprobe is version 4.4.2, but vp needs 5.1");

    wrap(&fixture, "ffprobe", "");
    for (cases, message) in [
        (pretend("5.0.1", "59. 16.100"), "ffmpeg is version 5.0.1, but"),
        (pretend("N-90000-g1a2b3c", "58.  9.100"), "ffmpeg is version N-90000-g1a2b3c, but"),
        // A recent snapshot passes, so the file is probed.
        (pretend("N-125000-g1a2b3c", "63.  2.100"), "not a video that can be read"),
        ("*) cd /libx264.so; exit 127;;".to_owned(), "/libx264.so (exit status: 127)"),
        ("*) exit;;".to_owned(), "does not run in the sandbox: it does not print its version"),
    ] {
        wrap(&fixture, "ffmpeg", &cases);
        assert_exit(&run(), 1, message);
    }
    assert!(!fixture.path("clip-web").exists());
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn a_missing_filter_or_encoder_is_named_before_any_work() {
    let fixture = Fixture::new();
    wrap_smaller_build(&fixture);
    fixture.make("hdr.mp4", "SHORT_VIDEO X264 -color_trc smpte2084 -color_primaries bt2020");

    for (flag, message) in [
        ("--recipe=av1", "lacks the filter zscale (for HDR"),
        ("--recipe=av1", ") and the encoder libsvtav1 (for AV1"),
        // No model is fetched, or its absence would be the error.
        ("--recipe=captions", "lacks the filter zscale"),
        ("--dry-run", "lacks the filter zscale"),
    ] {
        let output = run_with_own_tools(&fixture, &["run", "hdr.mp4", "--model=/none", flag]);
        assert_exit(&output, 1, message);
        assert!(output.stderr.starts_with(b"error: "), "{output:?}");
    }
}

#[test]
#[ignore = "needs ffmpeg: run make test"]
fn without_zscale_a_smaller_rendition_still_gets_the_colours_of_its_size() {
    let fixture = Fixture::new();
    wrap_smaller_build(&fixture);
    let green = "color=0x20c040:size=1280x720:duration=0.2,format=rgb24";
    let source = format!("-f lavfi -i {green} -vf scale=out_color_matrix=bt709");
    fixture.make("hd.mp4", &format!("{source} X264 -colorspace bt709"));

    assert_exit(&run_with_own_tools(&fixture, &["run", "hd.mp4", "--recipe=360p"]), 0, "");

    let filters = "scale=1:1:in_color_matrix=bt601:flags=accurate_rnd+full_chroma_int";
    let decode = format!("-i hd-360p/360p.mp4 -vf {filters} -frames:v 1 -pix_fmt rgb24 pixel.rgb");
    call("ffmpeg", &fixture.path(""), &decode);
    let pixel = fs::read(fixture.path("pixel.rgb")).unwrap();
    let is_close = |(actual, expected): (&u8, u8)| actual.abs_diff(expected) <= 3;
    assert!(pixel.iter().zip([0x20, 0xc0, 0x40]).all(is_close), "{pixel:x?}");
}
