//! Video filters for resolution, colours and effects. Videos and stills share them, so that they
//! look the same.

use crate::encode::filters::matrix::MatrixConversion;
use crate::encode::filters::tone_mapping::{self, is_p3, needs_linear_light};
use crate::model::colours::{Colours, Matrix, Transfer};
use crate::model::recipe::Effect;
use crate::model::source::{Crop, Size, Turn, VideoTrack};
use crate::model::video_rendition::VideoRendition;

/// Without `accurate_rnd` and `bitexact`, the output would depend on the processor.
pub const SCALER_FLAGS: &str = "bicubic+accurate_rnd+full_chroma_int+bitexact";
/// `zscale` resizes three times as fast as `scale`, whose coefficients these are.
pub const RESIZE: &str = "zscale=f=bicubic:param_a=0:param_b=0.6:";
const KEEP_FULL_RANGE: &str = ":in_range=pc:out_range=pc";
/// A frame whose aspect ratio is off by less than this share is stretched instead of padded.
const ASPECT_TOLERANCE: f64 = 0.02;

/// The kind of output that frames are prepared for.
#[derive(Clone, Copy)]
pub enum Target {
    Video(Effect, Matrix),
    /// A JPEG, which has BT.601 colours, full range and square pixels.
    Still,
}

impl Target {
    pub fn matrix(self) -> Matrix {
        match self {
            Self::Video(_, matrix) => matrix,
            Self::Still => Matrix::Smpte170m,
        }
    }

    pub fn is_full_range(self) -> bool {
        matches!(self, Self::Still)
    }

    pub fn pixel_aspect(self, track: &VideoTrack, size: Size) -> f64 {
        match self {
            Self::Video(..) => track.pixel_aspect_at(size),
            Self::Still => 1.0,
        }
    }
}

/// Removes the tags that the scaler would refuse. The later filters name the colours themselves.
pub fn clear_refused_matrix(track: &VideoTrack) -> Vec<String> {
    if track.refused_matrix.is_none() {
        return Vec::new();
    }
    vec!["setparams=colorspace=unknown:color_primaries=unknown:color_trc=unknown".to_owned()]
}

/// Rotates frames that ffmpeg has not rotated by itself.
pub fn turn(track: &VideoTrack) -> Vec<String> {
    let filter = track.turn.map(|turn| match turn {
        Turn::Clockwise => "transpose=clock",
        Turn::Half => "hflip,vflip",
        Turn::Anticlockwise => "transpose=cclock",
    });
    Vec::from_iter(filter.map(str::to_owned))
}

/// Cuts off what the container hides. It must follow deinterlacing, because it can swap the fields.
pub fn crop(track: &VideoTrack) -> Vec<String> {
    let Some(Crop { left, top, right, bottom }) = track.crop else { return Vec::new() };
    vec![
        format!("crop=iw-{left}-{right}:ih-{top}-{bottom}:{left}:{top}:exact=1"),
        // The versions of ffmpeg derive different ratios from a display size.
        format!("setsar={}:max=65535", track.pixel_aspect),
    ]
}

/// Makes transparent pixels black. If the alpha channel were merely dropped, they would show
/// whatever colour is hidden in them.
pub fn composite_over_black(track: &VideoTrack) -> Vec<String> {
    if track.alpha.is_none() {
        return Vec::new();
    }
    // `premultiply` takes only a few formats, and an automatic conversion could change the colours.
    let range = name_scale_range(track.colours.is_full_range);
    let conversion = if track.colours.is_rgb {
        "format=gbrap|gbrap16le".to_owned()
    } else {
        let scale = format!("scale=flags={SCALER_FLAGS}:in_range={range}:out_range={range}");
        format!("{scale},format=yuva444p|yuva444p10le|yuva444p12le|yuva444p16le")
    };
    vec![conversion, "premultiply=inplace=1".to_owned()]
}

/// Scales frames to `size`, converts them to 8-bit SDR in 4:2:0, and applies the target's effect.
pub fn scale(track: &VideoTrack, size: Size, target: Target) -> Vec<String> {
    let mut filters = convert(track, size, target, pad(size));
    if let Target::Video(effect, matrix) = target {
        filters.extend(finish(track, matrix, effect, matrix));
    }
    filters
}

/// The first filters of a graph that feeds several videos, and the frames that they yield.
pub struct Base {
    pub filters: Vec<String>,
    pub size: Size,
    pub matrix: Matrix,
}

/// Turns frames into 8-bit SDR in 4:2:0 of one size, from which [`resize`] and [`finish`] make
/// videos up to the `largest`. `is_decoded` is false after a function. `drop_repeats` is a filter.
pub fn prepare_base(
    track: &VideoTrack,
    largest: &VideoRendition,
    is_decoded: bool,
    drop_repeats: Option<&str>,
) -> Base {
    let VideoRendition { size, matrix, .. } = *largest;
    let colours = &track.colours;
    // Only `scale` copes with a size that changes, but it costs nothing while it has no work.
    let is_plain = is_decoded
        && ["yuv420p", "yuvj420p", "yuv420p10le"].contains(&track.pixel_format.as_str())
        && track.alpha.is_none()
        && !colours.is_rgb
        && track.size == track.size.scale(1.0);

    let mut filters = if needs_linear_light(colours) && !colours.is_rgb {
        tone_map(track, if is_plain { track.size } else { size }, size, matrix)
    } else if is_plain {
        // Padding copies each frame, so here it is done only once.
        let padding = drop_repeats.map_or(pad(track.size), |filter| widen(track.size, filter));
        let target = Target::Video(Effect::None, colours.matrix);
        let filters = convert(track, track.size, target, padding);
        return Base { filters, size: track.size, matrix: colours.matrix };
    } else {
        convert(track, size, Target::Video(Effect::None, matrix), pad(size))
    };
    filters.extend(drop_repeats.map(|filter| widen(size, filter)));
    Base { filters, size, matrix }
}

/// Fits frames to one size, and then gives them `size` and the colours of SDR.
fn tone_map(track: &VideoTrack, fitted_size: Size, size: Size, matrix: Matrix) -> Vec<String> {
    let range = if track.colours.is_full_range { KEEP_FULL_RANGE } else { "" };
    let mut filters = vec![scale_to_fit(track, fitted_size) + range, pad(fitted_size)];
    if fitted_size != size {
        filters.push(format!("{RESIZE}w={}:h={}", size.width, size.height));
    }
    filters.push(tone_mapping::convert_quickly(&track.colours, matrix, size));
    filters.push(set_pixel_aspect(track.pixel_aspect_at(size)));
    filters
}

/// Works like [`pad`], and applies a filter while the frames have an additional margin.
/// `mpdecimate` ignores their edges, where a terminal has its first column.
fn widen(Size { width, height }: Size, filter: &str) -> String {
    // A narrower margin would misalign the rows, which `zscale` would then copy.
    let pad = format!("pad={width}+128:{height}+8:-1:-1:eval=frame");
    format!("{pad},{filter},crop={width}:{height}")
}

/// Works like [`scale`], but leaves the effect and the colour tags to [`finish`].
fn convert(track: &VideoTrack, size: Size, target: Target, padding: String) -> Vec<String> {
    let keeps_size = size == track.size;
    let conversion =
        convert_colours(&track.colours, target.matrix(), target.is_full_range(), keeps_size);
    let pixel_format = if target.is_full_range() { "yuvj420p" } else { "yuv420p" };

    let mut filters = vec![scale_to_fit(track, size) + &conversion.scale_options];
    filters.extend(conversion.range_filters);
    // Padding must come before `zscale`, which would stretch a frame to the size of the first.
    filters.push(padding);
    filters.extend(conversion.filters);
    filters.push(format!("format={pixel_format}"));
    filters.push(set_pixel_aspect(target.pixel_aspect(track, size)));
    filters
}

/// Scales the frames of a [`Base`], or of a larger video.
pub fn resize(track: &VideoTrack, size: Size) -> Vec<String> {
    let Size { width, height } = size;
    let scale = format!("{RESIZE}w={width}:h={height},format=yuv420p");
    vec![scale, set_pixel_aspect(track.pixel_aspect_at(size))]
}

/// Prepares frames of the right size for one encoder. They have the matrix `from`.
pub fn finish(track: &VideoTrack, from: Matrix, effect: Effect, to: Matrix) -> Vec<String> {
    let mut filters = Vec::new();
    if from != to {
        filters.push(MatrixConversion::Between { from, to }.with_zscale() + ",format=yuv420p");
    }
    filters.extend(apply_effect(effect));
    filters.push(tag_colours(&track.colours, to));
    filters
}

fn set_pixel_aspect(pixel_aspect: f64) -> String {
    format!("setsar={pixel_aspect:.12}:max=4096")
}

/// Scales frames to `size`, and converts them to the 8-bit SDR in RGB that a function gets.
pub fn scale_for_function(track: &VideoTrack, size: Size) -> Vec<String> {
    let colours = &track.colours;
    let is_small = size.pixels() * 4 <= track.size.pixels();
    if !needs_linear_light(colours) && (colours.is_rgb || is_small) {
        // Here a detour through 4:2:0 would lose detail.
        let matrix = colours.matrix.scale_name();
        let range = name_scale_range(colours.is_full_range);
        let scale =
            format!("{}:in_color_matrix={matrix}:in_range={range}", scale_to_fit(track, size));
        return vec![scale, "format=rgb24".to_owned(), pad(size)];
    }

    let matrix = size.guess_matrix();
    let mut filters = scale(track, size, Target::Video(Effect::None, matrix));
    filters.push(MatrixConversion::ToRgb(matrix).with_zscale());
    // `scale` only has to interleave the planes.
    filters.push(format!("format=gbrp,scale=flags={SCALER_FLAGS},format=rgb24"));
    filters
}

/// Converts the frames of a function back to YUV, with the colours of [`describe_transformed`].
pub fn convert_transformed(track: &VideoTrack, size: Size) -> Vec<String> {
    let to_yuv = MatrixConversion::FromRgb(size.guess_matrix()).with_zscale();
    let pixel_aspect = track.display_aspect() * f64::from(size.height) / f64::from(size.width);
    vec![format!("{to_yuv},format=yuv420p"), set_pixel_aspect(pixel_aspect)]
}

pub fn describe_transformed(source: &Colours, size: Size) -> Colours {
    Colours {
        is_rgb: false,
        is_full_range: false,
        matrix: size.guess_matrix(),
        primaries: choose_primaries(source).to_owned(),
        transfer: Transfer::Sdr,
    }
}

fn pad(Size { width, height }: Size) -> String {
    format!("pad={width}:{height}:-1:-1:eval=frame")
}

/// Scales to `size`. If the aspect ratio changes midway, one side gets shorter and needs padding.
fn scale_to_fit(track: &VideoTrack, Size { width, height }: Size) -> String {
    let change = format!("(dar/{:.6})", track.display_aspect());
    format!(
        "scale=w='if(lt({change},1-{ASPECT_TOLERANCE}),2*ceil({width}*{change}/2),{width})'\
         :h='if(gt({change},1+{ASPECT_TOLERANCE}),2*ceil({height}/{change}/2),{height})'\
         :eval=frame:flags={SCALER_FLAGS}"
    )
}

fn apply_effect(effect: Effect) -> Option<String> {
    match effect {
        Effect::None => None,
        Effect::Grayscale => Some("lutyuv=u=128:v=128".to_owned()),
        Effect::Edges => Some("edgedetect=low=0.08:high=0.2,format=yuv420p".to_owned()),
    }
}

/// Sets the colour tags of the frames, from which the encoder and the muxer take theirs.
fn tag_colours(source: &Colours, matrix: Matrix) -> String {
    let primaries = choose_primaries(source);
    let matrix = matrix.name();
    format!("setparams=range=tv:colorspace={matrix}:color_trc=bt709:color_primaries={primaries}")
}

/// Returns the primaries that the frames of a video have after [`scale`].
fn choose_primaries(source: &Colours) -> &str {
    if needs_linear_light(source) { "bt709" } else { &source.primaries }
}

/// Colours are converted either by further options of the `scale` filter, or by filters after it.
#[derive(Default)]
struct ColourConversion {
    scale_options: String,
    /// These come before any padding, whose black has limited range.
    range_filters: Vec<String>,
    filters: Vec<String>,
}

fn convert_colours(
    source: &Colours,
    matrix: Matrix,
    to_full_range: bool,
    keeps_size: bool,
) -> ColourConversion {
    // Unless `scale` is given both ranges, what it does to full range depends on the pixel format,
    // on whether the size changes, and on ffmpeg's version.
    let mut conversion = ColourConversion::default();
    // A video keeps the primaries of P3 as a tag, but a JPEG has none.
    if needs_linear_light(source) || (to_full_range && is_p3(source) && !source.is_rgb) {
        if source.is_full_range {
            conversion.scale_options = KEEP_FULL_RANGE.to_owned();
        }
        conversion.filters = tone_mapping::convert_exactly(source, matrix, to_full_range);
    } else if source.is_rgb {
        conversion.scale_options = format!(":{}", convert_from_rgb(matrix, to_full_range));
    } else {
        if source.is_full_range && keeps_size {
            // `scale` would resample each frame to its own size, which takes four times as long.
            conversion.scale_options = KEEP_FULL_RANGE.to_owned();
            conversion.range_filters = limit_range();
        } else if source.is_full_range {
            conversion.scale_options = ":in_range=pc:out_range=tv".to_owned();
        }
        let change = if to_full_range {
            Some(MatrixConversion::ToJpeg(source.matrix))
        } else {
            let from = source.matrix;
            (from != matrix).then_some(MatrixConversion::Between { from, to: matrix })
        };
        if let Some(change) = change {
            conversion.filters = vec!["format=yuv420p".to_owned(), change.with_zscale()];
        }
    }
    conversion
}

/// Converts full range to limited range (ITU-T H.273, 8.3). The table truncates, so 0.5 is added.
fn limit_range() -> Vec<String> {
    let chroma = "128.5+(val-128)*224/255";
    vec![
        "format=yuv420p".to_owned(),
        format!("lutyuv=y=16.5+val*219/255:u={chroma}:v={chroma}"),
        "setparams=range=tv".to_owned(),
    ]
}

/// Returns the options with which the `scale` filter converts RGB to YUV.
pub fn convert_from_rgb(matrix: Matrix, to_full_range: bool) -> String {
    let range = name_scale_range(to_full_range);
    format!("out_color_matrix={}:out_range={range}", matrix.scale_name())
}

fn name_scale_range(is_full_range: bool) -> &'static str {
    if is_full_range { "pc" } else { "tv" }
}
