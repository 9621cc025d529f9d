//! Runs ffmpeg and ffprobe on untrusted files.
//!
//! A playlist or a reference movie could make them open other files or hosts. So protocols and
//! container formats are limited to a list, and ingest chooses the local file name. The sandbox
//! limits what an exploited decoder can do.

use std::{path::Path, process::Stdio};

use anyhow::{anyhow, ensure};
use tokio::process::Command;
use vp_config::process::find_program;

/// Allowed container formats (ffmpeg's names): all except playlists.
pub const CONTAINERS: &str = "\
    3dostr,4xm,aac,ac3,aiff,amr,amrnb,amrwb,apng,asf,asf_o,au,av1,avi,avr,avs,avs2,avs3,bink,\
    bmp_pipe,c93,caf,cavsvideo,cdxl,dhav,dirac,dnxhd,dsicin,dts,dtshd,dv,dxa,ea,eac3,film_cpk,flac,\
    flic,flv,gdv,gif,gif_pipe,gxf,h261,h263,h264,hevc,idcin,ifv,image2,ipmovie,ivf,ivr,jpeg_pipe,\
    jv,kux,live_flv,lmlm4,loas,lxf,m4v,matroska,webm,mjpeg,mjpeg_2000,mlp,mlv,mm,moflex,mov,mp4,\
    m4a,3gp,3g2,mj2,mp3,mpc,mpc8,mpeg,mpegts,mpegtsraw,mpegvideo,mpjpeg,mtv,mv,mvi,mxf,mxg,nc,nsv,\
    nut,nuv,obu,ogg,oma,paf,pmp,png_pipe,pva,qcp,r3d,rl2,rm,roq,rpl,smjpeg,smk,smush,sol,swf,tak,\
    thp,tiertexseq,tiff_pipe,tmv,truehd,tta,ty,vc1,vc1test,vividas,vivo,vmd,vob,voc,w64,wav,\
    wc3movie,webp_pipe,wsvqa,wtv,wv,xmv,xwma,yop,yuv4mpegpipe";

/// Exit codes of the dynamic linker, and of an ffmpeg that got SIGTERM or SIGINT.
const NOT_THE_VIDEO: [i32; 2] = [127, 255];

pub struct Output {
    pub out: String,
    pub err: String,
    /// True if the exit code is 0.
    pub ok: bool,
}

/// Lambda on AWS allows no sandbox. There the template sets `VP_SANDBOX=off`.
fn command(program: &str, folder: &Path) -> anyhow::Result<Command> {
    if std::env::var_os("VP_SANDBOX").is_none_or(|value| value != "off") {
        return Ok(vp_sandbox::command(program, folder)?.into());
    }
    let path = find_program(program).ok_or_else(|| anyhow!("{program} is not installed"))?;
    let mut command = Command::new(path);
    command.current_dir(folder).env_clear();
    Ok(command)
}

/// Runs a tool in `folder`, and kills it if this future is dropped. `arguments` are separated by
/// spaces, so none may contain one.
pub async fn run(program: &str, folder: &Path, arguments: &str) -> anyhow::Result<Output> {
    // Input options. `genpts` computes missing timestamps from the decoding order.
    let input = format!(
        "-v error -protocol_whitelist file,pipe -format_whitelist {CONTAINERS} -fflags +genpts"
    );
    let output = command(program, folder)?
        .args(input.split(' '))
        .args(arguments.split(' '))
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|error| anyhow!("{program} cannot be started: {error}"))?;
    let out = String::from_utf8_lossy(&output.stdout).into_owned();
    let err = String::from_utf8_lossy(&output.stderr).into_owned();
    let has_decided = output.status.code().is_some_and(|code| !NOT_THE_VIDEO.contains(&code));
    ensure!(has_decided, "{program} was killed or could not start ({})", output.status);
    ensure!(!err.contains("No space left on device"), "{program}: no space left on the disk");
    let ok = output.status.success();
    ensure!(ok || !err.contains("Cannot allocate memory"), "{program}: no memory is left");
    Ok(Output { out, err, ok })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    use vp_testkit::processes::{Signal, all, signal};

    use super::*;

    /// A shell in the place of ffmpeg. It gets the arguments `-v error`, so it runs that file.
    async fn shell(folder: &Path, script: &str) -> anyhow::Result<Output> {
        fs::write(folder.join("error"), script)?;
        run("sh", folder, "input").await
    }

    #[tokio::test]
    async fn a_tool_writes_only_into_its_folder() {
        let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::set_permissions(&other, PermissionsExt::from_mode(0o777)).unwrap();
        let script = format!("echo >made; echo >{}/made", other.path().display());
        let output = shell(own.path(), &script).await.unwrap();
        assert!(!output.ok && output.err.contains("Permission denied"), "{}", output.err);
        assert_eq!([own, other].map(|folder| folder.path().join("made").exists()), [true, false]);
    }

    #[tokio::test]
    async fn a_crash_a_kill_or_a_lack_of_memory_is_no_verdict_on_the_video() {
        for end in [Signal::SIGSEGV, Signal::SIGKILL] {
            let folder = tempfile::tempdir().unwrap();
            let is_in_folder = |pid: &i32| {
                fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == folder.path())
            };
            let pid = async || all().find(is_in_folder);
            let kill = async {
                signal(vp_testkit::wait_until("it runs", Duration::from_secs(30), pid).await, end);
            };
            let endless = shell(folder.path(), "while :; do :; done");
            let error = tokio::join!(endless, kill).0.err().unwrap();
            assert!(error.to_string().contains(end.as_str()), "{error}");
        }
        let folder = tempfile::tempdir().unwrap();
        // With `-v` the shell prints its script as errors.
        assert!(shell(folder.path(), "exit 1 # Cannot allocate memory\n").await.is_err());
    }
}
