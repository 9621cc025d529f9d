//! Counts what a publisher has sent and the result lacks, and explains it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::warning::{Warning, WarningCode};

/// A way in which input gets lost. The name of each variant contains its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    /// The publisher sent these faster than real time.
    FramesAheadOfTime,
    FramesWithoutKeyframe,
    /// Only archives of format version 0 have this.
    FramesAboveMaxRate,
    /// This audio overlapped other audio, or was too far from its video.
    MisplacedAudioMs,
    /// The timestamps of this audio did not match its sample rate.
    MistimedAudioMs,
    ExtraTrackMs,
    TimestampJumps,
    NetworkPackets,
    DamagedPackets,
    UnusableRecordings,
    /// A connection ended far ahead of real time, so its send buffer may have been discarded.
    EndsAheadOfTime,
    Reconnects,
    IngestFailures,
    /// Another process of live ingest had taken the number of their segment.
    FramesDuringTakeover,
    UndecodedFrames,
    DamagedSegments,
    EmptySegments,
}

impl Loss {
    fn explain(self, amount: u64) -> String {
        let count = |noun| format!("{amount} {noun}{}", if amount == 1 { "" } else { "s" });
        let frames = count("frame");
        let segments = count("segment");
        let times = count("time");
        let seconds = amount as f64 / 1000.0;

        match self {
            Self::FramesAheadOfTime => format!(
                "The stream ran ahead of real time, so the recording lacks {frames}. \
                 Send in real time (ffmpeg: -re), or upload the file."
            ),
            Self::FramesWithoutKeyframe => {
                format!("The recording lacks {frames} whose keyframe is missing.")
            }
            Self::FramesAboveMaxRate => {
                format!("The frame rate was above 60, so the recording lacks {frames}.")
            }
            Self::MisplacedAudioMs => format!(
                "The recording lacks {seconds:.2} s of audio that overlapped other audio, \
                 or was too far from its video."
            ),
            Self::MistimedAudioMs => format!(
                "{seconds:.0} s of audio are distorted, because their timestamps do not match \
                 their sample rate. Reconnect when the audio format changes."
            ),
            Self::ExtraTrackMs => format!(
                "The recording lacks {seconds:.0} s of further tracks. \
                 Send one video track and one audio track."
            ),
            Self::TimestampJumps => {
                format!("The timestamps jumped ahead of real time {times}. The gaps are left out.")
            }
            Self::NetworkPackets => {
                format!("The network lost {}. Raise the latency of SRT.", count("packet"))
            }
            Self::DamagedPackets => {
                format!("{} arrived damaged, which can distort what follows.", count("packet"))
            }
            Self::UnusableRecordings => {
                format!("The recording lacks {} of the stream without usable video.", count("part"))
            }
            Self::EndsAheadOfTime => format!(
                "{} ended far ahead of real time, so the publisher may not have sent everything.",
                count("connection")
            ),
            Self::Reconnects => {
                format!("The publisher reconnected {times}. The time in between is left out.")
            }
            Self::IngestFailures => {
                format!("Live ingest was interrupted {times}. What was sent then is lost.")
            }
            Self::FramesDuringTakeover => {
                format!("The recording lacks {frames} from the time when live ingest was moving.")
            }
            Self::UndecodedFrames => format!("{frames} could not be decoded."),
            Self::DamagedSegments => format!("Damaged packets were skipped in {segments}."),
            Self::EmptySegments => {
                format!("The video of {segments} was lost or could not be decoded, and is black.")
            }
        }
    }
}

/// Everything that a broadcast, or a part of it, has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    amounts: BTreeMap<Loss, u64>,
    /// Why a publisher was last disconnected against its will, as sentences for the user.
    pub disconnection: Option<String>,
}

impl Losses {
    pub fn add(&mut self, loss: Loss, amount: u64) {
        if amount > 0 {
            *self.amounts.entry(loss).or_default() += amount;
        }
    }

    /// Adds the amounts of `later`, whose reason for a disconnection replaces an earlier one.
    pub fn merge(&mut self, later: &Self) {
        for (loss, amount) in &later.amounts {
            self.add(*loss, *amount);
        }
        if later.disconnection.is_some() {
            self.disconnection.clone_from(&later.disconnection);
        }
    }

    /// Returns what was lost after the `earlier` state of the same running total.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut losses = Self::default();
        for (loss, amount) in &self.amounts {
            losses.add(*loss, amount.saturating_sub(*earlier.amounts.get(loss).unwrap_or(&0)));
        }
        if self.disconnection != earlier.disconnection {
            losses.disconnection.clone_from(&self.disconnection);
        }
        losses
    }

    /// Returns the warnings for the job, or none if nothing was lost.
    pub fn explain(&self) -> Vec<Warning> {
        let sentences = self.amounts.iter().map(|(loss, amount)| loss.explain(*amount));
        let messages = sentences.chain(self.disconnection.clone());
        messages.map(|message| Warning::new(WarningCode::LiveInputLost, message)).collect()
    }
}
