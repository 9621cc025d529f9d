//! Video filters for resolution, colours and effects. Videos and stills share them, so that they
//! look the same.

use crate::encode::filters::matrix::MatrixConversion;
use crate::model::colours::{Colours, Matrix, Transfer};
use crate::model::recipe::Effect;
use crate::model::source::{Crop, Size, VideoTrack};

/// Without `accurate_rnd` and `bitexact`, the output would depend on the processor.
pub const SCALER_FLAGS: &str = "bicubic+accurate_rnd+full_chroma_int+bitexact";
/// The reference white of HDR (ITU-R BT.2408), which becomes the white of SDR.
const HDR_WHITE_NITS: u32 = 203;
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
    let matrix = target.matrix();
    let conversion = convert_colours(&track.colours, matrix, target.is_full_range());
    let pixel_format = if target.is_full_range() { "yuvj420p" } else { "yuv420p" };

    let mut filters = vec![
        scale_to_fit(track, size) + &conversion.scale_options,
        // Padding must come before `zscale`, which would stretch a frame to the size of the first.
        pad(size),
    ];
    filters.extend(conversion.filters);
    filters.push(format!("format={pixel_format}"));
    filters.push(format!("setsar={:.12}:max=4096", target.pixel_aspect(track, size)));

    if let Target::Video(effect, _) = target {
        filters.extend(apply_effect(effect));
        filters.push(tag_colours(&track.colours, matrix));
    }
    filters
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
    vec![format!("{to_yuv},format=yuv420p"), format!("setsar={pixel_aspect:.12}:max=4096")]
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
    filters: Vec<String>,
}

fn convert_colours(source: &Colours, matrix: Matrix, to_full_range: bool) -> ColourConversion {
    // Unless `scale` is given both ranges, what it does to full range depends on the pixel format,
    // on whether the size changes, and on ffmpeg's version.
    let in_range = name_scale_range(source.is_full_range);

    let mut conversion = ColourConversion::default();
    // A video keeps the primaries of P3 as a tag, but a JPEG has none.
    if needs_linear_light(source) || (to_full_range && is_p3(source) && !source.is_rgb) {
        if source.is_full_range {
            conversion.scale_options = ":in_range=pc:out_range=pc".to_owned();
        }
        conversion.filters = convert_wide_gamut(source, matrix, to_full_range);
    } else if source.is_rgb {
        conversion.scale_options = format!(":{}", convert_from_rgb(matrix, to_full_range));
    } else if to_full_range {
        conversion.scale_options = format!(
            ":in_color_matrix={}:out_color_matrix={}:in_range={in_range}:out_range=pc",
            source.matrix.scale_name(),
            matrix.scale_name(),
        );
    } else {
        if source.is_full_range {
            conversion.scale_options = ":in_range=pc:out_range=tv".to_owned();
        }
        if source.matrix != matrix {
            let zscale =
                MatrixConversion::Between { from: source.matrix, to: matrix }.with_zscale();
            conversion.filters = vec!["format=yuv420p".to_owned(), zscale];
        }
    }
    conversion
}

fn needs_linear_light(source: &Colours) -> bool {
    source.transfer != Transfer::Sdr || source.primaries == "bt2020"
}

fn is_p3(source: &Colours) -> bool {
    matches!(source.primaries.as_str(), "smpte431" | "smpte432")
}

/// Converts BT.2020 or P3 to BT.709 through linear light, and tone-maps HDR on the way.
fn convert_wide_gamut(source: &Colours, matrix: Matrix, to_full_range: bool) -> Vec<String> {
    let in_matrix = source.matrix.zscale_name();
    let in_range = name_zscale_range(source.is_full_range);
    let in_transfer = match source.transfer {
        Transfer::Sdr => "709",
        Transfer::Pq => "smpte2084",
        Transfer::Hlg => "arib-std-b67",
    };
    let in_primaries = if is_p3(source) { &source.primaries } else { "2020" };
    let input = format!("min={in_matrix}:tin={in_transfer}:pin={in_primaries}:rin={in_range}");

    let mut filters = vec![
        format!("zscale={input}:t=linear:p=709:npl={HDR_WHITE_NITS}"),
        "format=gbrpf32le".to_owned(),
    ];
    if source.transfer != Transfer::Sdr {
        filters.push("tonemap=mobius:desat=0".to_owned());
    }

    // Integers clip the colours outside BT.709. With AVX-512, `zscale` would leave their components
    // negative, which darkens them. Its exact mode clips too, but doubles the CPU time.
    filters.push("zscale=t=709:p=709:r=full,format=gbrp16le".to_owned());

    let out_range = name_zscale_range(to_full_range);
    filters.push(format!("zscale=m={}:r={out_range}", matrix.zscale_name()));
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
