//! Reads the operator's AWS credentials from `.env` or from the environment. Error messages never
//! contain a value, because it may be a secret.

use vp_input::text::{abbreviate, find_pasting_trace, split_lines};

/// AWS credentials. The type has no `Debug`, so that they cannot end up in a log.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Keys {
    pub access_key: String,
    pub secret_key: String,
    /// The session token, which only temporary keys have.
    pub token: Option<String>,
}

impl Keys {
    /// Parses the text of `.env`.
    ///
    /// # Errors
    /// Returns a sentence that names the wrong line or the missing key.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut keys = Self::default();
        let mut has_profile = false;
        for (number, line) in (1..).zip(split_lines(text)) {
            let line = strip_comment(line.trim());
            // AWS's portals show the keys below a `[profile]` line, which people paste too.
            if line.starts_with('[') {
                if has_profile && keys != Self::default() {
                    return Err(format!("line {number}: a second profile begins; keep only one"));
                }
                has_profile = true;
            } else if !line.is_empty() {
                keys.read_line(line).map_err(|problem| format!("line {number}: {problem}"))?;
            }
        }
        keys.require_complete()
    }

    fn read_line(&mut self, line: &str) -> Result<(), String> {
        if let Some(trace) = find_pasting_trace(line) {
            return Err(format!("the line has {trace}"));
        }

        let (target, value) = line.split_once('=').unwrap_or_default();
        let target = target.trim().to_lowercase();
        // The portals offer the keys for a Unix shell, for cmd.exe and for PowerShell.
        let unprefixed =
            ["export ", "set ", "$env:"].iter().find_map(|word| target.strip_prefix(word));
        let name = unprefixed.unwrap_or(&target).trim();
        let value = value.trim().trim_matches(['"', '\'']);
        if !self.set(name, value.to_owned()) {
            return Err(explain_unknown_name(name));
        }

        let problem = match value.chars().find(|c| !c.is_ascii_graphic() || "$\"';,<>".contains(*c))
        {
            None => return Ok(()),
            Some('$') => "variables are not expanded, so write the value itself",
            Some(' ' | '\t') => "the value has a space; copy it again",
            Some(_) => "the value has a character that no key of AWS has; copy it again",
        };
        Err(problem.to_owned())
    }

    /// Reads environment variables, for example those that `docker run --env-file` sets.
    ///
    /// # Errors
    /// Returns a sentence that names the missing key.
    pub fn from_variables(
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<Self, String> {
        let mut keys = Self::default();
        for (name, value) in variables {
            keys.set(&name, value);
        }
        keys.require_complete()
    }

    /// Stores a value, and returns whether its name is known.
    fn set(&mut self, name: &str, value: String) -> bool {
        match name.to_lowercase().as_str() {
            "aws_access_key" | "aws_access_key_id" => self.access_key = value,
            "aws_secret_access_key" => self.secret_key = value,
            "aws_session_token" => self.token = (!value.is_empty()).then_some(value),
            _ => return false,
        }
        true
    }

    fn require_complete(self) -> Result<Self, String> {
        if self.access_key.is_empty() {
            return Err("aws_access_key is missing".to_owned());
        }
        let is_temporary = self.access_key.starts_with("ASIA");
        if is_temporary && self.token.is_none() {
            return Err("aws_session_token is missing; these keys are temporary".to_owned());
        }
        if self.secret_key.is_empty() {
            return Err("aws_secret_access_key is missing".to_owned());
        }
        Ok(self)
    }
}

/// A comment begins a line or follows a space. In AWS's own files, it can also begin with `;`.
fn strip_comment(line: &str) -> &str {
    let is_comment = |index: &usize| *index == 0 || line[..*index].ends_with([' ', '\t']);
    let start = line.match_indices(['#', ';']).map(|(index, _)| index).find(is_comment);
    line[..start.unwrap_or(line.len())].trim_end()
}

fn explain_unknown_name(name: &str) -> String {
    const NAMES: &str = "aws_access_key, aws_secret_access_key, aws_session_token";
    // Other text is not quoted, because it may be a pasted secret that has a `=`.
    let is_name = name.contains('_') && name.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    match name {
        "region" | "aws_region" | "aws_default_region" => {
            "the region belongs into config.yaml, as `region: eu-west-1`".to_owned()
        }
        _ if is_name => format!("{} is unknown; this file holds only {NAMES}", abbreviate(name)),
        _ => format!("write NAME=VALUE, with one of {NAMES}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_people_paste_them() {
        assert!(Keys::parse(include_str!("../env.example")).is_ok_and(|keys| keys.token.is_none()));
        let expected = Keys {
            access_key: "ASIA1".into(),
            secret_key: "s/+".into(),
            token: Some("t==".into()),
        };
        for text in [
            "aws_access_key=ASIA1\naws_secret_access_key=s/+\naws_session_token=t==",
            "[default]\r\naws_access_key_id = ASIA1\r\naws_secret_access_key = s/+\r\n\
             aws_session_token = t==\r\n",
            "export AWS_ACCESS_KEY_ID=\"ASIA1\"\nexport AWS_SECRET_ACCESS_KEY='s/+'\n\
             export AWS_SESSION_TOKEN=t==",
            "SET AWS_ACCESS_KEY_ID=ASIA1\r$Env:AWS_SECRET_ACCESS_KEY=\"s/+\"\r\
             aws_session_token=t==",
            "; “old”\naws_access_key=ASIA1 # mine\naws_secret_access_key='s/+'\t# a=b\n\
             aws_session_token=t==",
        ] {
            assert!(Keys::parse(text) == Ok(expected.clone()), "{text}");
        }
    }

    #[test]
    fn an_error_names_the_line_or_the_key_and_never_a_value() {
        for (text, prefix) in [
            ("aws_access_key=A\n\nSECRET", "line 3: write"),
            ("SECRET==", "line 1: write"),
            ("aws_secret_access_key=SECRET x", "line 1: the value"),
            ("aws_secret_access_key=SECRET;", "line 1: the value has a character"),
            ("aws_secret_access_key=“SECRET”", "line 1: the line has a typographic quote"),
            ("aws_secret_access_key=${SECRET}", "line 1: variables are not expanded"),
            ("aws_secret_access_key: SECRET", "line 1: write NAME=VALUE"),
            ("AWS_REGION=eu-west-1", "line 1: the region belongs into config.yaml"),
            ("AWS_PROFILE=SECRET", "line 1: aws_profile is unknown"),
            ("[a]\naws_access_key=A\n[b]", "line 3: a second profile"),
            ("aws_secret_access_key=SECRET", "aws_access_key is missing"),
            ("aws_access_key=A\naws_secret_access_key=", "aws_secret_access_key is missing"),
            ("aws_access_key=ASIA\naws_secret_access_key=SECRET", "aws_session_token is missing"),
        ] {
            let error = Keys::parse(text).err().unwrap();
            assert!(error.starts_with(prefix) && !error.contains("SECRET"), "{text}: {error}");
        }
    }
}
