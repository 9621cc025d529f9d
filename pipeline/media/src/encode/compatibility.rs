//! Fits a command to the installed ffmpeg, which may be of another version or build than the one
//! that a cluster has.

use std::collections::BTreeSet;
use std::fmt;

use crate::encode::args::Args;
use crate::encode::filters::matrix::MatrixConversion;
use crate::encode::filters::scaling::{RESIZE, SCALER_FLAGS};

/// The major and minor version of libavformat, which development builds of ffmpeg also state.
pub type Version = (u32, u32);

/// The oldest release that has all the options of the commands, such as `-fps_mode`.
pub const MIN_RELEASE: &str = "5.1";
pub const MIN_VERSION: Version = (59, 27);

/// These input options keep ffmpeg 7.0 and 7.1 from treating a source differently than an older
/// one, which does not need them and would refuse them.
const NEW_OPTIONS: [(&str, Version); 2] = [("-bsf:", (61, 0)), ("-apply_cropping:", (61, 7))];

/// From ffmpeg 9 on, see [`join_graphs`].
const NEEDS_ONE_GRAPH: Version = (63, 0);

const FILTER_OPTIONS: [&str; 3] = ["-filter_complex", "-vf", "-af"];

/// Returns the first version that accepts this argument, unless all do.
pub fn find_required_version(argument: &str) -> Option<Version> {
    let (_, version) = NEW_OPTIONS.iter().find(|(option, _)| argument.starts_with(option))?;
    Some(*version)
}

/// Reads the version from a line of `ffmpeg -version`, such as `libavformat 61.  7.103 / …`.
pub fn parse_version(line: &str) -> Option<Version> {
    let mut numbers = line.trim_start().strip_prefix("libavformat")?.split('.').map(str::trim);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Removes the options that `version` lacks, with their values.
pub fn remove_newer_options(arguments: Args, version: Version) -> Args {
    let mut kept = Args::new();
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        if find_required_version(&argument).is_some_and(|required| required > version) {
            arguments.next();
        } else {
            kept.push(argument);
        }
    }
    kept
}

/// A part of ffmpeg that a build may leave out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Component {
    Filter(String),
    Encoder(String),
}

impl fmt::Display for Component {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = match self {
            Self::Filter(name) => ("filter", name),
            Self::Encoder(name) => ("encoder", name),
        };
        let purpose = match name.as_str() {
            "zscale" => " (for HDR and wide-gamut colours; --enable-libzimg)",
            "libx264" => " (for H.264; --enable-libx264)",
            "libsvtav1" => " (for AV1; --enable-libsvtav1)",
            _ => "",
        };
        write!(formatter, "the {kind} {name}{purpose}")
    }
}

/// What one ffmpeg can do.
#[derive(Debug)]
pub struct Build {
    version: Version,
    components: BTreeSet<Component>,
}

impl Build {
    /// Reads what ffmpeg prints for `-filters`, with its banner. That has the options with which it
    /// was built, and so names the encoders that need a library.
    pub fn parse(version: Version, answer: &str) -> Self {
        let filters = parse_names(answer).map(Component::Filter);
        let libraries = answer.split_whitespace().filter_map(|word| word.strip_prefix("--enable-"));
        let encoders = libraries.map(|name| Component::Encoder(name.to_owned()));
        Self { version, components: filters.chain(encoders).collect() }
    }

    /// Rewrites a command so that this build can run it, as far as that is possible.
    pub fn adapt(&self, arguments: Args) -> Args {
        let mut arguments = remove_newer_options(arguments, self.version);
        if self.version >= NEEDS_ONE_GRAPH {
            arguments = join_graphs(arguments);
        }
        if self.components.contains(&Component::Filter("zscale".to_owned())) {
            return arguments;
        }
        arguments.into_iter().map(replace_zscale).collect()
    }

    /// Lists what a command uses, and this build lacks.
    pub fn find_missing(&self, arguments: &[String]) -> BTreeSet<Component> {
        let mut used = BTreeSet::new();
        for [option, value] in arguments.array_windows() {
            if FILTER_OPTIONS.contains(&option.as_str()) {
                used.extend(list_filters(value).into_iter().map(Component::Filter));
            } else if option == "-c:v" && value.starts_with("lib") {
                used.insert(Component::Encoder(value.clone()));
            }
        }
        &used - &self.components
    }
}

/// Each line has flags, a name and a description. Those above yield no valid name.
fn parse_names(listing: &str) -> impl Iterator<Item = String> {
    listing.lines().filter_map(|line| line.split_whitespace().nth(1)).map(str::to_owned)
}

/// Joins the graphs that read the video. If a graph other than the first repeats frames, as that of
/// stills does at a pause, ffmpeg 9 may suspend it for being ahead, and the decoder then waits for
/// it for ever. Unlike ffmpeg 7, it does not buffer frames if they share a graph.
fn join_graphs(arguments: Args) -> Args {
    let Some(head) = arguments.iter().find_map(|word| find_head(word)) else {
        return arguments;
    };
    let bodies: Vec<_> = arguments.iter().filter_map(|word| word.strip_prefix(head)).collect();

    let mut graph = format!("{head}split={}", bodies.len());
    for number in 0..bodies.len() {
        graph += &format!("[graph{number}]");
    }
    for (number, body) in bodies.iter().enumerate() {
        graph += &format!(";[graph{number}]{body}");
    }

    let mut joined = Args::new();
    let mut graph = Some(graph);
    for word in &arguments {
        if !word.starts_with(head) {
            joined.push(word.clone());
        } else if let Some(graph) = graph.take() {
            joined.push(graph);
        } else {
            // This removes the graph's `-filter_complex`.
            joined.pop();
        }
    }
    joined
}

/// Returns a video graph up to the label of its input, such as `sws_flags=area;[0:1]`.
fn find_head(graph: &str) -> Option<&str> {
    let (flags, filters) = graph.split_once(';')?;
    if !flags.starts_with("sws_flags=") || !filters.starts_with('[') {
        return None;
    }
    graph.split_inclusive(']').next()
}

/// Leaves only the conversions that `scale` cannot do, which are those through linear light.
fn replace_zscale(mut argument: String) -> String {
    if argument.contains("zscale") {
        argument = argument.replace(RESIZE, &format!("scale=flags={SCALER_FLAGS}:"));
        for conversion in MatrixConversion::list_all() {
            argument = argument.replace(&conversion.with_zscale(), &conversion.with_scale());
        }
    }
    argument
}

/// Returns the names of the filters in a graph.
fn list_filters(graph: &str) -> Vec<String> {
    // Quoted expressions have commas of their own.
    let unquoted: String = graph.split('\'').step_by(2).collect();

    let mut names = Vec::new();
    for mut filter in unquoted.split([',', ';']) {
        while filter.starts_with('[')
            && let Some((_label, rest)) = filter.split_once(']')
        {
            filter = rest;
        }
        let name = filter.split(['=', '[']).next().unwrap_or_default();
        if name != "sws_flags" {
            names.push(name.to_owned());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::args::args;
    use crate::model::colours::Matrix;

    /// ffmpeg 8 has dropped the third flag.
    const FILTERS: &str = "  configuration: --enable-gpl --enable-libsvtav1\n\
                           Filters:\n  T.. = Timeline support\n ..C scale  V->V  Scale.\n \
                           TS overlay  VV->V  Overlay.\n .. split  V->N  Pass on.";

    #[test]
    fn each_version_gets_the_options_that_it_knows() {
        let arguments = ["-bsf:0", "filter", "-apply_cropping:0", "codec", "-i", "input"];
        for (line, expected) in [
            ("libavformat    59. 27.100 / 59. 27.100", "-i input"),
            ("libavformat    61.  1.100 / 61.  1.100", "-bsf:0 filter -i input"),
            ("libavformat    61.  7.103 / 61.  7.103", &arguments.join(" ")),
        ] {
            let version = parse_version(line).unwrap();
            let kept = remove_newer_options(arguments.map(str::to_owned).into(), version);
            assert_eq!(kept.join(" "), expected);
        }
    }

    #[test]
    fn the_missing_filters_and_encoders_of_a_command_are_found() {
        let graph = "sws_flags=area;[0:v]scale=w='min(1,2)':h=2,split[a][b];[a][b]overlay,hflip[c]";
        let mut command = args!["-c:0", "libvpx", "-filter_complex", graph, "-af", "apad"];
        command.extend(args!["-c:v", "libx264", "-c:v", "libsvtav1", "-c:a", "aac"]);

        let missing = Build::parse(MIN_VERSION, FILTERS).find_missing(&command);

        let expected = [
            Component::Filter("apad".to_owned()),
            Component::Filter("hflip".to_owned()),
            Component::Encoder("libx264".to_owned()),
        ];
        assert_eq!(missing, expected.into());
    }

    #[test]
    fn ffmpeg_9_gets_one_graph_for_the_video() {
        let command = [
            args!["-filter_complex", "sws_flags=area;[0:1]null[a]", "-map", "[a]"],
            args!["-filter_complex", "sws_flags=area;[0:1]fps=1[b]", "-map", "[b]"],
            args!["-filter_complex", "[0:2]apad[c]"],
        ]
        .concat();
        let adapt = |version| Build::parse(version, FILTERS).adapt(command.clone());

        assert_eq!(adapt((62, 12)), command);
        let expected = "-filter_complex sws_flags=area;[0:1]split=2[graph0][graph1];\
            [graph0]null[a];[graph1]fps=1[b] -map [a] -map [b] -filter_complex [0:2]apad[c]";
        assert_eq!(adapt((63, 1)).join(" "), expected);
    }

    #[test]
    fn scale_converts_a_matrix_only_where_zscale_is_missing() {
        let with_zscale = Build::parse(MIN_VERSION, " .S zscale  V->V  Resize.");
        let without_zscale = Build::parse(MIN_VERSION, FILTERS);

        for conversion in MatrixConversion::list_all() {
            let command = args!["-vf", conversion.with_zscale()];
            assert_eq!(with_zscale.adapt(command.clone()), command);
            assert_eq!(without_zscale.adapt(command), args!["-vf", conversion.with_scale()]);
        }

        let to_rgb = MatrixConversion::ToRgb(Matrix::Bt709).with_zscale();
        let hdr = without_zscale.adapt(args!["-vf", format!("zscale=t=linear,{to_rgb}")]);
        let zscale = Component::Filter("zscale".to_owned());
        assert_eq!(without_zscale.find_missing(&hdr), [zscale].into());
    }
}
