//! ffmpeg's filters for time stamps, size and colours, and for audio.
//!
//! When the size of the frames changes, ffmpeg may build its filters anew. So no filter for
//! pictures may depend on the frames before.

use std::ops::Range;

use crate::encode::audio_clock::{self, PREROLL_S};
use crate::encode::loudness::Gain;
use crate::live::{AUDIO_RATE, LiveChunk};
use crate::model::edits::{Position, Watermark};
use crate::model::recipe::Effect;
use crate::model::source::{AudioTrack, Matrix, Size, Transfer, VideoTrack};
use crate::model::time::Timestamp;
use crate::package::segments::AAC_FRAME;
use crate::package::stills::Stills;
use crate::plan::trim::Trim;
use crate::probe::ffprobe::ROUNDING_S;

/// Reference white of HDR in cd/m² (ITU-R BT.2408). It becomes the white of SDR.
const WHITE: u32 = 203;
/// Without `accurate_rnd` and `bitexact` the result depends on the processor.
pub const SCALER: &str = "flags=bicubic+accurate_rnd+full_chroma_int+bitexact";
/// Unlike [`SCALER`] it does not overshoot, which would draw a halo along the edges of a logo.
const WATERMARK_SCALER: &str = "flags=area+accurate_rnd+full_chroma_int+full_chroma_inp+bitexact";
/// A frame whose shape differs by less than this share is scaled without bars.
const SAME_SHAPE: f64 = 0.02;
/// Frames per second of [`repeated`].
const REPEATED_RATE: u32 = 30;
/// Of the picture's shorter side.
const WATERMARK_MARGIN: f64 = 0.03;
/// True peaks lie between the samples, and show at this multiple of the rate (ITU-R BS.1770).
const OVERSAMPLING: u32 = 4;
/// The loudness meter needs 0.4 s for its first block. A track that is shorter than this is looped.
const SHORT_TRACK_S: f64 = 0.6;
/// Gaps and overlaps of audio below this are ignored.
const RESAMPLE: &str = "async=1:min_hard_comp=0.03";

/// Filters in the order in which they are applied.
pub type Chain = Vec<String>;

/// The frames as all outputs get them. ffmpeg itself rotates and mirrors them before.
pub fn decoded(video_track: &VideoTrack) -> Chain {
    if !video_track.may_be_interlaced {
        return Vec::new();
    }
    // bwdif halves the time base.
    let bwdif = "bwdif=mode=send_frame:deint=interlaced";
    let base = video_track.stream.time_base.0;
    let restore = video_track.timing.has_stamps.then(|| format!("settb={base}"));
    [bwdif.to_owned()].into_iter().chain(restore).collect()
}

/// From the input's time stamps to the timeline, in ticks of the result's clock. At a constant rate
/// it undoes the rounding of containers that count milliseconds.
pub fn timed(video_track: &VideoTrack, shift: Timestamp) -> Chain {
    let timing = &video_track.timing;
    let clock = video_track.timing.clock();
    // In seconds, because ffmpeg chooses the time base of a stream without time stamps.
    let moved = format!("setpts=PTS+round({}/TB)", shift.seconds());
    let mut chain = vec![moved, format!("settb={}", clock.0)];
    if timing.is_constant {
        let start = clock.ticks(timing.start_s);
        let rounding = clock.ticks(ROUNDING_S);
        let step = format!("({}/({}))", timing.timescale(), timing.rate);
        let place = format!("{start}+round(round((PTS-{start})/{step})*{step})");
        chain.push(format!("setpts='if(lte(abs({place}-PTS),{rounding}),{place},PTS)'"));
    }
    chain
}

/// Keeps the frames with these time stamps.
pub fn trim(ticks: Range<i64>) -> String {
    format!("trim=start_pts={}:end_pts={}", ticks.start, ticks.end)
}

/// After [`timed`]: the frames that a trim keeps. The first one is shown from 0 at the earliest.
pub fn kept(video_track: &VideoTrack, kept: &Trim) -> Chain {
    let clock = video_track.timing.clock();
    let Range { start, end } = kept.frames_s();
    vec![trim(clock.ticks(start)..clock.ticks(end)), "setpts='max(PTS,0)'".to_owned()]
}

/// What a picture becomes.
#[derive(Clone, Copy)]
pub enum Target {
    Video(Effect),
    /// A JPEG: BT.601 with full range, square pixels.
    Still,
}

/// Size, colours and effect. All kinds of outputs use them, so that they look the same.
pub fn shown(video_track: &VideoTrack, size: Size, target: Target) -> Chain {
    let is_still = matches!(target, Target::Still);
    let matrix = if is_still { Matrix::Smpte170m } else { Matrix::assumed(size) };
    let Size { width, height } = size;
    // A frame of another shape than the first ones gets bars.
    let relative = format!("(dar/{:.6})", video_track.shape());
    let scale = format!(
        "scale=w='if(lt({relative},1-{SAME_SHAPE}),2*ceil({width}*{relative}/2),{width})'\
         :h='if(gt({relative},1+{SAME_SHAPE}),2*ceil({height}/{relative}/2),{height})'\
         :eval=frame:{SCALER}"
    );
    let mut chain = convert_colours(video_track, scale, matrix, is_still);
    // Directly after `scale`, because `zscale` would stretch the frame to its first size.
    chain.insert(1, format!("pad={width}:{height}:-1:-1:eval=frame"));
    chain.push(format!("format={}", if is_still { "yuvj420p" } else { "yuv420p" }));
    let pixel_aspect = if is_still { 1.0 } else { video_track.pixel_aspect_at(size) };
    chain.push(format!("setsar={pixel_aspect:.12}:max=4096"));
    let Target::Video(effect) = target else { return chain };
    chain.extend(match effect {
        Effect::None => None,
        Effect::Grayscale => Some("lutyuv=u=128:v=128".to_owned()),
        Effect::Edges => Some("edgedetect=low=0.08:high=0.2,format=yuv420p".to_owned()),
    });
    // Encoder and file take their colour tags from the frames.
    let primaries = video_track.colours.primaries.replace("bt2020", "bt709");
    let [matrix, ..] = matrix.names();
    chain.push(format!(
        "setparams=range=tv:colorspace={matrix}:color_trc=bt709:color_primaries={primaries}"
    ));
    chain
}

/// After [`shown`] with the same arguments. `input` is the number of ffmpeg's input that repeats
/// the image. `label` must be unique in the command.
pub fn watermarked(
    video_track: &VideoTrack,
    (size, target): (Size, Target),
    Watermark { position, size_percent, .. }: &Watermark,
    (input, label): (usize, usize),
) -> String {
    let (matrix, range, pixel_aspect) = match target {
        Target::Video(_) => (Matrix::assumed(size), "tv", video_track.pixel_aspect_at(size)),
        Target::Still => (Matrix::Smpte170m, "pc", 1.0),
    };
    let [width, height] = [size.width, size.height].map(|side| side * size_percent / 100);
    let sides = format!(
        "w='max(2,min({width},{height}*a/{pixel_aspect:.6}))':\
         h='max(2,min({height},ow*{pixel_aspect:.6}/a))'"
    );
    let colours = format!("out_color_matrix={}:out_range={range}", matrix.names()[1]);
    // A watermark of the full size has no room for a margin.
    let margin = (f64::from(size.lines()) * WATERMARK_MARGIN).round();
    let [left, top] = ["W-w", "H-h"].map(|room| format!("min({margin},({room})/2)"));
    let right = format!("W-w-{left}");
    let bottom = format!("H-h-{top}");
    let (x, y) = match position {
        Position::TopLeft => (left, top),
        Position::TopRight => (right, top),
        Position::BottomLeft => (left, bottom),
        Position::BottomRight => (right, bottom),
        Position::Center => ("(W-w)/2".to_owned(), "(H-h)/2".to_owned()),
    };
    let scale = scale_watermark(&sides, &colours, label);
    // The first repetition is before all frames, and the second after all. The others are for the
    // case that ffmpeg builds its filters anew. With the filter `movie` instead, ffmpeg 7 can hang.
    format!(
        "null[below{label}];[{input}:0]setpts=(N*1e7-1)/TB,{scale}[above{label}];\
         [below{label}][above{label}]overlay=shortest=1:x='{x}':y='{y}'"
    )
}

/// Scales an image to `yuva420p`. `sides` and `colours` are options of the filter `scale`.
///
/// Transparent pixels have a colour too, mostly black, which must not bleed into their neighbours.
/// So pixels are mixed only while they are premultiplied by alpha. Chroma subsampling also mixes
/// them, so the chroma planes come from a copy of half the size.
fn scale_watermark(sides: &str, colours: &str, label: usize) -> String {
    let premultiply = "format=rgba,format=gbrap,premultiply=inplace=1";
    let resize = format!("scale={sides}:{WATERMARK_SCALER},format=gbrap");
    let make_even = "pad=2*ceil(iw/2):2*ceil(ih/2):color=black@0";
    let halve = format!("scale=iw/2:ih/2:{WATERMARK_SCALER},format=gbrap");
    let to_yuv =
        format!("unpremultiply=inplace=1,scale={colours}:{WATERMARK_SCALER},format=yuva444p");

    // For each plane of the output, `mergeplanes` takes the number of an input and of its plane.
    format!(
        "{premultiply},{resize},{make_even},setsar=1,split[full{label}][half{label}];\
         [full{label}]{to_yuv}[luma{label}];\
         [half{label}]{halve},{to_yuv}[chroma{label}];\
         [luma{label}][chroma{label}]mergeplanes=0x00111203:yuva420p"
    )
}

/// `scale`, then what leads to this matrix, and to full or limited range.
fn convert_colours(
    video_track: &VideoTrack,
    scale: String,
    matrix: Matrix,
    to_full: bool,
) -> Chain {
    let colours = &video_track.colours;
    let [_, from_scale, from_zscale] = colours.matrix.names();
    let [_, to_scale, to_zscale] = matrix.names();
    let scale_range = |is_full| if is_full { "pc" } else { "tv" };
    let zscale_range = |is_full| if is_full { "full" } else { "limited" };
    let from_range = zscale_range(colours.is_full_range);
    let to_range = zscale_range(to_full);
    if colours.transfer != Transfer::Sdr || colours.primaries == "bt2020" {
        let (curve, tone) = match colours.transfer {
            Transfer::Sdr => ("709", ""),
            Transfer::Pq => ("smpte2084", ",tonemap=mobius:desat=0"),
            Transfer::Hlg => ("arib-std-b67", ",tonemap=mobius:desat=0"),
        };
        let input = format!("min={from_zscale}:tin={curve}:pin=2020:rin={from_range}");
        vec![
            scale,
            format!("zscale={input}:t=linear:p=709:npl={WHITE},format=gbrpf32le{tone}"),
            format!("zscale=t=709:p=709:m={to_zscale}:r={to_range}"),
        ]
    } else if colours.is_rgb {
        vec![format!("{scale}:out_color_matrix={to_scale}:out_range={}", scale_range(to_full))]
    } else if colours.matrix == matrix && colours.is_full_range == to_full {
        vec![scale]
    } else if to_full {
        let from_range = scale_range(colours.is_full_range);
        let matrices = format!("in_color_matrix={from_scale}:out_color_matrix={to_scale}");
        vec![format!("{scale}:{matrices}:in_range={from_range}:out_range=pc")]
    } else {
        // ffmpeg's own scaler would need four times the processor time, because it converts through
        // RGB.
        let zscale = format!("zscale=min={from_zscale}:m={to_zscale}:rin={from_range}:r=limited");
        vec![scale, "format=yuv420p|yuvj420p".to_owned(), zscale]
    }
}

/// Repeats the last frame until its end. It must be first, because it needs the frame rate, which
/// setpts removes since ffmpeg 7.
fn lasting(video_track: &VideoTrack) -> String {
    format!("tpad=stop_mode=clone:stop_duration={:.6}", video_track.timing.last_frame_s)
}

/// As [`timed`], but each frame is repeated for as long as it is shown.
pub fn repeated(video_track: &VideoTrack, shift: Timestamp) -> Chain {
    let clock = video_track.timing.clock().0;
    let repeat = vec![format!("fps={REPEATED_RATE}"), format!("settb={clock}")];
    [vec![lasting(video_track)], timed(video_track, shift), repeat].concat()
}

/// The frames that are shown at the times of these stills. The time stamp of each is its number.
pub fn sampled(
    video_track: &VideoTrack,
    shift: Timestamp,
    stills: &Stills,
    numbers: &Range<u64>,
) -> Chain {
    let first = video_track.timing.clock().ticks(stills.first_ms as f64 / 1000.0);
    let pick = [
        format!("setpts=PTS-{first}"),
        format!("fps=fps=1000/{}:round=up", stills.step_ms),
        trim(numbers.start.cast_signed()..numbers.end.cast_signed()),
    ];
    let still = shown(video_track, stills.size, Target::Still);
    [vec![lasting(video_track)], timed(video_track, shift), pick.into(), still].concat()
}

/// Exactly the frames of a live range, from the time 0. Missing ones repeat the one before.
/// `origin_s` is the time of the frame 0 in the input. The file `listing` gets all input frames.
pub fn live_frames(
    video_track: &VideoTrack,
    range: &LiveChunk,
    origin_s: f64,
    listing: &str,
) -> Chain {
    let Range { start, end } = range.frames;
    vec![
        format!("setpts=PTS-round({origin_s}/TB)"),
        // The filter lists only frames that have metadata.
        format!("metadata=add:key=decoded:value=1,metadata=print:key=decoded:file={listing}"),
        format!("fps={}:start_time=0:eof_action=pass", range.rate),
        match range.black_until {
            0 => "null".to_owned(),
            until => format!("drawbox=color=black:thickness=fill:enable='lt(n,{until})'"),
        },
        format!("tpad=stop_mode=clone:stop={end},trim=start_frame={start}:end_frame={end}"),
        format!("setpts=PTS-STARTPTS,settb={}", video_track.timing.clock().0),
    ]
}

/// Exactly the samples that are encoded for a live range, from the time 0.
pub fn live_audio(audio_track: &AudioTrack, range: &LiveChunk) -> Chain {
    let Range { start, end } = range.encoded_audio();
    let [start, end] = [start, end].map(|at| at * AAC_FRAME - range.audio_origin_s * AUDIO_RATE);
    vec![
        format!("aresample={AUDIO_RATE}:{RESAMPLE}:min_comp=0:first_pts=0"),
        downmix(audio_track),
        format!("apad,atrim=start_sample={start}:end_sample={end},asetpts=N/SR/TB"),
    ]
}

/// To mono or stereo, also if the channels have other names or change midway.
fn downmix(audio_track: &AudioTrack) -> String {
    let filters = match audio_track.channels {
        1 => "channel_layouts=mono",
        2 => "channel_layouts=stereo",
        // The sum of all channels of a loud film exceeds full scale.
        _ => "sample_fmts=fltp:channel_layouts=stereo,alimiter=limit=0.95:level=0:latency=1",
    };
    format!("aformat={filters}")
}

/// The limiter changes only the true peaks that would exceed the ceiling.
fn amplify(audio_track: &AudioTrack, gain: &Gain) -> String {
    let rate = audio_track.output_rate();
    let volume = format!("aformat=sample_fmts=fltp,volume={}dB", gain.db);
    let limiter = format!("alimiter=limit={:.1}dB:release=20:level=0:latency=1", gain.ceiling_db);
    format!("{volume},aresample={},{limiter},aresample={rate}", OVERSAMPLING * rate)
}

/// Writes the loudness of each block to a file, for [`crate::encode::loudness::Blocks::parse`].
pub fn measured(audio_track: &AudioTrack, file: &str) -> String {
    let meter = format!("ebur128=metadata=1,ametadata=print:key=lavfi.r128.M:file={file}");
    let start_s = audio_track.start_s.max(0.0);
    let length_s = audio_track.end_s - start_s;
    // The length is 0 if the packets do not tell it.
    if length_s <= 0.0 || length_s >= SHORT_TRACK_S {
        return meter;
    }

    let loops = (2.0 * SHORT_TRACK_S / length_s).ceil();
    let samples = (length_s * f64::from(audio_track.output_rate())).ceil();
    format!("atrim=start={start_s:.6},aloop=loop={loops}:size={samples},{meter}")
}

/// Writes the highest true peak so far to a file each second, for [`crate::encode::loudness::parse_peak`].
pub fn measure_peak(audio_track: &AudioTrack, file: &str) -> String {
    let rate = OVERSAMPLING * audio_track.output_rate();
    let meter = "astats=metadata=1:measure_perchannel=none:measure_overall=Peak_level";
    format!("aresample={rate},asetnsamples={rate},{meter},ametadata=print:file={file}")
}

/// From mono or stereo to mono. In a plain sum, channels of opposite phase cancel out. With one of
/// them shifted by 90°, equal and opposite channels both keep their level.
pub fn mix_for_speech() -> &'static str {
    "asplit[left][right];\
     [left]pan=mono|c0=FL+FC,aphaseshift=shift=0[unshifted];\
     [right]pan=mono|c0=FR+FC,aphaseshift=shift=0.5[shifted];\
     [unshifted][shifted]amix,volume=3dB"
}

/// All of an audio track. Silence fills gaps, so that audio and picture stay in sync.
pub fn unchunked_audio_output(
    audio_track: &AudioTrack,
    trim: Option<Trim>,
    gain: Option<&Gain>,
) -> Chain {
    let mut chain = audio_clock::synchronize(audio_track, None);
    if let Some(Trim { start_s, length_s, .. }) = trim {
        let end: String = length_s.iter().map(|it| format!(":end={:.6}", start_s + it)).collect();
        chain.push(format!("atrim=start={start_s:.6}{end},asetpts=PTS-round({start_s:.6}/TB)"));
    }
    chain.push(downmix(audio_track));
    chain.extend(gain.map(|gain| amplify(audio_track, gain)));
    chain
}

/// Exactly the samples of the result from `start` to `end`, or to the end of the track.
pub fn audio_chunk(
    audio_track: &AudioTrack,
    shift: Timestamp,
    (start, end): (i64, Option<i64>),
    gain: Option<&Gain>,
) -> Chain {
    let rate = i64::from(audio_track.output_rate());
    let mut chain = Vec::from_iter(audio_clock::undo_input_scale(audio_track));
    chain.push(format!("asetpts=PTS+round({:.9}/TB)", shift.seconds()));

    // At a whole second the samples of both rates coincide, so all ranges resample alike.
    let second = start / rate;
    let first_second = (second - PREROLL_S as i64).max(0);
    let until = end.map(|end| format!(":end={}", end / rate + 2)).unwrap_or_default();
    chain.push(format!("atrim=start={:.6}{until}", audio_track.start_s.max(first_second as f64)));
    chain.extend(audio_clock::synchronize(audio_track, Some(first_second)));

    chain.push(downmix(audio_track));
    chain.extend(gain.map(|gain| amplify(audio_track, gain)));
    chain.push(match end {
        Some(end) => format!("apad,atrim=start_pts={start}:end_pts={end}"),
        None => format!("atrim=start_pts={start}"),
    });
    chain
}
