//! Audio filters for cutting, downmixing, amplifying and metering.

use crate::encode::filters::audio_clock;
use crate::encode::loudness::Gain;
use crate::model::aac::PREROLL_S;
use crate::model::source::{AudioTrack, Mix, Pan, Trim};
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

/// The filters that prepare a track for the encoder.
pub struct Filters {
    /// These place each stream of the track on the timeline.
    pub per_stream: Vec<Vec<String>>,
    /// The time at which all placed streams begin. Only a track of several streams needs it.
    pub first_second: i64,
    /// These follow once the streams are mixed.
    pub common: Vec<String>,
}

impl Filters {
    /// Returns the chain for a track with one stream.
    pub fn into_chain(self) -> String {
        [self.per_stream.concat(), self.common].concat().join(",")
    }

    /// Returns a graph that mixes the `inputs`, which are link labels, into the link `output`.
    pub fn into_graph(self, track: &AudioTrack, inputs: &[(String, Pan)], output: &str) -> String {
        let mut graph = String::new();
        let mut links = String::new();
        for (number, ((input, pan), filters)) in inputs.iter().zip(self.per_stream).enumerate() {
            let link = format!("[{output}_{number}]");
            let pan = pan_to_stereo(&[("c0".to_owned(), *pan)]);
            graph += &format!("[{input}]{},{pan}{link};", filters.join(","));
            links += &link;
        }

        // `amix` takes its timestamps from the first input, which may end before the others.
        let first_sample = self.first_second * i64::from(track.output_rate());
        let mix = format!("amix=inputs={}:normalize=0,asetpts=N+{first_sample}", inputs.len());
        format!("{graph}{links}{mix},{}[{output}]", self.common.join(","))
    }
}

/// Prepares an entire track. Gaps are filled with silence to keep A/V sync.
pub fn prepare_unchunked(track: &AudioTrack, trim: Option<Trim>, gain: Option<&Gain>) -> Filters {
    // Streams that are mixed must begin together.
    let stream_count = track.streams().len();
    let placement = audio_clock::synchronize(track, (stream_count > 1).then_some(0));

    let mut common = Vec::new();
    if let Some(Trim { start_s, duration_s, .. }) = trim {
        common.push(match duration_s {
            Some(duration_s) => format!("atrim=start={start_s:.6}:end={:.6}", start_s + duration_s),
            None => format!("atrim=start={start_s:.6}"),
        });
        common.push(format!("asetpts=PTS-round({start_s:.6}/TB)"));
    }
    common.push(downmix(track));
    common.extend(gain.map(|gain| amplify(track, gain)));
    Filters { per_stream: vec![placement; stream_count], first_second: 0, common }
}

/// Prepares exactly the output samples from `start_sample` to `end_sample`, or else to the end of
/// the track. `shifts` move the timestamps of its streams onto the timeline.
pub fn prepare_chunk(
    track: &AudioTrack,
    shifts: &[Timestamp],
    start_sample: i64,
    end_sample: Option<i64>,
    gain: Option<&Gain>,
) -> Filters {
    // The first cut is coarse. It is at a full second, where the samples of the input and the
    // output coincide, so that all chunks resample alike.
    let rate = i64::from(track.output_rate());
    let first_second = (start_sample / rate - PREROLL_S as i64).max(0);
    let start_s = track.start_s.max(first_second as f64);
    let coarse_cut = match end_sample {
        Some(end_sample) => format!("atrim=start={start_s:.6}:end={}", end_sample / rate + 2),
        None => format!("atrim=start={start_s:.6}"),
    };

    let mut per_stream = Vec::new();
    for shift in shifts {
        let mut filters = Vec::from_iter(audio_clock::undo_input_scale(track));
        filters.push(format!("asetpts=PTS+round({:.9}/TB)", shift.seconds()));
        filters.push(coarse_cut.clone());
        filters.extend(audio_clock::synchronize(track, Some(first_second)));
        per_stream.push(filters);
    }

    let mut common = vec![downmix(track)];
    common.extend(gain.map(|gain| amplify(track, gain)));
    common.push(match end_sample {
        Some(end_sample) => format!("apad,atrim=start_pts={start_sample}:end_pts={end_sample}"),
        None => format!("atrim=start_pts={start_sample}"),
    });
    Filters { per_stream, first_second, common }
}

/// Forces mono or stereo, even if the channel layout is unusual or changes midway.
pub fn downmix(track: &AudioTrack) -> String {
    // The sum of loud surround channels exceeds full scale.
    let limiter = "alimiter=limit=0.95:level=0:latency=1";
    match (&track.mix, track.channels) {
        (Mix::Channels(channels), _) => format!("{},{limiter}", pan_to_stereo(channels)),
        (_, 1) => "aformat=channel_layouts=mono".to_owned(),
        (_, 2) => "aformat=channel_layouts=stereo".to_owned(),
        _ => format!("aformat=sample_fmts=fltp:channel_layouts=stereo,{limiter}"),
    }
}

/// Mixes named channels. It does so in floating point, because integers would clip.
pub fn pan_to_stereo(channels: &[(String, Pan)]) -> String {
    let mut left = String::new();
    let mut right = String::new();
    for (name, pan) in channels {
        left += &format!("{:+.4}*{name}", pan.left);
        right += &format!("{:+.4}*{name}", pan.right);
    }
    format!("aformat=sample_fmts=fltp,pan=stereo|c0={left}|c1={right}")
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
