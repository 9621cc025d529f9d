//! The tasks that write the files of the result.
//!
//! ```text
//! assemble ─┬─ small files ───────────────────────────────> finished
//!           └─ large files ─> a task for each part ─> complete ─> finished
//! ```

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;

use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vp_cloud::s3::StoreError;
use vp_jobs::records::{AudioFacts, Output, VideoFacts};
use vp_jobs::tasks::{Finished, Outcome, Tasks};
use vp_jobs::{hash, keys};
use vp_media::encode::command;
use vp_media::model::renditions::Renditions;
use vp_media::model::source::Source;
use vp_media::package::assemble::{Extent, File, Part, Sheets, Speech, assemble};
use vp_media::package::report::{Report, WHOLE};
use vp_media::package::stills::{Purpose, choose_poster};
use vp_media::plan::chunks::Work;

use crate::planning::{ASSEMBLE, task};
use crate::tasks::Attempt;
use crate::{AT_ONCE, Failure, Transcoder, bad, captions};

/// Reports are small, so the time of a request counts.
const REPORTS_AT_ONCE: usize = 32;

/// The report of `assemble`.
#[derive(Serialize, Deserialize)]
struct Assembled {
    /// The outputs in parts still lack their hashes.
    finished: Finished,
    parts: Vec<Part>,
    speech: Option<Speech>,
}

impl Assembled {
    /// When all files are complete.
    fn into_outcome(self) -> Outcome {
        let stages = self.speech.iter().map(|_| vec![captions::first_task()]).collect();
        Outcome { finished: Some(self.finished), stages, ..Outcome::default() }
    }
}

/// The report of a part.
#[derive(Serialize, Deserialize)]
struct Written {
    etag: String,
    sha256: String,
}

fn task_name(part: &Part) -> String {
    format!("part-{}-{:05}", part.file, part.index)
}

impl Attempt<'_> {
    pub async fn assemble(&self) -> Result<Outcome, Failure> {
        let key = keys::report(&self.plan.job, ASSEMBLE);
        // All parts must go to the same multipart uploads, so the first report counts.
        let assembled: Assembled = match self.transcoder.read(&key).await? {
            Some(assembled) => assembled,
            None if self.plan.live_sizes.is_some() => {
                let ended = self.read_ended().await?;
                let tasks = self.find_unconverted(&ended).await?;
                if !tasks.is_empty() {
                    let stages = vec![tasks, vec![task(ASSEMBLE, 0.0, Work::Assemble)]];
                    return Ok(Outcome { stages, ..Outcome::default() });
                }
                let reports = self.read_reports(ended.tasks.into_iter()).await?;
                let written = self.write_files(&ended.source, &ended.renditions, &reports).await?;
                self.transcoder.settle(&key, written).await?
            }
            None => self.transcoder.settle(&key, self.assemble_upload().await?).await?,
        };
        if assembled.parts.is_empty() {
            return Ok(assembled.into_outcome());
        }
        let parts =
            assembled.parts.into_iter().map(|part| task(&task_name(&part), 0.0, Work::Part(part)));
        let stages = vec![parts.collect(), vec![task("complete", 0.0, Work::Complete)]];
        Ok(Outcome { stages, ..Outcome::default() })
    }

    pub async fn read_speech(&self) -> Result<Speech, Failure> {
        let Assembled { speech, .. } =
            self.transcoder.require(&keys::report(&self.plan.job, ASSEMBLE)).await?;
        speech.ok_or_else(|| Failure::Broken("the job has no audio for captions".to_owned()))
    }

    pub async fn read_reports<T: DeserializeOwned>(
        &self,
        tasks: impl Iterator<Item = String>,
    ) -> Result<Vec<T>, Failure> {
        let read = async |task: String| {
            self.transcoder.require(&keys::report(&self.plan.job, &task)).await
        };
        stream::iter(tasks).map(read).buffered(REPORTS_AT_ONCE).try_collect().await
    }

    async fn assemble_upload(&self) -> Result<Assembled, Failure> {
        let job = &self.plan.job;
        let spec = &self.plan.spec;
        let reports = match self.transcoder.read::<Report>(&keys::report(job, WHOLE)).await? {
            Some(report) => vec![report],
            None => {
                let tasks: Tasks = self.transcoder.require(&keys::tasks(job)).await?;
                self.read_reports(tasks.ranges.into_iter().map(|task| task.name)).await?
            }
        };
        let source = match reports.first().and_then(|report| report.source.as_ref()) {
            Some(source) => source,
            None => self.probed()?.0,
        };
        self.write_files(source, &Renditions::new(&spec.recipe, source)?, &reports).await
    }

    async fn write_files(
        &self,
        source: &Source,
        renditions: &Renditions,
        reports: &[Report],
    ) -> Result<Assembled, Failure> {
        let assembly = assemble(source, renditions, reports)?;
        self.tools.limits.check_output(assembly.files.iter().map(File::bytes).sum())?;
        let mut outputs = Vec::new();
        let mut parts = Vec::new();
        for sheets in &assembly.sheets {
            self.make_sheets(sheets).await?;
            for number in 0..sheets.stills.sheets() {
                let jpeg = fs::read(self.tools.directory.path(&command::sheet_file(number)))?;
                let file = File::of_bytes((sheets.stills.sheet_name(&sheets.name, number), jpeg));
                outputs.push(self.write_file(&file, &mut parts).await?);
            }
        }
        for file in &assembly.files {
            outputs.push(self.write_file(file, &mut parts).await?);
        }
        outputs.sort_by(|one, other| one.name.cmp(&other.name));
        let frames = assembly.frames;
        let duration_s = (source.duration_s() * 1e6).round() / 1e6;
        let finished = Finished {
            reason: Some(assembly.warnings.join(" ")).filter(|text| !text.is_empty()),
            outputs,
            video: (frames > 0).then_some(VideoFacts { frames, duration_s }),
            audio: (!renditions.audios.is_empty()).then_some(AudioFacts { duration_s }),
        };
        Ok(Assembled { finished, parts, speech: assembly.speech })
    }

    /// Writes them into the temporary directory.
    async fn make_sheets(&self, Sheets { stills, artifacts, .. }: &Sheets) -> Result<(), Failure> {
        let mut input = fs::File::create(self.tools.directory.path(command::INPUT))?;
        let mut pictures =
            stream::iter(artifacts).map(|still| self.read_artifact(still)).buffered(AT_ONCE);
        if stills.purpose == Purpose::Poster {
            let candidates: Vec<_> = pictures.try_collect().await?;
            input.write_all(&candidates[choose_poster(&candidates)])?;
        } else {
            while let Some(video_track) = pictures.try_next().await? {
                input.write_all(&video_track)?;
            }
        }
        Ok(self.tools.ffmpeg(command::sheets(stills), &Cell::default()).await?.check()?)
    }

    /// Without its hash.
    fn describe(&self, file: &File) -> Output {
        Output {
            name: file.name.clone(),
            key: keys::output(&self.plan.job, &file.name),
            bytes: file.bytes(),
            sha256: String::new(),
            part_bytes: None,
            content_type: file.content_type().to_owned(),
            language: None,
        }
    }

    pub async fn write_small_file(&self, file: &File) -> Result<Output, Failure> {
        let Transcoder { store, results_bucket, .. } = self.transcoder;
        let output = self.describe(file);
        let bytes = [&file.header[..], &self.read_extents(&file.extents).await?].concat();
        let sha256 = hash::of_bytes(&bytes);
        store.put(results_bucket, &output.key, bytes.into(), file.content_type()).await?;
        Ok(Output { sha256, ..output })
    }

    /// A large file is only begun: its parts are added to `parts`.
    async fn write_file(&self, file: &File, parts: &mut Vec<Part>) -> Result<Output, Failure> {
        let Transcoder { store, results_bucket, part_bytes, .. } = self.transcoder;
        let job = &self.plan.job;
        if file.bytes() <= *part_bytes {
            return self.write_small_file(file).await;
        }
        let name = &file.name;
        let content_type = file.content_type();
        let output = self.describe(file);
        let header = format!("header-{name}");
        self.transcoder.put(&keys::artifact(job, &header), file.header.clone()).await?;
        let upload_id =
            store.begin_upload(results_bucket, &output.key, content_type, &BTreeMap::new()).await?;
        let (part_bytes, all) = file.parts(&header, *part_bytes);
        let part = |(index, extents)| Part {
            file: name.clone(),
            upload_id: upload_id.clone(),
            index,
            extents,
        };
        parts.extend((0..).zip(all).map(part));
        Ok(Output { part_bytes: Some(part_bytes), ..output })
    }

    /// All of the artifact, not only the extent.
    pub async fn read_artifact(
        &self,
        Extent { artifact, artifact_bytes, .. }: &Extent,
    ) -> Result<bytes::Bytes, Failure> {
        let key = keys::artifact(&self.plan.job, artifact);
        let (bytes, _) = self.transcoder.store.get(&self.transcoder.results_bucket, &key).await?;
        if bytes.len() as u64 != *artifact_bytes {
            return bad("Two versions of ffmpeg have transcoded the same part. Try the job again.");
        }
        Ok(bytes)
    }

    async fn read_extents(&self, extents: &[Extent]) -> Result<Vec<u8>, Failure> {
        let mut seen = BTreeSet::new();
        let distinct = extents.iter().filter(|extent| seen.insert(&extent.artifact));
        let read = async |extent: &Extent| {
            Ok::<_, Failure>((extent.artifact.clone(), self.read_artifact(extent).await?))
        };
        let artifacts: BTreeMap<_, _> =
            stream::iter(distinct).map(read).buffer_unordered(AT_ONCE).try_collect().await?;
        let slices = extents.iter().map(|Extent { artifact, bytes, .. }| {
            &artifacts[artifact][bytes.start as usize..bytes.end as usize]
        });
        Ok(slices.collect::<Vec<_>>().concat())
    }

    pub async fn write_part(&self, part: &Part) -> Result<(), Failure> {
        let Transcoder { store, results_bucket, .. } = self.transcoder;
        let job = &self.plan.job;
        if self.transcoder.read::<Written>(&keys::report(job, self.name)).await?.is_some() {
            return Ok(());
        }
        let bytes = self.read_extents(&part.extents).await?;
        let key = keys::output(job, &part.file);
        let sha256 = hash::of_bytes(&bytes);
        let etag =
            store.put_part(results_bucket, &key, &part.upload_id, part.index, bytes.into()).await?;
        self.finish(&Written { etag, sha256 }).await
    }

    pub async fn complete(&self) -> Result<Outcome, Failure> {
        let Transcoder { store, results_bucket, .. } = self.transcoder;
        let mut assembled: Assembled =
            self.transcoder.require(&keys::report(&self.plan.job, ASSEMBLE)).await?;
        for output in &mut assembled.finished.outputs {
            let own = || assembled.parts.iter().filter(|part| part.file == output.name);
            let Some(Part { upload_id, .. }) = own().next() else { continue };
            let written: Vec<Written> = self.read_reports(own().map(task_name)).await?;
            let etags = written.iter().map(|part| part.etag.clone());
            match store.complete_upload(results_bucket, &output.key, upload_id, etags).await {
                // An earlier attempt has completed it.
                Err(StoreError::NotFound { .. }) => {
                    drop(store.head(results_bucket, &output.key).await?)
                }
                completed => drop(completed?),
            }
            output.sha256 = hash::of_parts(written.into_iter().map(|part| part.sha256));
        }
        Ok(assembled.into_outcome())
    }
}
