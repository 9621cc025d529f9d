//! The master playlist of a broadcast. `web/service/live/broadcast.ts` writes its media playlists.

use m3u8_rs::{AlternativeMediaType, VariantStream};

use crate::model::recipe::Codec;
use crate::model::renditions::Renditions;
use crate::model::source::Label;
use crate::model::task::RenditionId;
use crate::package::hls::playlist;

/// The name of a broadcast's master playlist.
pub const LIVE: &str = "live.m3u8";
/// The names of a broadcast's media playlists and segments begin with this.
pub const LIVE_PREFIX: &str = "live";

/// Writes [`LIVE`]. Its bandwidths are the caps of the encoders, because no segment exists yet.
pub fn write_live_master(renditions: &Renditions, has_closed_captions: bool) -> Vec<u8> {
    let audio_member = (name_playlist(RenditionId::Audio(0)), &Label::default());
    let audio_group = playlist::create_group(&AlternativeMediaType::Audio, [audio_member]);
    let audio_kbps: u32 = renditions.audios.iter().map(|audio| audio.settings.bitrate_kbps).sum();

    let codec = playlist::guess_codec_name(Codec::H264);
    let variants = renditions.videos.iter().enumerate().map(|(index, video)| {
        let uri = name_playlist(RenditionId::Video(index));
        let variant = playlist::create_variant(uri, video.size, codec, &audio_group);
        VariantStream {
            bandwidth: 1000 * u64::from(video.max_kbps.unwrap_or_default() + audio_kbps),
            // Players find the codec of copied video in its segments.
            codecs: variant.codecs.filter(|_| !renditions.copies_video()),
            ..variant
        }
    });
    playlist::write_master(variants.collect(), audio_group, has_closed_captions)
}

fn name_playlist(rendition: RenditionId) -> String {
    format!("{LIVE_PREFIX}-{}.m3u8", rendition.name())
}
