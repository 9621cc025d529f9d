pub mod duration;
pub mod ffprobe;
pub mod index;
