//! Video filters for resolution, colours and effects. Videos and stills share them, so that they
//! look the same.

use crate::model::recipe::Effect;
use crate::model::source::{Colours, Matrix, Size, Transfer, VideoTrack};

/// Without `accurate_rnd` and `bitexact`, the output would depend on the processor.
pub const SCALER_FLAGS: &str = "bicubic+accurate_rnd+full_chroma_int+bitexact";
/// The reference white of HDR (ITU-R BT.2408), which becomes the white of SDR.
const HDR_WHITE_NITS: u32 = 203;
/// A frame whose aspect ratio is off by less than this share is stretched instead of padded.
const ASPECT_TOLERANCE: f64 = 0.02;

/// The kind of output that frames are prepared for.
#[derive(Clone, Copy)]
pub enum Target {
    Video(Effect),
    /// A JPEG, which has BT.601 colours, full range and square pixels.
    Still,
}

impl Target {
    pub fn matrix(self, size: Size) -> Matrix {
        match self {
            Self::Video(_) => Matrix::guess(size),
            Self::Still => Matrix::Smpte170m,
        }
    }

    pub fn is_full_range(self) -> bool {
        matches!(self, Self::Still)
    }

    pub fn pixel_aspect(self, track: &VideoTrack, size: Size) -> f64 {
        match self {
            Self::Video(_) => track.pixel_aspect_at(size),
            Self::Still => 1.0,
        }
    }
}

/// Scales frames to `size`, converts them to 8-bit SDR in 4:2:0, and applies the target's effect.
pub fn scale(track: &VideoTrack, size: Size, target: Target) -> Vec<String> {
    let matrix = target.matrix(size);
    let conversion = convert_colours(&track.colours, matrix, target.is_full_range());
    let pixel_format = if target.is_full_range() { "yuvj420p" } else { "yuv420p" };

    let mut filters = vec![
        scale_to_fit(track, size) + &conversion.scale_options,
        // Padding must come before `zscale`, which would stretch a frame to the size of the first.
        format!("pad={}:{}:-1:-1:eval=frame", size.width, size.height),
    ];
    filters.extend(conversion.filters);
    filters.push(format!("format={pixel_format}"));
    filters.push(format!("setsar={:.12}:max=4096", target.pixel_aspect(track, size)));

    if let Target::Video(effect) = target {
        filters.extend(apply_effect(effect));
        filters.push(tag_colours(&track.colours, matrix));
    }
    filters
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
    let primaries = source.primaries.replace("bt2020", "bt709");
    let matrix = matrix.name();
    format!("setparams=range=tv:colorspace={matrix}:color_trc=bt709:color_primaries={primaries}")
}

/// Colours are converted either by further options of the `scale` filter, or by filters after it.
#[derive(Default)]
struct ColourConversion {
    scale_options: String,
    filters: Vec<String>,
}

fn convert_colours(source: &Colours, matrix: Matrix, to_full_range: bool) -> ColourConversion {
    let is_unchanged = source.matrix == matrix && source.is_full_range == to_full_range;

    let mut conversion = ColourConversion::default();
    if source.transfer != Transfer::Sdr || source.primaries == "bt2020" {
        conversion.filters = convert_from_bt2020(source, matrix, to_full_range);
    } else if source.is_rgb {
        conversion.scale_options = format!(":{}", convert_from_rgb(matrix, to_full_range));
    } else if is_unchanged {
        return conversion;
    } else if to_full_range {
        conversion.scale_options = format!(
            ":in_color_matrix={}:out_color_matrix={}:in_range={}:out_range=pc",
            source.matrix.scale_name(),
            matrix.scale_name(),
            name_scale_range(source.is_full_range),
        );
    } else {
        // `scale` would need four times the CPU time, because it converts through RGB.
        let zscale = format!(
            "zscale=min={}:m={}:rin={}:r=limited",
            source.matrix.zscale_name(),
            matrix.zscale_name(),
            name_zscale_range(source.is_full_range),
        );
        conversion.filters = vec!["format=yuv420p|yuvj420p".to_owned(), zscale];
    }
    conversion
}

/// Converts BT.2020 to BT.709 through linear light, and tone-maps HDR on the way.
fn convert_from_bt2020(source: &Colours, matrix: Matrix, to_full_range: bool) -> Vec<String> {
    let in_matrix = source.matrix.zscale_name();
    let in_range = name_zscale_range(source.is_full_range);
    let in_transfer = match source.transfer {
        Transfer::Sdr => "709",
        Transfer::Pq => "smpte2084",
        Transfer::Hlg => "arib-std-b67",
    };
    let input = format!("min={in_matrix}:tin={in_transfer}:pin=2020:rin={in_range}");

    let mut filters = vec![
        format!("zscale={input}:t=linear:p=709:npl={HDR_WHITE_NITS}"),
        "format=gbrpf32le".to_owned(),
    ];
    if source.transfer != Transfer::Sdr {
        filters.push("tonemap=mobius:desat=0".to_owned());
    }
    let out_range = name_zscale_range(to_full_range);
    filters.push(format!("zscale=t=709:p=709:m={}:r={out_range}", matrix.zscale_name()));
    filters
}

/// Returns the options with which the `scale` filter converts RGB to YUV.
pub fn convert_from_rgb(matrix: Matrix, to_full_range: bool) -> String {
    let range = name_scale_range(to_full_range);
    format!("out_color_matrix={}:out_range={range}", matrix.scale_name())
}

fn name_scale_range(is_full_range: bool) -> &'static str {
    if is_full_range { "pc" } else { "tv" }
}

fn name_zscale_range(is_full_range: bool) -> &'static str {
    if is_full_range { "full" } else { "limited" }
}
