//! Finds out what an upload is: from its index, or from all its packets.

use std::fs::File;
use std::io::Write;

use vp_media::container::mp4;
use vp_media::encode::command;
use vp_media::model::source::Source;
use vp_media::probe::ffprobe::{self, Header, Packets};
use vp_media::probe::index::{Index, OwnIndex, ReadAt};

use crate::Failure;
use crate::ffmpeg::Tools;
use crate::upload::{Original, RemoteFile};

/// The slice that ffprobe reads instead of the file.
const BEGINNING: &str = "beginning";

async fn read_header(tools: &Tools<'_>, name: &str) -> Result<Header, Failure> {
    let mut json = String::new();
    let arguments = command::header(name, tools.limits);
    let run = tools.ffprobe(arguments, |line| json.push_str(line)).await?;
    let is_mp4 = mp4::begins_as_mp4(&mut tools.directory.file(name)?)?;
    Ok(Header::parse(&json, &run.errors(), is_mp4)?)
}

/// Also returns the errors that ffprobe has logged.
async fn read_packets(tools: &Tools<'_>, name: &str) -> Result<(Packets, String), Failure> {
    let mut packets = Packets::default();
    let arguments = command::packets(name, tools.limits);
    let run = tools.ffprobe(arguments, |line| packets.add_line(line)).await?;
    Ok((packets, run.errors()))
}

/// Reads only the index and the beginning of the upload. `local`: the name of its copy, if there is
/// one. `Failure::Bad` says only that [`scan`] is needed.
pub async fn by_index(
    tools: &Tools<'_>,
    original: &Original,
    local: Option<&str>,
) -> Result<(Source, Index), Failure> {
    let path = tools.directory.path(BEGINNING);
    let index = if let Some(name) = local {
        let mut file = tools.directory.file(name)?;
        let index = OwnIndex::read(&mut file, true)?;
        let mut beginning = File::create(path)?;
        beginning.write_all(&index.beginning.header)?;
        for range in &index.beginning.ranges {
            beginning.write_all(&file.read(range.clone())?)?;
        }
        index
    } else {
        let mut file = RemoteFile::new(original.clone());
        let read = tokio::task::spawn_blocking(move || OwnIndex::read(&mut file, false)).await;
        let index = read.map_err(|error| Failure::Broken(error.to_string()))??;
        original.download(&index.beginning, &path).await?;
        index
    };
    let header = read_header(tools, BEGINNING).await?;
    let packets = match index.needs_packets() {
        true => read_packets(tools, BEGINNING).await?.0,
        false => Packets::default(),
    };
    Ok(index.describe(header, packets)?)
}

/// Reads all packets of a local file. It removes an end that ffmpeg would not accept.
pub async fn scan(tools: &Tools<'_>, name: &str) -> Result<(Source, Header, Packets), Failure> {
    let incomplete = mp4::incomplete_fragment(&mut tools.directory.file(name)?)?;
    if let Some(position) = incomplete {
        File::options().write(true).open(tools.directory.path(name))?.set_len(position)?;
    }
    let (header, (packets, errors)) = {
        let (header, packets) = tokio::join!(read_header(tools, name), read_packets(tools, name));
        (header?, packets?)
    };
    let mut source = ffprobe::describe(&header, &packets)?;
    source.warnings.extend(ffprobe::truncation(&header, &packets, &errors, incomplete.is_some()));
    Ok((source, header, packets))
}
