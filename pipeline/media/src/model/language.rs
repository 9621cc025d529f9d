//! ISO 639 language codes.

use isolang::Language;

/// Matroska uses the bibliographic codes of ISO 639-2. This table pairs each one that differs from
/// ISO 639-3 with its code there.
const BIBLIOGRAPHIC_CODES: [(&str, &str); 20] = [
    ("alb", "sqi"),
    ("arm", "hye"),
    ("baq", "eus"),
    ("bur", "mya"),
    ("chi", "zho"),
    ("cze", "ces"),
    ("dut", "nld"),
    ("fre", "fra"),
    ("geo", "kat"),
    ("ger", "deu"),
    ("gre", "ell"),
    ("ice", "isl"),
    ("mac", "mkd"),
    ("mao", "mri"),
    ("may", "msa"),
    ("per", "fas"),
    ("rum", "ron"),
    ("slo", "slk"),
    ("tib", "bod"),
    ("wel", "cym"),
];

/// Returns whether `code` has the form of a language code: two or three lowercase letters.
pub fn is_language_code(code: &str) -> bool {
    (2..=3).contains(&code.len()) && code.bytes().all(|byte| byte.is_ascii_lowercase())
}

/// Looks up a three-letter code, which may be a bibliographic one.
pub(crate) fn find_language(code: &str) -> Option<Language> {
    let alias = BIBLIOGRAPHIC_CODES.iter().find(|(bibliographic, _)| *bibliographic == code);
    Language::from_639_3(alias.map_or(code, |(_, standard)| standard))
}

/// Converts a tag such as `en-US` to a three-letter code, unless it is malformed or undetermined.
pub(crate) fn normalize_language_tag(tag: &str) -> Option<String> {
    let primary = tag.split('-').next()?.to_ascii_lowercase();
    let code = match Language::from_639_1(&primary) {
        Some(language) => language.to_639_3().to_owned(),
        None => primary,
    };
    (code.len() == 3 && is_language_code(&code) && code != "und").then_some(code)
}
