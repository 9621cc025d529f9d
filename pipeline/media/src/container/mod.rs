pub mod matroska;
pub mod mp4;
