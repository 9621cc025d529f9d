//! What the task `assemble` writes, whatever the job's input is.

use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::model::task::JobSpec;
use vp_media::package::assemble::Assembly;

/// The files of a job, and what describes them.
#[derive(Default)]
pub struct Layout {
    pub assembly: Assembly,
    pub duration_s: f64,
    pub has_audio: bool,
    /// The job goes on with this spec, and transcodes the joined file.
    pub sequel: Option<JobSpec>,
}

impl Layout {
    pub fn new(source: &Source, renditions: &Renditions, assembly: Assembly) -> Self {
        let has_audio = !renditions.audios.is_empty();
        Self { assembly, duration_s: source.video_duration_s(), has_audio, sequel: None }
    }
}
