//! Parses a recipe, and describes the accepted syntax as a JSON Schema.
//!
//! A first pass reads the top level, with only the name and the kind of each output. Each output is
//! then read again, into the struct that `syntax` declares for its kind.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema, schema_for};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use serde_saphyr::Spanned;

use super::error::{InvalidRecipe, Problem};
use super::resolved::{Kind, LiveVideo, Output, Recipe};
use super::setting::{Choice, Setting};
use super::syntax::{self, OutputSettings};
use super::yaml::read_output;
use crate::model::edits::{Edits, Watermark, check_image};

const MAX_FILE_NAME_BYTES: usize = 100;
/// Every output has these keys, whatever its kind.
const COMMON_KEYS: [&str; 2] = ["name", "kind"];

const PARSERS: [OutputParser; 8] = [
    OutputParser::new::<syntax::Transcode>("transcode", &[".mp4"]),
    OutputParser::new::<syntax::Hls>("hls", &[".m3u8"]),
    OutputParser::new::<syntax::Audio>("audio", &[".m4a"]),
    OutputParser::new::<syntax::Poster>("poster", &[".jpg", ".jpeg"]),
    OutputParser::new::<syntax::ContactSheet>("contact_sheet", &[".jpg", ".jpeg"]),
    OutputParser::new::<syntax::Thumbnails>("thumbnails", &[".vtt"]),
    OutputParser::new::<syntax::Captions>("captions", &[".vtt"]),
    OutputParser::new::<syntax::Rows>("rows", &[".jsonl"]),
];

/// A recipe lists the outputs that a job makes from its video.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "Recipe")]
struct RecipeFile {
    /// The recipe's title in the web app's menu, where about 25 characters fit.
    summary: String,
    /// The outputs to make. Their names must differ even without their extensions.
    #[schemars(with = "Vec<OutputHeader>", length(min = 1))]
    outputs: Spanned<Vec<OutputHeader>>,
    /// Edits for all outputs. A job's own trim, loudness or watermark replaces the recipe's.
    #[serde(default)]
    edits: Setting<Edits>,
    /// The name of a function whose `transform` changes each frame before it reaches any video,
    /// poster, contact sheet or thumbnail.
    #[serde(default)]
    transform: Setting<String>,
    /// What becomes of a live stream's video: `ladder` encodes it, `copy` records it as it was
    /// sent, and `none` keeps only the rows. It has no effect on files.
    #[serde(default)]
    live_video: Choice<LiveVideo>,
}

#[derive(Deserialize)]
struct OutputHeader {
    name: Spanned<String>,
    kind: Spanned<String>,
}

impl Recipe {
    /// Parses the YAML `text` of the recipe `name`. `file` is used only in error messages.
    ///
    /// # Errors
    /// The error names the line, what is wrong there, and what is allowed.
    pub fn parse(name: &str, file: &str, text: &str) -> Result<Self, InvalidRecipe> {
        Self::parse_with(name, file, text, |_| Err("the watermark's image is missing".to_owned()))
    }

    /// Works like [`Self::parse`], but lets the caller supply the watermark's image.
    ///
    /// # Errors
    /// An error of `load_watermark` is reported at the line of the edits.
    pub fn parse_with(
        name: &str,
        file: &str,
        text: &str,
        load_watermark: impl FnOnce(&Watermark) -> Result<Vec<u8>, String>,
    ) -> Result<Self, InvalidRecipe> {
        parse_recipe(name, text, load_watermark)
            .map_err(|Problem { line, message }| InvalidRecipe { file: file.into(), line, message })
    }

    /// Adds the output `FUNCTION.jsonl`.
    ///
    /// # Errors
    /// Another output has that name.
    pub fn add_rows_output(&mut self, function: &str) -> Result<(), String> {
        let kind = Kind::Rows { function: function.to_owned() };
        let output = Output { name: format!("{function}.jsonl"), kind };
        check_conflicts(&output, &self.outputs)?;
        self.outputs.push(output);
        Ok(())
    }
}

fn parse_recipe(
    name: &str,
    text: &str,
    load_watermark: impl FnOnce(&Watermark) -> Result<Vec<u8>, String>,
) -> Result<Recipe, Problem> {
    let file: RecipeFile =
        serde_saphyr::from_str(text).map_err(|error| Problem::from_yaml(&error, text))?;
    if file.outputs.value.is_empty() {
        return Err(Problem::new(&file.outputs, "outputs is empty; at least one output is needed"));
    }

    let mut outputs = Vec::new();
    for (index, header) in file.outputs.value.iter().enumerate() {
        let output = parse_output(text, index, header)?;
        check_conflicts(&output, &outputs)
            .map_err(|message| Problem::new(&header.name, message))?;
        outputs.push(output);
    }

    let mut edits = Edits::default();
    let mut watermark_png = None;
    if let Some(setting) = file.edits.get() {
        edits = setting.value.clone();
        edits.check().map_err(|message| Problem::new(setting, message))?;
        if let Some(watermark) = &edits.watermark {
            let png =
                load_watermark(watermark).map_err(|message| Problem::new(setting, message))?;
            check_image(&png).map_err(|message| Problem::new(setting, message))?;
            watermark_png = Some(png);
        }
    }

    let transform = file.transform.get().map(|name| syntax::resolve_function("transform", name));
    Ok(Recipe {
        name: name.to_owned(),
        summary: file.summary,
        outputs,
        edits,
        watermark_png,
        transform: transform.transpose()?,
        live_video: file.live_video.resolve("live_video")?,
        functions: BTreeMap::new(),
    })
}

fn parse_output(text: &str, index: usize, header: &OutputHeader) -> Result<Output, Problem> {
    let Some(parser) = PARSERS.iter().find(|parser| parser.kind == header.kind.value) else {
        let kinds = PARSERS.map(|parser| parser.kind);
        return Err(Problem::not_allowed("kind", &header.kind, &kinds.join(", ")));
    };
    parser.check_file_name(&header.name)?;
    parser.check_keys(text, index)?;
    Ok(Output { name: header.name.value.clone(), kind: (parser.read_settings)(text, index)? })
}

/// Checks that an output can be made together with the ones before it.
fn check_conflicts(output: &Output, earlier: &[Output]) -> Result<(), String> {
    // Further files are named after the stem: `hls.m3u8` also creates `hls-720p.m3u8`.
    let stem = Path::new(&output.name).file_stem();
    if earlier.iter().any(|other| Path::new(&other.name).file_stem() == stem) {
        return Err(format!(
            "output {:?}: names must differ without their extensions",
            output.name
        ));
    }

    let is_captions = |output: &Output| matches!(output.kind, Kind::Captions { .. });
    if is_captions(output) && earlier.iter().any(is_captions) {
        return Err("only one output can be captions".to_owned());
    }

    // SVT-AV1 2.3 can crash if the encoders of one process have different presets.
    if let Some(preset) = output.kind.find_av1_preset()
        && let Some(first_preset) = earlier.iter().find_map(|other| other.kind.find_av1_preset())
        && preset != first_preset
    {
        return Err(format!("all AV1 outputs need the same video.preset; use {first_preset}"));
    }
    Ok(())
}

/// Connects a value of `kind` with its file extensions and the struct of its settings.
struct OutputParser {
    kind: &'static str,
    extensions: &'static [&'static str],
    read_settings: fn(text: &str, index: usize) -> Result<Kind, Problem>,
    describe_settings: fn(&mut SchemaGenerator) -> Schema,
}

impl OutputParser {
    const fn new<T: OutputSettings>(
        kind: &'static str,
        extensions: &'static [&'static str],
    ) -> Self {
        Self {
            kind,
            extensions,
            read_settings: |text, index| read_output::<T>(text, index)?.resolve(),
            describe_settings: T::json_schema,
        }
    }

    fn check_file_name(&self, setting: &Spanned<String>) -> Result<(), Problem> {
        let name = &setting.value;
        let is_safe = name.len() <= MAX_FILE_NAME_BYTES
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
            && !name.starts_with('.');
        if !is_safe {
            let allowed = "letters, digits, dots, dashes and underscores";
            return Err(Problem::not_allowed("output name", setting, allowed));
        }

        if !self.extensions.iter().any(|extension| name.ends_with(extension)) {
            let allowed = format!("names ending in {}", self.extensions.join(" or "));
            let message = format!("output name is {name:?}; allowed for {}: {allowed}", self.kind);
            return Err(Problem::new(setting, message));
        }
        Ok(())
    }

    /// Refuses unknown keys. Serde's `deny_unknown_fields` would also refuse the common keys.
    fn check_keys(&self, text: &str, index: usize) -> Result<(), Problem> {
        let schema = (self.describe_settings)(&mut SchemaGenerator::default());
        let properties = schema.get("properties").and_then(Value::as_object);
        let settings: Vec<&str> =
            properties.into_iter().flatten().map(|(key, _)| key.as_str()).collect();
        let is_known = |key: &str| COMMON_KEYS.contains(&key) || settings.contains(&key);

        let output: HashMap<Spanned<String>, IgnoredAny> = read_output(text, index)?;
        let first_unknown = output
            .keys()
            .filter(|key| !is_known(&key.value))
            .min_by_key(|key| (key.referenced.line(), &key.value));
        let Some(key) = first_unknown else { return Ok(()) };

        let allowed = settings.join(", ");
        let message = format!("{} does not belong to {}; allowed: {allowed}", key.value, self.kind);
        Err(Problem::new(key, message))
    }

    /// Builds the schema of an output of this kind, from its settings and the common keys.
    fn describe_output(&self, generator: &mut SchemaGenerator) -> Value {
        let extensions = self.extensions.join("` or `");
        let mut schema = (self.describe_settings)(generator).to_value();
        schema["properties"]["kind"] = json!({"type": "string", "const": self.kind});
        schema["properties"]["name"] = json!({
            "type": "string",
            "description": format!("The file name, ending in `{extensions}`."),
            "pattern": format!("({})$", self.extensions.join("|").replace('.', r"\.")),
            "maxLength": MAX_FILE_NAME_BYTES,
        });
        let mut required = COMMON_KEYS.map(Value::from).to_vec();
        required.extend(schema["required"].as_array().cloned().unwrap_or_default());
        schema["required"] = required.into();
        schema["additionalProperties"] = json!(false);
        schema
    }
}

impl JsonSchema for OutputHeader {
    fn schema_name() -> Cow<'static, str> {
        "Output".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let kinds = PARSERS.map(|parser| parser.describe_output(generator));
        json_schema!({"oneOf": kinds})
    }
}

/// Describes every key of a recipe with its meaning, limits and default. The recipe reference is
/// generated from this, and `vpctl recipes schema` prints it.
pub fn schema() -> Schema {
    schema_for!(RecipeFile)
}
