//! Renders the report of a batch as CSV.

use serde_json::json;
use vp_store::batches::ReportLine;

use crate::failure::Failure;

const COLUMNS: [&str; 7] = ["source", "state", "bytes", "destination", "job", "warnings", "reason"];

pub fn render_csv(lines: &[ReportLine]) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    write_csv(lines, &mut bytes).map_err(|error| Failure::malformed("the report", error))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn write_csv(lines: &[ReportLine], bytes: &mut Vec<u8>) -> csv::Result<()> {
    let mut writer = csv::Writer::from_writer(bytes);
    writer.write_record(COLUMNS)?;
    for line in lines {
        writer.write_record(list_cells(line).map(|cell| escape(&cell)))?;
    }
    Ok(writer.flush()?)
}

fn list_cells(line: &ReportLine) -> [String; COLUMNS.len()] {
    let to_word = |value: serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let codes: Vec<_> = line.warnings.iter().map(|warning| to_word(json!(warning.code))).collect();
    let messages = line.warnings.iter().map(|warning| warning.message.as_str());
    let sentences: Vec<_> = line.reason.as_deref().into_iter().chain(messages).collect();
    [
        line.source.clone(),
        to_word(json!(line.state)),
        line.bytes.to_string(),
        line.destination.clone().unwrap_or_default(),
        line.job.clone().unwrap_or_default(),
        codes.join(" "),
        sentences.join(" "),
    ]
}

/// Keeps a cell on one line, and keeps a spreadsheet from running it as a formula. Other users
/// may have chosen the names of the files, and the metadata that a reason quotes.
fn escape(cell: &str) -> String {
    let mut text = String::new();
    if cell.trim_start().starts_with(['=', '+', '-', '@']) {
        text.push('\'');
    }

    for character in cell.chars() {
        if character.is_control() {
            text.extend(character.escape_default());
        } else {
            text.push(character);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use vp_store::batches::SourceState;

    use super::*;

    #[test]
    fn a_cell_is_quoted_stays_on_its_line_and_is_no_formula() {
        for (reason, expected) in [
            ("ä b", "ä b"),
            ("a,\"b\"", "\"a,\"\"b\"\"\""),
            ("a\r\nb\u{1b}", "a\\r\\nb\\u{1b}"),
            ("=1+1", "'=1+1"),
            ("+1", "'+1"),
            ("-1", "'-1"),
            (" @A1", "' @A1"),
            ("\t=1", "'\\t=1"),
        ] {
            let line = ReportLine {
                source: "s3://a/=b".into(),
                state: SourceState::Failed,
                bytes: 5,
                destination: None,
                job: None,
                reason: Some(reason.into()),
                warnings: Vec::new(),
            };
            let text = render_csv(&[line]).unwrap();
            let (_header, rest) = text.split_once('\n').unwrap();
            assert_eq!(rest, format!("s3://a/=b,failed,5,,,,{expected}\n"));
        }
    }
}
