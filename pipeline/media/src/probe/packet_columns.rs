//! Serializes [`Packets`] so that they compress well, because those of several hours must fit into
//! the response of a Lambda. That response is as untrusted as ffprobe's own output.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ffprobe::{Packets, limit_ticks};
use crate::container::Packet;

const KEYFRAME: u8 = 1;
const HIDDEN: u8 = 2;
const CORRUPT: u8 = 4;

/// The packets of one stream. A step is the difference from the last value that is known.
#[derive(Serialize, Deserialize)]
struct Columns {
    pts_steps: Vec<Option<i64>>,
    dts_steps: Vec<Option<i64>>,
    position_steps: Vec<Option<i64>>,
    durations: Vec<i64>,
    flags: Vec<u8>,
}

impl Columns {
    fn from_packets(packets: &[Packet]) -> Self {
        let positions = packets.iter().map(|packet| packet.position.map(u64::cast_signed));
        let to_flags = |packet: &Packet| {
            u8::from(packet.is_keyframe) * KEYFRAME
                + u8::from(packet.is_hidden) * HIDDEN
                + u8::from(packet.is_corrupt) * CORRUPT
        };
        Self {
            pts_steps: to_steps(packets.iter().map(|packet| packet.pts)),
            dts_steps: to_steps(packets.iter().map(|packet| packet.dts)),
            position_steps: to_steps(positions),
            durations: packets.iter().map(|packet| packet.duration).collect(),
            flags: packets.iter().map(to_flags).collect(),
        }
    }

    /// The packets end with the shortest column.
    fn into_packets(self) -> Vec<Packet> {
        let mut pts = add_up(self.pts_steps);
        let mut dts = add_up(self.dts_steps);
        let mut positions = add_up(self.position_steps);
        let mut durations = self.durations.into_iter();

        let build_packet = |flags: u8| {
            Some(Packet {
                pts: pts.next()?.and_then(limit_ticks),
                dts: dts.next()?.and_then(limit_ticks),
                duration: limit_ticks(durations.next()?).unwrap_or_default(),
                position: positions.next()?.and_then(|position| position.try_into().ok()),
                is_keyframe: flags & KEYFRAME != 0,
                is_hidden: flags & HIDDEN != 0,
                is_corrupt: flags & CORRUPT != 0,
            })
        };
        self.flags.into_iter().map_while(build_packet).collect()
    }
}

fn to_steps(values: impl Iterator<Item = Option<i64>>) -> Vec<Option<i64>> {
    let mut previous = 0;
    let mut steps = Vec::new();
    for value in values {
        steps.push(value.map(|value| value.wrapping_sub(previous)));
        previous = value.unwrap_or(previous);
    }
    steps
}

fn add_up(steps: Vec<Option<i64>>) -> impl Iterator<Item = Option<i64>> {
    let mut sum = 0_i64;
    steps.into_iter().map(move |step| {
        sum = sum.wrapping_add(step?);
        Some(sum)
    })
}

impl Serialize for Packets {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let streams = self.by_stream.iter();
        serializer.collect_map(streams.map(|(index, list)| (index, Columns::from_packets(list))))
    }
}

impl<'de> Deserialize<'de> for Packets {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let streams = BTreeMap::<usize, Columns>::deserialize(deserializer)?.into_iter();
        let by_stream = streams.map(|(index, columns)| (index, columns.into_packets())).collect();
        Ok(Self { by_stream })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn assert_packets(json: &str, expected: &Packets) {
        let packets: Packets = serde_json::from_str(json).unwrap();
        assert_eq!(format!("{packets:?}"), format!("{expected:?}"));
    }

    #[test]
    fn packets_survive_serialization() {
        let mut packets = Packets::default();
        for line in ["0,-3,-6,3,48,KD", "2,7,7,1,9,K_", "0,N/A,N/A,N/A,N/A,__", "0,6,0,3,20,_D"] {
            packets.add_line(line);
        }
        assert_packets(&serde_json::to_string(&packets).unwrap(), &packets);
    }

    #[test]
    fn forged_columns_get_the_limits_of_ffprobes_output() {
        let forged = json!({"0": {
            "pts_steps": [i64::MAX, 1], "dts_steps": [i64::MIN, -1], "position_steps": [-1, 0],
            "durations": [i64::MAX, i64::MIN], "flags": [0, 0, 0],
        }});
        let unknown = Packets { by_stream: [(0, vec![Packet::default(); 2])].into() };
        assert_packets(&forged.to_string(), &unknown);
    }
}
