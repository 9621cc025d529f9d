use super::*;

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    title: String,
    count: u32,
    live: bool,
    networks: Vec<String>,
    #[serde(deserialize_with = "read_or_default")]
    group: Group,
    #[serde(deserialize_with = "read_position")]
    start_s: Option<f64>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Group {
    min: u32,
}

#[test]
fn ordinary_spellings_give_the_same_values() {
    let expected = File { count: 360, live: true, start_s: Some(90.0), ..File::default() };
    for text in [
        "count: 360\nlive: true\nstart_s: 90",
        "count: \"360\"\nlive: 'true'\nstart_s: \"90\"",
        "\u{feff}---\r\ncount: 360 # why\r\nlive: Yes\r\nstart_s: 1:30\r\n",
        "count: 360\rlive: TRUE\rstart_s: 1m30s\r",
        "count: 360\nlive: on\nstart_s: 90.0\ngroup:\n  # min: 3\n",
    ] {
        assert_eq!(parse::<File>(text).unwrap(), expected, "{text}");
    }
}

#[test]
fn an_error_names_the_line_and_the_true_cause() {
    let nested = format!("title: {}{}", "[".repeat(1000), "]".repeat(1000));
    let long_key = format!("{}: 1", "k".repeat(1000));
    let mut wrong = Vec::new();
    for (lines, cause) in [
        ("title:", "title has no value"),
        ("title: # later", "title has no value"),
        ("count:", "count has no value"),
        ("networks:", "networks has no value"),
        ("count: 15,000", "15,000 is not a whole number"),
        ("count: \"4 s\"", "4 s is not a whole number"),
        ("count: -1", "-1 is out of range"),
        ("count: [1]", "count takes a single value"),
        ("count: ３", "a full-width character (U+FF13)"),
        ("count: “3”", "a typographic quote"),
        ("start_s: soon", "soon is not a time; write a time as 90"),
        ("start_s: [1]", "expected a time such as 90"),
        ("start_s: .nan", ".nan is not a plain number"),
        ("networks: 192.0.2.7/32", "networks takes a list; write [192.0.2.7/32]"),
        ("networks: {a: b}", "begin each of its entries with a dash"),
        ("networks: [a", "bracket"),
        ("group: 3", "expected KEY: VALUE in indented lines below group"),
        ("title: Course: part 1", "a value with a colon needs quotes"),
        ("title: [draft]", "title takes a single value"),
        ("title: *new*", "needs quotes"),
        ("title:a", "a space must follow the colon"),
        ("title: @ops", "needs quotes"),
        (r#"title: "C:\Users""#, "backslashes need single quotes"),
        ("title = a", "a colon instead of ="),
        ("title:\u{a0}a", "a no-break space (U+00A0)"),
        ("\u{a0}\u{a0}title: a", "a no-break space (U+00A0)"),
        ("title： a", "a full-width character"),
        ("```yaml", "the ``` of a code block"),
        ("Title: a", "unknown field `Title`, expected one of `title`"),
        ("{title: a, title: b}", "the key title appears twice"),
        (&nested, ""),
        (&long_key, "kkk…`"),
    ] {
        // The parser can notice a mistake in another way if lines surround it.
        for (before, after) in [("# a", ""), ("# a", "\n# b\nlive: true"), ("live: true", "")] {
            let text = format!("{before}\n{lines}\n{after}");
            let error = parse::<File>(&text).unwrap_err();
            let is_flow = lines.starts_with('{') && !before.starts_with('#');
            let is_right = error.line == 2 && error.message.contains(cause);
            if !(is_right || is_flow) || error.message.len() > 250 {
                wrong.push(format!("{text:.60}: {error}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    for (text, cause) in [
        ("group:\n\tmin: 3\n", "indented with a tab"),
        ("title: '[0, 1)'\n count: 1\n", "indentation"),
        ("networks:\n  -a\n", "a space must follow the dash"),
        ("\n// a\nlive: true", "a comment begins with #"),
    ] {
        let error = parse::<File>(text).unwrap_err();
        assert!(error.line == 2 && error.message.contains(cause), "{error}");
    }
}
