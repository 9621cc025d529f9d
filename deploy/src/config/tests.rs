use super::*;

#[test]
fn the_example_has_the_defaults() {
    let example = Config::parse(include_str!("../../config.example.yaml")).unwrap();
    let empty = Config::parse("# nothing\n").unwrap();
    assert_eq!(Config { groups: Groups::default(), ..example.clone() }, empty);
    assert_eq!(example.spec(), empty.spec());
    assert_eq!(example.instance_types(), empty.instance_types());
    assert!(empty.spec().roles.contains_key("kubelet"));
}

#[test]
fn sections_without_entries_and_quoted_values_give_the_defaults() {
    for text in [
        "groups:\n  # core: {min: 5}\nroles:\nbatch_sources:\nbatch_destinations:\nbatch_kms_keys:",
        "groups:\n  coordinators:\n  core:\n  workers:\n    # max: 5",
        "lease_ms: \"15000\"\nlive: 'false'\nnetwork: 10.20",
    ] {
        assert_eq!(Config::parse(text), Ok(Config::default()), "{text}");
    }
}

#[test]
fn seconds_can_have_a_unit() {
    let workers = Config::parse("groups: {workers: {idle_s: 5m, target_s: 20}}").unwrap().workers();
    assert_eq!((workers.idle_s, workers.target_s), (Some(300), Some(20)));
}

#[test]
fn every_key_is_listed_with_its_value() {
    let values = Config::default().list_values();
    for key in schema().as_value()["properties"].as_object().unwrap().keys() {
        assert!(values.iter().any(|(path, _)| path.split('.').next() == Some(key)), "{key}");
    }
}

#[test]
fn the_production_size_of_the_example_is_valid() {
    let example = include_str!("../../config.example.yaml");
    let commented = example.lines().skip_while(|line| *line != "# groups:");
    let lines: Vec<_> = commented.map_while(|line| line.strip_prefix("# ")).collect();

    let workers = Config::parse(&lines.join("\n")).unwrap().workers();
    assert!(workers.spot);
    assert_eq!(workers.kind.unwrap(), "c6i.2xlarge,c7i.2xlarge,c5.2xlarge,m6i.2xlarge");
}

#[test]
fn only_workers_without_a_type_fall_back_to_a_more_common_one() {
    let fall_back = |text| Config::parse(text).unwrap().with_fallback_workers();
    let workers = fall_back("groups: {workers: {max: 5}}").unwrap().workers();
    assert_eq!((workers.kind.as_deref(), workers.max), (Some("c6i.large"), 5));
    assert_eq!(fall_back("groups: {workers: {type: c7a.large}}"), None);
}

#[test]
fn a_kms_key_is_named_by_its_arn() {
    let arn = "arn:aws:kms:us-east-1:123456789012:key/mrk-1234abcd";
    let config = Config::parse(&format!("batch_kms_keys: [{arn}]")).unwrap();
    assert_eq!(config.batch_kms_keys, [arn]);
}

#[test]
fn a_similar_key_or_value_does_not_get_the_blame() {
    for text in [
        "zookeeper_min_nodes: 3\nzookeeper_pref_nodes: 7 # wrong\nzookeeper_max_nodes: 5",
        "zookeeper_min_nodes: 3\nzookeeper_pref_nodes: 2 # wrong",
        "zookeeper_pref_nodes: 3\nzookeeper_max_nodes: 2 # wrong",
        "zookeeper_pref_nodes: 3\nzookeeper_min_nodes: 4 # wrong",
        "name: my-region\noperators:\nregion: Ireland # wrong",
        "name: core\ngroups:\n  workers: {}\n  core:\n    min: 3\n    spot: true # wrong",
        "groups:\n  core:\n    min: 3\n    max: 4 # wrong",
        "groups:\n  core: {max: 3}\n  workers:\n    min: 0\n    max: 0 # wrong",
        "groups:\n  core: {type: t3.large}\n  workers: {min: 3, max: 2} # wrong",
    ] {
        let line = 1 + text.lines().position(|line| line.ends_with("# wrong")).unwrap();
        let error = Config::parse(text).unwrap_err();
        assert!(error.starts_with(&format!("line {line}: ")), "{text}\n{error}");
    }
}

#[test]
fn a_wrong_value_gets_its_line() {
    for (line, advice) in [
        ("regoin: eu-west-1", "regoin"),
        ("region: Ireland", "such as eu-west-1"),
        ("name: My Cluster", "lowercase"),
        ("groups: {core: {type: {a: b}}}", "or a list"),
        ("groups: {core: {min: 2}}", "at least 3"),
        ("groups: {workers: {min: 3, max: 2}}", "min 3 <= max 2"),
        ("groups: {workers: {max: 1001}}", "max 1001 <= 1000"),
        ("groups: {workers: {target_s: 0}}", "groups.workers.target_s: workers: target_s and"),
        ("groups: {core: {timeout_s: 0}}", "groups.core.timeout_s: core: target_s and"),
        ("groups: {workers: {max: many}}", ""),
        ("zookeeper_pref_nodes: 7", "pref 7 <= max 5 does not hold"),
        ("zookeeper_pref_nodes: 4", "use an odd number"),
        ("{zookeeper_min_nodes: 5, zookeeper_pref_nodes: 5}", "3 nodes of core are too few"),
        ("roles: {kafak: {pref: 3}}", "'kafak', which the catalogue"),
        ("roles: {kafka: {min: 4, pref: 3}}", "roles: kafka: min 4 <= pref 3"),
        ("roles: {zookeeper: {pref: 5}}", "set zookeeper_pref_nodes"),
        ("roles: {live: {pref: 1}}", "live: true"),
        ("operators: 192.0.2.1/32", "operators takes a list; write [192.0.2.1/32]"),
        ("ssh_path: ~/.ssh/id.pub", "~ is not expanded"),
        ("groups: {workers: {type: []}}", "name one type"),
        ("region:", "region has no value"),
        ("region: EU-WEST-1", "lower case"),
        ("region: “eu-west-1”", "a typographic quote"),
        ("alarm_email: “ops@example.org”", "a typographic quote"),
        ("groups: {core: {type: T3.Medium}}", "groups.core.type: write a type in lower case"),
        ("groups: {workers: , core: {type: [t3.large, m5.large]}}", "name one type"),
        ("operators: [192.0.2.1/32, 192.0.2.2]", "ADDRESS/BITS"),
        ("operators: [192.0.2.1/24]", "write 192.0.2.0/24"),
        ("operators: [192.0.2.1/32, 192.0.2.1/32]", "only once"),
        ("alarm_email: a@example.org, b@example.org", "one address"),
        ("{live: true, certificate: 'arn:aws:acm:a'}", "also set live_domain"),
        ("live_domain: live.example.org", "needs a certificate"),
        ("live_domain: rtmps://live.example.org", "only a host name"),
        ("batch_sources: [archive]", "s3://BUCKET/PREFIX/"),
        ("batch_sources: [a, b, c, d, e, f]", "at most 5"),
        ("batch_sources: [s3://vp-cluster-1-us-east-1/trust]", "of your own"),
        ("batch_destinations: [s3://site/*]", "without *"),
        ("{batch_sources: [s3://site/in], batch_destinations: [s3://site]}", "overlaps"),
        ("batch_kms_keys: [a, b, c, d, e, f]", "at most 5"),
        ("batch_kms_keys: ['arn:aws:kms:us-east-1:123456789012:alias/a']", "not an alias"),
        ("batch_kms_keys: ['arn:aws:kms:us-east-1:123456789012:key/*']", "key/ID"),
        ("batch_kms_keys: ['arn:aws:kms:eu-west-1:123456789012:key/a']", "kms:us-east-1"),
        ("operators: []", "1 to 5"),
        ("operators: [a, b, c, d, e, f]", "1 to 5"),
        ("iam_role: arn:aws:iam::1:role/LabRole", "not its ARN"),
    ] {
        let error = Config::parse(&format!("# name, core, region\n\n{line}\n")).unwrap_err();
        assert!(error.starts_with("line 3") && error.contains(advice), "{line}: {error}");
    }
}
