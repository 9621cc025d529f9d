//! Adds subtitles to outputs that are finished. It needs nothing but their files, so it works for
//! the outputs of any release, wherever they are.

use crate::container::Slice;
use crate::container::mp4::FinishedMp4;
use crate::container::mp4::write::Content;
use crate::error::{BadVideo, bad};
use crate::package::dash;
use crate::package::file::File;
use crate::package::hls::vod::{self, FinishedMaster};
use crate::package::presentation::Subtitles;
use crate::package::progressive::write_text_track;
use crate::package::subtitle_files::FileTracks;
use crate::package::text::write_webvtt;

/// Describes the new MP4 by byte ranges of the old one, and writes the copies of its subtitles.
/// `files` must be placed on its timeline.
pub fn put_into_mp4(name: &str, mp4: &FinishedMp4, files: &FileTracks) -> (Slice, Vec<File>) {
    let mut data = Vec::new();
    let mut tracks = Vec::new();
    for track in &files.tracks {
        let label = track.name.to_label();
        tracks.push(write_text_track(Content::Subtitles, &label, &track.cues, &mut data));
    }
    (mp4.put_subtitles(&tracks, &data), files.write_copies(name))
}

/// The two manifests of a streaming output.
pub struct FinishedHls {
    stem: String,
    master: FinishedMaster,
    dash_manifest: String,
    pub duration_s: f64,
}

impl FinishedHls {
    /// Names the DASH manifest that belongs to a master playlist.
    pub fn name_dash_manifest(master_name: &str) -> String {
        format!("{}.mpd", master_name.trim_end_matches(".m3u8"))
    }

    /// # Errors
    /// The manifests are not as vp writes them.
    pub fn parse(master_name: &str, master: &[u8], dash_manifest: &[u8]) -> Result<Self, BadVideo> {
        let dash_manifest = String::from_utf8_lossy(dash_manifest).into_owned();
        let parsed = FinishedMaster::parse(master).zip(dash::read_duration_s(&dash_manifest));
        let Some((master, duration_s)) = parsed else {
            return bad("The file is not a master playlist as vp writes them.");
        };
        let stem = master_name.trim_end_matches(".m3u8").to_owned();
        Ok(Self { stem, master, dash_manifest, duration_s })
    }

    /// Returns the files that are new or have changed, each after those that it refers to. `files`
    /// must be placed on the output's timeline.
    pub fn put_subtitles(mut self, files: &FileTracks) -> Vec<File> {
        let mut written = Vec::new();
        for track in &files.tracks {
            let label = track.name.to_label();
            let index = self.master.find_place(&label);
            let subtitles = Subtitles::new(&self.stem, index, label, false);

            let webvtt = write_webvtt(&vod::write_timestamp_map(), &track.cues);
            written.push(File::from_bytes(subtitles.file_name(), webvtt.into_bytes()));
            written.push(vod::write_subtitle_playlist(&subtitles, self.duration_s));
            dash::put_subtitles(&mut self.dash_manifest, index, &subtitles, self.duration_s);
            self.master.put_subtitles(index, subtitles);
        }

        let dash_name = Self::name_dash_manifest(&self.stem);
        written.push(File::from_bytes(dash_name, self.dash_manifest.into_bytes()));
        written.push(self.master.write(&self.stem));
        written
    }
}
