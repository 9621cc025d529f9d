//! Reads the operator's AWS credentials from `.env` or from the environment. Error messages never
//! contain a value, because it may be a secret.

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
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let line = line.trim().trim_start_matches("export ");
            // AWS's portals show the keys below a `[profile]` line, which people paste too.
            if line.is_empty() || line.starts_with(['#', '[']) {
                continue;
            }

            let (name, value) = line.split_once('=').unwrap_or_default();
            let value = value.trim().trim_matches(['"', '\'']);
            if !keys.set(name.trim(), value.to_owned()) {
                let allowed = "aws_access_key, aws_secret_access_key, aws_session_token";
                return Err(format!("line {number}: write NAME=VALUE, with one of {allowed}"));
            }
            if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(format!("line {number}: the value has a space; copy it again"));
            }
        }
        keys.require_complete()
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
            ("aws_secret_access_key=SECRET", "aws_access_key is missing"),
            ("aws_access_key=A\naws_secret_access_key=", "aws_secret_access_key is missing"),
            ("aws_access_key=ASIA\naws_secret_access_key=SECRET", "aws_session_token is missing"),
        ] {
            let error = Keys::parse(text).err().unwrap();
            assert!(error.starts_with(prefix) && !error.contains("SECRET"), "{text}: {error}");
        }
    }
}
