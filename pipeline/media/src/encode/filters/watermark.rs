//! The filters that scale a watermark and overlay it on the video.

use crate::encode::filters::scaling::{Target, convert_from_rgb};
use crate::model::edits::{Position, Watermark};
use crate::model::source::{Size, VideoTrack};

/// Unlike bicubic scaling, `area` does not overshoot, which would draw a halo around a logo.
const SCALER: &str = "flags=area+accurate_rnd+full_chroma_int+full_chroma_inp+bitexact";
/// The distance from the edges, as a share of the frame's shorter side.
const MARGIN_SHARE: f64 = 0.03;

/// Overlays the watermark on frames that were scaled to `size` for `target`. `input` is the index
/// of the ffmpeg input that loops the image, and `label` must be unique in the command.
pub fn overlay(
    track: &VideoTrack,
    size: Size,
    target: Target,
    watermark: &Watermark,
    input: usize,
    label: usize,
) -> String {
    let pixel_aspect = target.pixel_aspect(track, size);
    let max_width = size.width * watermark.size_percent / 100;
    let max_height = size.height * watermark.size_percent / 100;
    let size_options = format!(
        "w='max(2,min({max_width},{max_height}*a/{pixel_aspect:.6}))':\
         h='max(2,min({max_height},ow*{pixel_aspect:.6}/a))'"
    );
    let colour_options = convert_from_rgb(target.matrix(), target.is_full_range());
    let scale = scale_with_alpha(&size_options, &colour_options, label);
    let coordinates = place(watermark.position, size);

    // The first copy of the image is timed before all frames, and the second after all of them.
    // Further copies are read only if ffmpeg rebuilds its filters. The `movie` filter would be
    // simpler, but can make ffmpeg 7 hang.
    format!(
        "null[below{label}];[{input}:0]setpts=(N*1e7-1)/TB,{scale}[above{label}];\
         [below{label}][above{label}]overlay=shortest=1:{coordinates}"
    )
}

/// Returns the options `x` and `y` of the `overlay` filter.
fn place(position: Position, frame: Size) -> String {
    let margin = (f64::from(frame.lines()) * MARGIN_SHARE).round();
    // The margin shrinks if a large watermark leaves no room for it.
    let left = format!("min({margin},(W-w)/2)");
    let top = format!("min({margin},(H-h)/2)");

    match position {
        Position::TopLeft => format!("x='{left}':y='{top}'"),
        Position::TopRight => format!("x='W-w-{left}':y='{top}'"),
        Position::BottomLeft => format!("x='{left}':y='H-h-{top}'"),
        Position::BottomRight => format!("x='W-w-{left}':y='H-h-{top}'"),
        Position::Center => "x='(W-w)/2':y='(H-h)/2'".to_owned(),
    }
}

/// Scales an image and converts it to `yuva420p`, with these options of the `scale` filter.
///
/// Transparent pixels have a colour too, mostly black, which must not bleed into their neighbours.
/// So pixels are mixed only while they are premultiplied by alpha. Chroma subsampling also mixes
/// them, so the chroma planes come from a copy of half the size.
fn scale_with_alpha(size_options: &str, colour_options: &str, label: usize) -> String {
    let premultiply = "format=rgba,format=gbrap,premultiply=inplace=1";
    let resize = format!("scale={size_options}:{SCALER},format=gbrap");
    let make_even = "pad=2*ceil(iw/2):2*ceil(ih/2):color=black@0";
    let halve = format!("scale=iw/2:ih/2:{SCALER},format=gbrap");
    let to_yuv = format!("unpremultiply=inplace=1,scale={colour_options}:{SCALER},format=yuva444p");

    // For each plane of the output, `mergeplanes` takes the number of an input and of its plane.
    format!(
        "{premultiply},{resize},{make_even},setsar=1,split[full{label}][half{label}];\
         [full{label}]{to_yuv}[luma{label}];\
         [half{label}]{halve},{to_yuv}[chroma{label}];\
         [luma{label}][chroma{label}]mergeplanes=0x00111203:yuva420p"
    )
}
