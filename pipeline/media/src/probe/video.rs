//! Describes a video stream's geometry, colours and 3D or 360° metadata.

use std::mem::swap;

use num_rational::Rational64;

use super::ffprobe::StreamHeader;
use crate::model::colours::{Colours, Matrix, RefusedMatrix, Transfer};
use crate::model::source::{Alpha, Crop, Mapping, Projection, Size, Timing, Turn, VideoTrack};
use crate::model::time::parse_ratio;
use crate::model::warning::{Warning, WarningCode};

/// Video in these codecs can be interlaced even though its header has no field order.
const INTERLACEABLE_CODECS: &[&str] =
    &["mpeg2video", "mpeg4", "dvvideo", "vc1", "wmv3", "mjpeg", "prores", "dnxhd", "h264"];
/// The names of ffmpeg's pixel formats with an alpha channel contain one of these.
const ALPHA_FORMATS: &[&str] =
    &["yuva", "ayuv", "vuya", "rgba", "argb", "bgra", "abgr", "gbrap", "ya8", "ya16"];

pub fn describe_video_track(stream: &StreamHeader, timing: Timing) -> VideoTrack {
    let mut size = Size { width: stream.width, height: stream.height };
    let mut pixel_aspect = parse_ratio(&stream.sample_aspect_ratio).unwrap_or(Rational64::ONE);

    let mut crop = stream.aperture.map(|_| Crop::default());
    if let Some(aperture) = stream.aperture
        && let Some(visible) = aperture.find_visible_size(size)
    {
        crop = Some(aperture.crop);
        size = visible;
        pixel_aspect = aperture.find_pixel_aspect(visible).unwrap_or(pixel_aspect);
    }

    let display_matrix = stream.find_side_data("Display Matrix");
    let rotation = display_matrix.and_then(|data| data["rotation"].as_f64());
    let is_sideways = rotation.is_some_and(|degrees| (degrees / 90.0).round() % 2.0 != 0.0);
    if is_sideways {
        size = Size { width: size.height, height: size.width };
        pixel_aspect = pixel_aspect.recip();
    }
    let matrix = display_matrix.and_then(|data| parse_matrix(data["displaymatrix"].as_str()?));
    if let Some(matrix) = matrix {
        crop = crop.map(|crop| turn_crop(crop, matrix, is_sideways));
    }
    // The filters that crop and deinterlace come first, and expect rotated frames.
    let may_turn_late = crop.is_none() && !may_be_interlaced(stream);

    VideoTrack {
        stream: stream.to_stream(),
        size,
        crop,
        pixel_aspect,
        has_display_matrix: rotation.is_some(),
        turn: matrix.filter(|_| may_turn_late).and_then(find_turn),
        pixel_format: stream.pix_fmt.clone(),
        colours: describe_colours(stream, size),
        refused_matrix: find_refused_matrix(stream),
        alpha: find_alpha(stream),
        may_be_interlaced: may_be_interlaced(stream),
        timing,
        projection: find_projection(stream),
        stereo_mode: find_stereo_mode(stream),
    }
}

/// Reads the four factors that rotate and mirror. ffprobe prints each row of a display matrix as an
/// offset with a colon, followed by three numbers.
fn parse_matrix(text: &str) -> Option<[i64; 4]> {
    let numbers: Vec<i64> = text.split_whitespace().flat_map(str::parse).collect();
    let [x_to_x, x_to_y, _, y_to_x, y_to_y, ..] = numbers[..] else { return None };
    Some([x_to_x, x_to_y, y_to_x, y_to_y])
}

fn find_turn(matrix: [i64; 4]) -> Option<Turn> {
    match matrix.map(i64::signum) {
        [0, 1, -1, 0] => Some(Turn::Clockwise),
        [-1, 0, 0, -1] => Some(Turn::Half),
        [0, -1, 1, 0] => Some(Turn::Anticlockwise),
        _ => None,
    }
}

/// Moves each margin to the edge at which it ends up when ffmpeg has rotated or mirrored the frame.
fn turn_crop(crop: Crop, matrix: [i64; 4], is_sideways: bool) -> Crop {
    let [x_to_x, x_to_y, y_to_x, y_to_y] = matrix;
    let mut turned = crop;
    if is_sideways {
        turned = Crop { left: crop.top, top: crop.left, right: crop.bottom, bottom: crop.right };
    }
    let [horizontal, vertical] = if is_sideways { [y_to_x, x_to_y] } else { [x_to_x, y_to_y] };
    if horizontal < 0 {
        swap(&mut turned.left, &mut turned.right);
    }
    if vertical < 0 {
        swap(&mut turned.top, &mut turned.bottom);
    }
    turned
}

/// Warns about Dolby Vision whose base layer is not YCbCr, which ffmpeg cannot convert.
pub fn check_dolby_vision(stream: &StreamHeader) -> Option<Warning> {
    let is_incompatible = match stream.find_side_data("DOVI configuration record") {
        // Old files with the compatible profiles 4 and 7 also have the id 0.
        Some(record) => {
            let profile = record["dv_profile"].as_u64()?;
            profile == 5 || (profile >= 8 && record["dv_bl_signal_compatibility_id"] == 0)
        }
        None => ["dvh1", "dvhe", "dva1", "dvav", "dav1"].contains(&&*stream.codec_tag_string),
    };
    let message = "The video is Dolby Vision without a compatible base layer, as in profile 5, so \
        its colours are green and purple. Use a version in HDR10 or SDR.";
    is_incompatible.then(|| Warning::new(WarningCode::DolbyVision, message))
}

fn find_alpha(stream: &StreamHeader) -> Option<Alpha> {
    let has_alpha_beside = stream.tags.get("alpha_mode").is_some_and(|mode| mode == "1");
    let has_alpha_format = ALPHA_FORMATS.iter().any(|name| stream.pix_fmt.contains(name));

    match stream.codec_name.as_str() {
        "vp8" if has_alpha_beside => Some(Alpha::BesideVp8),
        "vp9" if has_alpha_beside => Some(Alpha::BesideVp9),
        "png" | "apng" if stream.pix_fmt == "pal8" => Some(Alpha::InFrames),
        _ => has_alpha_format.then_some(Alpha::InFrames),
    }
}

fn may_be_interlaced(stream: &StreamHeader) -> bool {
    match stream.field_order.as_str() {
        "" | "unknown" => INTERLACEABLE_CODECS.contains(&stream.codec_name.as_str()),
        // Interlaced television and DVDs often begin with a progressive logo.
        "progressive" => stream.codec_name == "mpeg2video",
        _ => true,
    }
}

fn describe_colours(stream: &StreamHeader, size: Size) -> Colours {
    let transfer = match stream.color_transfer.as_str() {
        "smpte2084" => Transfer::Pq,
        "arib-std-b67" => Transfer::Hlg,
        _ => Transfer::Sdr,
    };
    let primaries = match stream.color_primaries.as_str() {
        "" | "unknown" | "unspecified" | "reserved" => size.guess_matrix().name(),
        name => name,
    };
    let is_bt2020 =
        transfer != Transfer::Sdr || primaries == "bt2020" || stream.color_space == "bt2020c";
    let default_matrix = if is_bt2020 { Matrix::Bt2020Nc } else { size.guess_matrix() };

    let has_rgb_pixels = ["rgb", "bgr", "gbr", "pal8", "ya8", "ya16"]
        .iter()
        .any(|name| stream.pix_fmt.contains(name));
    // An encoder that leaves the matrix of YUV at 0 does not mean RGB.
    let has_rgb_tag = stream.color_space == "gbr" && !stream.pix_fmt.starts_with("yuv");
    // ffmpeg takes grayscale for full range, unless the file says otherwise.
    let is_full_range_gray = stream.pix_fmt.starts_with("gray") && stream.color_range != "tv";
    Colours {
        is_rgb: has_rgb_tag || has_rgb_pixels,
        is_full_range: stream.color_range == "pc"
            || stream.pix_fmt.starts_with("yuvj")
            || is_full_range_gray,
        matrix: Matrix::from_name(&stream.color_space).unwrap_or(default_matrix),
        primaries: primaries.to_owned(),
        transfer,
    }
}

fn find_refused_matrix(stream: &StreamHeader) -> Option<RefusedMatrix> {
    let reserved = RefusedMatrix::Reserved { codec: stream.codec_name.clone() };
    let has_refused_curve =
        matches!(stream.color_transfer.as_str(), "reserved" | "log100" | "log316" | "vlog");
    match stream.color_space.as_str() {
        "reserved" => Some(reserved),
        // Each frame of ProRes has a tag of its own, which ffprobe does not read.
        "" | "unknown" if stream.codec_name == "prores" => Some(reserved),
        _ if has_refused_curve || stream.color_primaries == "reserved" => {
            Some(RefusedMatrix::Unsupported)
        }
        "" | "unknown" | "gbr" => None,
        name => Matrix::from_name(name).is_none().then_some(RefusedMatrix::Unsupported),
    }
}

fn find_stereo_mode(stream: &StreamHeader) -> Option<u8> {
    match stream.find_side_data("Stereo 3D")?["type"].as_str()? {
        "top and bottom" => Some(1),
        "side by side" => Some(2),
        _ => None,
    }
}

fn find_projection(stream: &StreamHeader) -> Option<Projection> {
    let data = stream.find_side_data("Spherical Mapping")?;
    let read = |key: &str| data[key].as_f64().unwrap_or(0.0);

    let mapping = match data["projection"].as_str()? {
        "equirectangular" | "tiled equirectangular" => {
            // ffprobe prints the bounds as the pixels that are cropped from the full sphere.
            let full_height = f64::from(stream.height) + read("bound_top") + read("bound_bottom");
            let full_width = f64::from(stream.width) + read("bound_left") + read("bound_right");
            let fractions = [
                read("bound_top") / full_height,
                read("bound_bottom") / full_height,
                read("bound_left") / full_width,
                read("bound_right") / full_width,
            ];
            let bounds = fractions.map(|fraction| (fraction * f64::from(u32::MAX)) as u32);
            Mapping::Equirectangular { bounds }
        }
        "cubemap" => Mapping::Cubemap { padding: read("padding") as u32 },
        _ => return None,
    };
    Some(Projection { pose: ["yaw", "pitch", "roll"].map(|key| read(key) as i32), mapping })
}
