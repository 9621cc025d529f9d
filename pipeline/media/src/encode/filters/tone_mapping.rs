//! Converts HDR and wide-gamut colours to BT.709.

use crate::model::colours::{Colours, Matrix, Transfer};
use crate::model::source::Size;

/// The reference white of HDR (ITU-R BT.2408), which becomes the white of SDR.
const HDR_WHITE_NITS: u32 = 203;

// These expressions take a signal from 0 to 1 in variable 0, and yield nits (ITU-R BT.2100).
const HLG_TO_NITS: &str = "1000*pow(if(lte(ld(0),0.5),ld(0)*ld(0)/3,\
    (exp((ld(0)-0.55991073)/0.17883277)+0.28466892)/12),1.2)";
const PQ_TO_NITS: &str = "10000*pow(max(pow(ld(0),1/78.84375)-0.8359375,0)\
    /(18.8515625-18.6875*pow(ld(0),1/78.84375)),1/0.1593017578125)";
/// This is the curve of `tonemap=mobius` at its default peak, for multiples of white in variable 0.
const MOBIUS: &str = "if(lte(ld(0),0.3),ld(0),1.05444*(ld(0)-0.08535)/(ld(0)+0.45444))";

pub fn needs_linear_light(source: &Colours) -> bool {
    source.transfer != Transfer::Sdr || source.primaries == "bt2020"
}

pub fn is_p3(source: &Colours) -> bool {
    matches!(source.primaries.as_str(), "smpte431" | "smpte432")
}

/// Converts BT.2020 or P3 to BT.709 through linear light, and tone-maps HDR on the way.
pub fn convert_exactly(source: &Colours, matrix: Matrix, to_full_range: bool) -> Vec<String> {
    convert_at("", source, matrix, to_full_range)
}

/// Works like [`convert_exactly`] in half the time, for the frames of a video with this size.
///
/// The colours of 4:2:0 have half the width and height, so only such a frame is converted exactly.
/// The full luma gets the curve that is right for grey, plus the error which that curve makes on
/// the small frame. The result has labels, so a command can have only one.
pub fn convert_quickly(source: &Colours, matrix: Matrix, size: Size) -> String {
    let half = format!("w={}:h={}", size.width / 2, size.height / 2);
    let full = format!("w={}:h={}", size.width, size.height);
    let exact = convert_at(&format!("{half}:"), source, matrix, false).join(",");

    let range = name_range(source.is_full_range);
    let to_8_bits = format!("zscale=rin={range}:r=limited,format=yuv420p");
    let curve = format!("lutyuv=y='{}':u=128:v=128", build_grey_curve(source.transfer));
    let tags = format!("setparams=range=tv:colorspace={}:color_trc=bt709", matrix.name());
    format!(
        "split[colour][grey];[colour]{exact},format=yuv444p[exact];\
         [grey]{to_8_bits},{tags},split[fine][coarse];[fine]{curve}[detail];\
         [coarse]zscale={half},format=yuv444p,{curve}[estimate];\
         [exact][estimate]blend=all_mode=grainextract,zscale={full},format=yuv420p[error];\
         [detail][error]blend=all_mode=grainmerge"
    )
}

/// Returns the expression that maps the 8-bit luma of a grey pixel to SDR.
fn build_grey_curve(transfer: Transfer) -> String {
    let to_nits = match transfer {
        Transfer::Sdr => return "val".to_owned(),
        Transfer::Pq => PQ_TO_NITS,
        Transfer::Hlg => HLG_TO_NITS,
    };
    let linear = format!("st(0,clip((val-16)/219,0,1));st(0,{to_nits}/{HDR_WHITE_NITS})");
    format!("{linear};16.5+219*pow(min({MOBIUS},1),1/2.4)")
}

/// `size_options` are those of `zscale`, each followed by a colon.
fn convert_at(
    size_options: &str,
    source: &Colours,
    matrix: Matrix,
    to_full_range: bool,
) -> Vec<String> {
    let in_matrix = source.matrix.zscale_name();
    let in_range = name_range(source.is_full_range);
    let in_transfer = match source.transfer {
        Transfer::Sdr => "709",
        Transfer::Pq => "smpte2084",
        Transfer::Hlg => "arib-std-b67",
    };
    let in_primaries = if is_p3(source) { &source.primaries } else { "2020" };
    let input = format!("min={in_matrix}:tin={in_transfer}:pin={in_primaries}:rin={in_range}");

    let mut filters = vec![
        format!("zscale={size_options}{input}:t=linear:p=709:npl={HDR_WHITE_NITS}"),
        "format=gbrpf32le".to_owned(),
    ];
    if source.transfer != Transfer::Sdr {
        filters.push("tonemap=mobius:desat=0".to_owned());
    }

    // Integers clip the colours outside BT.709. With AVX-512, `zscale` would leave their components
    // negative, which darkens them. Its exact mode clips too, but doubles the CPU time.
    filters.push("zscale=t=709:p=709:r=full,format=gbrp16le".to_owned());

    let out_range = name_range(to_full_range);
    filters.push(format!("zscale=m={}:r={out_range}", matrix.zscale_name()));
    filters
}

fn name_range(is_full_range: bool) -> &'static str {
    if is_full_range { "full" } else { "limited" }
}
