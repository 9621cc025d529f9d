//! The command lines of ffprobe.

use crate::encode::args::{Args, args};
use crate::encode::files::WATERMARK;
use crate::encode::inputs::{allow_containers, limit_pixels};
use crate::model::edits::MAX_IMAGE_SIDE;
use crate::model::limits::Limits;

/// The demuxers that may read an upload. Playlists are excluded, because they open other files.
const CONTAINERS: &str = "\
    3dostr,4xm,aac,ac3,aiff,amr,amrnb,amrwb,apng,asf,asf_o,au,av1,avi,avr,avs,avs2,avs3,bink,\
    bmp_pipe,c93,caf,cavsvideo,cdxl,dhav,dirac,dnxhd,dsicin,dts,dtshd,dv,dxa,ea,eac3,film_cpk,flac,\
    flic,flv,gdv,gif,gif_pipe,gxf,h261,h263,h264,hevc,idcin,ifv,image2,ipmovie,ivf,ivr,jpeg_pipe,\
    jv,kux,live_flv,lmlm4,loas,lxf,m4v,matroska,webm,mjpeg,mjpeg_2000,mlp,mlv,mm,moflex,mov,mp4,\
    m4a,3gp,3g2,mj2,mp3,mpc,mpc8,mpeg,mpegts,mpegtsraw,mpegvideo,mpjpeg,mtv,mv,mvi,mxf,mxg,nc,nsv,\
    nut,nuv,obu,ogg,oma,paf,pmp,png_pipe,pva,qcp,r3d,rl2,rm,roq,rpl,smjpeg,smk,smush,sol,swf,tak,\
    thp,tiertexseq,tiff_pipe,tmv,truehd,tta,ty,vc1,vc1test,vividas,vivo,vmd,vob,voc,w64,wav,\
    wc3movie,webp_pipe,wsvqa,wtv,wv,xmv,xwma,yop,yuv4mpegpipe";

/// Prints the streams, format, chapters and programs of `file`, for
/// [`crate::probe::ffprobe::Header`].
pub fn show_header(file: &str, limits: &Limits) -> Args {
    let mut args = allow_containers(CONTAINERS);
    args.extend(limit_pixels(limits.pixels));
    args.extend(args!["-show_entries", "program=program_id:program_stream=index"]);
    args.extend(args!["-show_streams", "-show_format", "-show_chapters", "-of", "json", file]);
    args
}

/// Prints one line for each packet of `file`, for [`crate::probe::ffprobe::Packets`].
pub fn show_packets(file: &str, limits: &Limits) -> Args {
    let mut args = allow_containers(CONTAINERS);
    args.extend(limit_pixels(limits.pixels));
    args.extend(skip_any_damage());
    args.extend(args!["-show_entries", "packet=stream_index,pts,dts,duration,pos,flags"]);
    args.extend(args!["-of", "csv=p=0", file]);
    args
}

/// Prints each packet of one stream of `file`, followed by a line for each frame or cue that it
/// yields, for [`crate::package::decoding::Discards`].
pub fn show_decoded(file: &str, container: &str, specifier: &str, limits: &Limits) -> Args {
    let entries = "packet=pts,duration,size,flags:frame=media_type:subtitle=media_type";
    let mut args = allow_containers(container);
    args.extend(limit_pixels(limits.pixels));
    args.extend(skip_any_damage());
    // Like the encode, this keeps the cues that are not UTF-8.
    args.extend(args!["-sub_charenc_mode", "ignore"]);
    args.extend(args!["-select_streams", specifier, "-show_entries", entries, "-of", "csv", file]);
    args
}

/// Unlike ffmpeg, ffprobe would take 64 KB of damage in a transport stream for the end of the file.
fn skip_any_damage() -> Args {
    args!["-resync_size", i32::MAX]
}

/// Prints a line if [`WATERMARK`] is a PNG that decodes without errors.
pub fn decode_watermark() -> Args {
    let mut args = allow_containers("png_pipe");
    args.extend(limit_pixels(u64::from(MAX_IMAGE_SIDE).pow(2)));
    args.extend(args!["-f", "png_pipe", "-err_detect", "crccheck+explode"]);
    args.extend(args!["-show_entries", "frame=width", "-of", "csv=p=0", WATERMARK]);
    args
}
