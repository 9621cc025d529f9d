//! The colour properties of a video, and their names in ffmpeg.

use serde::{Deserialize, Serialize};

/// The colour properties of a video track. What the file leaves open is filled in as players do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colours {
    pub is_rgb: bool,
    pub is_full_range: bool,
    pub matrix: Matrix,
    /// ffmpeg's name for the colour primaries, such as `bt709`.
    pub primaries: String,
    pub transfer: Transfer,
}

/// The matrix coefficients that convert between YUV and RGB (ITU-T H.273).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Matrix {
    Bt709,
    Fcc,
    Bt470bg,
    Smpte170m,
    Smpte240m,
    Bt2020Nc,
}

impl Matrix {
    pub(crate) const ALL: [Self; 6] =
        [Self::Bt709, Self::Fcc, Self::Bt470bg, Self::Smpte170m, Self::Smpte240m, Self::Bt2020Nc];

    /// Looks up a matrix by its [`name`](Self::name).
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|matrix| matrix.name() == name)
    }

    /// Returns the name that ffprobe prints and that ffmpeg accepts as a colour tag.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bt709 => "bt709",
            Self::Fcc => "fcc",
            Self::Bt470bg => "bt470bg",
            Self::Smpte170m => "smpte170m",
            Self::Smpte240m => "smpte240m",
            Self::Bt2020Nc => "bt2020nc",
        }
    }

    /// Returns the name that the `scale` filter accepts.
    pub fn scale_name(self) -> &'static str {
        match self {
            Self::Bt470bg => "bt470",
            Self::Bt2020Nc => "bt2020",
            _ => self.name(),
        }
    }

    /// Returns the name that the `zscale` filter accepts.
    pub fn zscale_name(self) -> &'static str {
        match self {
            Self::Bt709 => "709",
            Self::Fcc => "fcc",
            Self::Bt470bg => "470bg",
            Self::Smpte170m => "170m",
            // ffmpeg 5 misspells this name, so its number is used.
            Self::Smpte240m => "7",
            Self::Bt2020Nc => "2020_ncl",
        }
    }
}

/// The transfer function. Only those of HDR need to be distinguished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transfer {
    Sdr,
    Pq,
    Hlg,
}

/// A tag for the matrix coefficients that ffmpeg 7 refuses, so that it must be removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusedMatrix {
    /// The scaler refuses it, as it does YCgCo. That of ffmpeg 8 also refuses reserved primaries,
    /// and a reserved or logarithmic transfer function.
    Unsupported,
    /// No filter graph accepts the value "reserved", which some phones write.
    Reserved { codec: String },
}
