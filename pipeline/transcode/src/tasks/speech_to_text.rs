//! Runs the speech-to-text script. Each machine fetches its Python packages and its model once.

use vp_jobs::records::Captions;
use vp_media::model::language::is_language_code;
use vp_media::package::captions::Word;

use super::attempt::Attempt;
use crate::failure::Failure;

const SCRIPT: &str = include_str!("../../../python/captions/recognize.py");

/// Returns the code of the language in these PCM files, or `None` if nobody speaks.
pub async fn detect_language(
    attempt: &Attempt<'_>,
    settings: &Captions,
    files: &[String],
) -> Result<Option<String>, Failure> {
    let lines = run_script(attempt, settings, "detect", files).await?;
    Ok(lines.into_iter().find(|line| is_language_code(line)))
}

/// Returns the words in a PCM file, with their times.
pub async fn transcribe(
    attempt: &Attempt<'_>,
    settings: &Captions,
    language: &str,
    file: String,
) -> Result<Vec<Word>, Failure> {
    let lines = run_script(attempt, settings, language, &[file]).await?;
    lines.iter().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

async fn run_script(
    attempt: &Attempt<'_>,
    settings: &Captions,
    language: &str,
    files: &[String],
) -> Result<Vec<String>, Failure> {
    let environment = attempt.transcoder.unpack_speech(settings).await?;
    let build_command = || {
        let mut python = environment.build_command(attempt.tools.scratch.root(), SCRIPT)?;
        python.arg(environment.files_path()).arg(language).args(files);
        Ok(python)
    };
    attempt.tools.run_speech_to_text(build_command).await
}
