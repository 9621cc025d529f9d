//! Gives the videos of a batch their subtitle files. The source's listing is all that it needs.

use std::collections::HashMap;

use vp_media::model::subtitle_name::{VideoIndex, is_subtitle_file};
use vp_media::probe::content::has_media_extension;

use super::filter::Filter;
use super::records::{Cause, ListedFile, ListedItem, SubtitleUse};

/// The subtitle files under a source, by names without the source's prefix.
#[derive(Default)]
pub(super) struct Pairing {
    pub by_video: HashMap<String, Vec<ListedFile>>,
    /// This lacks the files that the filter leaves out, or whose videos it does.
    pub uses: HashMap<String, SubtitleUse>,
}

pub(super) fn pair(objects: &[&ListedItem], filter: &Filter) -> Pairing {
    let (files, others): (Vec<&ListedItem>, Vec<_>) =
        objects.iter().partition(|object| is_subtitle_file(&object.name));
    // The file of a video that is left out must neither go to another one, nor be reported.
    let may_be_video = |name: &&str| {
        filter.find_cause(name).is_none()
            || Filter::default().find_cause(name) != Some(Cause::Sidecar)
    };
    let index = VideoIndex::new(others.iter().map(|object| &*object.name).filter(may_be_video));

    let mut pairing = Pairing::default();
    for ListedItem { name, etag, size, .. } in files {
        let mut videos = index.find_videos(name);
        if videos.iter().any(|video| has_media_extension(video)) {
            videos.retain(|video| has_media_extension(video));
        }
        if videos.is_empty() && matches!(filter.find_cause(name), None | Some(Cause::Sidecar)) {
            pairing.uses.insert(name.clone(), SubtitleUse::Unmatched);
        }

        // `--include` chooses videos, so it need not name their subtitles.
        videos.retain(|video| filter.find_cause(video).is_none() && !filter.excludes(name));
        for video in videos {
            let file = ListedFile { name: name.clone(), etag: etag.clone(), size: *size };
            pairing.by_video.entry(video.to_owned()).or_default().push(file);
            pairing.uses.insert(name.clone(), SubtitleUse::PartOf(video.to_owned()));
        }
    }
    pairing
}

/// Whether a video has the same subtitles in two batches, whose sources may differ.
pub(super) fn are_unchanged(earlier: &[ListedFile], current: &[ListedFile]) -> bool {
    // A file that was copied into the directory of a local bucket has no ETag.
    let is_same = |(old, new): (&ListedFile, &ListedFile)| {
        !new.etag.is_empty()
            && old.etag == new.etag
            && old.name.rsplit('/').next() == new.name.rsplit('/').next()
    };
    earlier.len() == current.len() && earlier.iter().zip(current).all(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subtitle_file_follows_its_video_through_the_filter() {
        let names =
            "a.mp4 a.zip a.pdf a.de.srt a.de.pdf ._a.srt b.mov b.srt c.pdf c.srt .old/d.srt";
        let create = |name: &str| ListedItem { name: name.to_owned(), ..ListedItem::default() };
        let objects: Vec<_> = names.split(' ').map(create).collect();
        let parse =
            |list: &str| list.split_whitespace().map(|text| text.parse().unwrap()).collect();

        for (includes, excludes, expected) in [
            ("", "", "a.de.srt:a.mp4 b.srt:b.mov c.srt:?"),
            ("*.mp4", "", "a.de.srt:a.mp4"),
            ("*.mp4 *.srt", "", "a.de.srt:a.mp4 c.srt:?"),
            ("", "*.de.srt", "b.srt:b.mov c.srt:?"),
            ("", "b.mov c.*", "a.de.srt:a.mp4"),
        ] {
            let filter = Filter { includes: parse(includes), excludes: parse(excludes) };
            let pairing = pair(&objects.iter().collect::<Vec<_>>(), &filter);
            let describe = |(name, usage): (&String, &SubtitleUse)| match usage {
                SubtitleUse::PartOf(video) => format!("{name}:{video}"),
                SubtitleUse::Unmatched => format!("{name}:?"),
            };
            let mut uses: Vec<_> = pairing.uses.iter().map(describe).collect();
            uses.sort();
            assert_eq!(uses.join(" "), expected, "{filter:?}");
        }
    }
}
