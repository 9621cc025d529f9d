pub mod audio_clock;
pub mod bitrate;
pub mod command;
pub mod filters;
pub mod loudness;
