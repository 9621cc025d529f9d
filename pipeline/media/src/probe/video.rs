//! Chooses the video stream, and describes its geometry, colours and 3D or 360° metadata.

use num_rational::Rational64;

use super::ffprobe::{Header, StreamHeader};
use crate::error::{BadVideo, bad};
use crate::model::source::{
    Colours, Mapping, Matrix, Projection, Size, Timing, Transfer, VideoTrack,
};
use crate::model::time::parse_ratio;

/// Video in these codecs can be interlaced even though its header has no field order.
const INTERLACEABLE_CODECS: &[&str] =
    &["mpeg2video", "mpeg4", "dvvideo", "vc1", "wmv3", "mjpeg", "prores", "dnxhd", "h264"];

/// Chooses the stream that a player would show. Cover art counts only if there is no other video.
///
/// # Errors
/// Fails if the file has video that cannot be decoded.
pub fn choose_video_stream(header: &Header) -> Result<Option<&StreamHeader>, BadVideo> {
    let best = header.select_streams("video").min_by_key(|stream| {
        (stream.is_cover_art(), !stream.is_decodable_video(), !stream.has_disposition("default"))
    });
    let Some(stream) = best else { return Ok(None) };

    if stream.is_decodable_video() {
        Ok(Some(stream))
    } else if stream.is_cover_art() {
        Ok(None)
    } else if matches!(stream.codec_name.as_str(), "" | "unknown") {
        let tag = &stream.codec_tag_string;
        bad(format!("The video's codec is not supported ({tag}): export it as H.264 or H.265."))
    } else {
        bad("The video holds no picture that can be decoded: it is damaged or empty.")
    }
}

pub fn describe_video_track(stream: &StreamHeader, timing: Timing) -> VideoTrack {
    let mut size = Size { width: stream.width, height: stream.height };
    let mut pixel_aspect = parse_ratio(&stream.sample_aspect_ratio).unwrap_or(Rational64::ONE);

    let display_matrix = stream.find_side_data("Display Matrix");
    let rotation = display_matrix.and_then(|data| data["rotation"].as_f64());
    let is_sideways = rotation.is_some_and(|degrees| (degrees / 90.0).round() % 2.0 != 0.0);
    if is_sideways {
        size = Size { width: stream.height, height: stream.width };
        pixel_aspect = pixel_aspect.recip();
    }

    VideoTrack {
        stream: stream.to_stream(),
        size,
        pixel_aspect,
        has_display_matrix: rotation.is_some(),
        colours: describe_colours(stream, size),
        may_be_interlaced: may_be_interlaced(stream),
        timing,
        projection: find_projection(stream),
        stereo_mode: find_stereo_mode(stream),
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
    let default_matrix = Matrix::guess(size);
    let has_rgb_pixels =
        ["rgb", "bgr", "gbr", "pal8"].iter().any(|name| stream.pix_fmt.contains(name));
    Colours {
        is_rgb: stream.color_space == "gbr" || has_rgb_pixels,
        is_full_range: stream.color_range == "pc" || stream.pix_fmt.starts_with("yuvj"),
        matrix: Matrix::from_name(&stream.color_space).unwrap_or(default_matrix),
        primaries: match stream.color_primaries.as_str() {
            "" | "unknown" | "unspecified" | "reserved" => default_matrix.name().to_owned(),
            name => name.to_owned(),
        },
        transfer: match stream.color_transfer.as_str() {
            "smpte2084" => Transfer::Pq,
            "arib-std-b67" => Transfer::Hlg,
            _ => Transfer::Sdr,
        },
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
