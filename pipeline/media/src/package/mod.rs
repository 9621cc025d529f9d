pub mod assemble;
pub mod captions;
pub mod hls;
pub mod report;
pub mod segments;
pub mod stills;
pub mod text;
