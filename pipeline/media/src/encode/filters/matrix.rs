//! The colour conversions that only apply a matrix. `zscale` does them four times as fast as
//! `scale`, but many builds of ffmpeg lack it.

use crate::model::colours::Matrix;

/// A function gets each chroma sample repeated for its four pixels, and one of these is taken back.
/// Interpolation would blur the colours of the pixels that it leaves alone.
const REPEAT_CHROMA: &str = "f=point:cin=center:c=left";
const EXACT: &str = "accurate_rnd+full_chroma_int+full_chroma_inp+bitexact";

/// YUV is 4:2:0 with limited range here, and RGB has full range.
#[derive(Clone, Copy)]
pub enum MatrixConversion {
    Between {
        from: Matrix,
        to: Matrix,
    },
    /// The result has BT.601 colours and full range.
    ToJpeg(Matrix),
    ToRgb(Matrix),
    FromRgb(Matrix),
}

impl MatrixConversion {
    pub fn list_all() -> Vec<Self> {
        let mut conversions = Vec::new();
        for from in Matrix::ALL {
            conversions.extend([Self::ToJpeg(from), Self::ToRgb(from), Self::FromRgb(from)]);
            conversions.extend(Matrix::ALL.map(|to| Self::Between { from, to }));
        }
        conversions
    }

    pub fn with_zscale(self) -> String {
        match self {
            Self::Between { from, to } => {
                let from = from.zscale_name();
                format!("zscale=min={from}:m={}:rin=limited:r=limited", to.zscale_name())
            }
            Self::ToJpeg(matrix) => {
                format!("zscale=min={}:m=170m:rin=limited:r=full", matrix.zscale_name())
            }
            Self::ToRgb(matrix) => {
                let matrix = matrix.zscale_name();
                format!("zscale=min={matrix}:rin=limited:m=gbr:r=full:{REPEAT_CHROMA}")
            }
            Self::FromRgb(matrix) => {
                format!("zscale=rin=full:m={}:r=limited:{REPEAT_CHROMA}", matrix.zscale_name())
            }
        }
    }

    pub fn with_scale(self) -> String {
        let input = |matrix: Matrix| format!("in_color_matrix={}:in_range=tv", matrix.scale_name());
        let output =
            |matrix: Matrix| format!("out_color_matrix={}:out_range=tv", matrix.scale_name());

        let options = match self {
            Self::Between { from, to } => format!("{}:{}", input(from), output(to)),
            Self::ToJpeg(matrix) => input(matrix) + ":out_color_matrix=smpte170m:out_range=pc",
            Self::ToRgb(matrix) => input(matrix),
            Self::FromRgb(matrix) => output(matrix),
        };
        format!("scale={options}:flags=neighbor+{EXACT}")
    }
}
