//! Audio filters for cutting, downmixing, amplifying and metering.

use crate::encode::filters::audio_clock;
use crate::encode::loudness::Gain;
use crate::model::aac::PREROLL_S;
use crate::model::source::{AudioTrack, Trim};
use crate::model::time::Timestamp;

/// True peaks lie between the samples, and show at this multiple of the rate (ITU-R BS.1770).
const OVERSAMPLING: u32 = 4;
/// A shorter track is looped for the loudness meter, which needs 0.4 s for its first block.
const MIN_METERED_S: f64 = 0.6;

/// Mixes mono or stereo to mono. In a plain sum, channels of opposite phase would cancel out. With
/// one of them shifted by 90°, equal and opposite channels both keep their level.
pub const MIX_FOR_SPEECH: &str = "asplit[left][right];\
    [left]pan=mono|c0=FL+FC,aphaseshift=shift=0[unshifted];\
    [right]pan=mono|c0=FR+FC,aphaseshift=shift=0.5[shifted];\
    [unshifted][shifted]amix,volume=3dB";

/// Prepares an entire track for the encoder. Gaps are filled with silence to keep A/V sync.
pub fn prepare_unchunked(
    track: &AudioTrack,
    trim: Option<Trim>,
    gain: Option<&Gain>,
) -> Vec<String> {
    let mut filters = audio_clock::synchronize(track, None);
    if let Some(Trim { start_s, duration_s, .. }) = trim {
        filters.push(match duration_s {
            Some(duration_s) => format!("atrim=start={start_s:.6}:end={:.6}", start_s + duration_s),
            None => format!("atrim=start={start_s:.6}"),
        });
        filters.push(format!("asetpts=PTS-round({start_s:.6}/TB)"));
    }

    filters.push(downmix(track));
    filters.extend(gain.map(|gain| amplify(track, gain)));
    filters
}

/// Prepares exactly the output samples from `start_sample` to `end_sample`, or else to the end of
/// the track, for the encoder. `shift` moves the input's timestamps onto the timeline.
pub fn prepare_chunk(
    track: &AudioTrack,
    shift: Timestamp,
    start_sample: i64,
    end_sample: Option<i64>,
    gain: Option<&Gain>,
) -> Vec<String> {
    let mut filters = Vec::new();
    filters.extend(audio_clock::undo_input_scale(track));
    filters.push(format!("asetpts=PTS+round({:.9}/TB)", shift.seconds()));

    // The first cut is coarse. It is at a full second, where the samples of the input and the
    // output coincide, so that all chunks resample alike.
    let rate = i64::from(track.output_rate());
    let first_second = (start_sample / rate - PREROLL_S as i64).max(0);
    let start_s = track.start_s.max(first_second as f64);
    filters.push(match end_sample {
        Some(end_sample) => format!("atrim=start={start_s:.6}:end={}", end_sample / rate + 2),
        None => format!("atrim=start={start_s:.6}"),
    });
    filters.extend(audio_clock::synchronize(track, Some(first_second)));

    filters.push(downmix(track));
    filters.extend(gain.map(|gain| amplify(track, gain)));
    filters.push(match end_sample {
        Some(end_sample) => format!("apad,atrim=start_pts={start_sample}:end_pts={end_sample}"),
        None => format!("atrim=start_pts={start_sample}"),
    });
    filters
}

/// Forces mono or stereo, even if the channel layout is unusual or changes midway.
pub fn downmix(track: &AudioTrack) -> String {
    match track.channels {
        1 => "aformat=channel_layouts=mono".to_owned(),
        2 => "aformat=channel_layouts=stereo".to_owned(),
        _ => {
            // The sum of loud surround channels exceeds full scale.
            let limiter = "alimiter=limit=0.95:level=0:latency=1";
            format!("aformat=sample_fmts=fltp:channel_layouts=stereo,{limiter}")
        }
    }
}

/// Applies the gain, and limits the true peaks that would exceed its ceiling.
fn amplify(track: &AudioTrack, gain: &Gain) -> String {
    let rate = track.output_rate();
    let volume = format!("aformat=sample_fmts=fltp,volume={}dB", gain.db);
    let limiter = format!("alimiter=limit={:.1}dB:release=20:level=0:latency=1", gain.ceiling_db);
    format!("{volume},aresample={},{limiter},aresample={rate}", OVERSAMPLING * rate)
}

/// Writes the momentary loudness to `file`, for [`crate::encode::loudness::Blocks::parse`].
pub fn measure_loudness(track: &AudioTrack, file: &str) -> String {
    let meter = format!("ebur128=metadata=1,ametadata=print:key=lavfi.r128.M:file={file}");
    let start_s = track.start_s.max(0.0);
    let duration_s = track.end_s - start_s;
    // The duration is 0 if the packets do not tell it.
    if duration_s <= 0.0 || duration_s >= MIN_METERED_S {
        return meter;
    }

    let loops = (2.0 * MIN_METERED_S / duration_s).ceil();
    let samples = (duration_s * f64::from(track.output_rate())).ceil();
    format!("atrim=start={start_s:.6},aloop=loop={loops}:size={samples},{meter}")
}

/// Writes the highest true peak so far to `file` once a second, for
/// [`crate::encode::loudness::parse_peak`].
pub fn measure_peak(track: &AudioTrack, file: &str) -> String {
    let rate = OVERSAMPLING * track.output_rate();
    let meter = "astats=metadata=1:measure_perchannel=none:measure_overall=Peak_level";
    format!("aresample={rate},asetnsamples={rate},{meter},ametadata=print:file={file}")
}
