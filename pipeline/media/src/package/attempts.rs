//! Keeps the artifacts of two attempts at a task apart, where a function can make them differ.

use std::collections::BTreeSet;

use crate::model::renditions::Renditions;
use crate::model::task::RenditionId;
use crate::package::collect::Artifact;
use crate::package::report::Report;

/// Puts `attempt_id` into the names of the artifacts that a report lists, so that no other attempt
/// can replace them. The playlist of a preview cannot know these names, so its segment is also
/// stored under the old one.
pub fn rename_for_attempt(
    renditions: &Renditions,
    report: &mut Report,
    artifacts: &mut Vec<Artifact>,
    attempt_id: &str,
) {
    let listed_in_preview = find_preview_segment(renditions, report, artifacts).cloned();
    let rename = |name: &mut String| *name = format!("{attempt_id}-{name}");

    let segments = report.encoded.iter_mut().flat_map(|encoded| &mut encoded.segments);
    let references = segments
        .map(|segment| &mut segment.artifact)
        .chain(report.stills.iter_mut().map(|still| &mut still.artifact))
        .chain(report.rows.values_mut().map(|extent| &mut extent.artifact));
    let mut old_names = BTreeSet::new();
    for name in references {
        old_names.insert(name.clone());
        rename(name);
    }

    for artifact in artifacts.iter_mut().filter(|artifact| old_names.contains(&artifact.name)) {
        rename(&mut artifact.name);
    }
    artifacts.extend(listed_in_preview);
}

fn find_preview_segment<'a>(
    renditions: &Renditions,
    report: &Report,
    artifacts: &'a [Artifact],
) -> Option<&'a Artifact> {
    let is_chunk = report.boundaries.is_some();
    let (video, _) = renditions.preview().filter(|_| is_chunk)?;
    let encoded =
        report.encoded.iter().find(|encoded| encoded.rendition == RenditionId::Video(video))?;
    let segment = encoded.segments.first()?;
    artifacts.iter().find(|artifact| artifact.name == segment.artifact)
}
