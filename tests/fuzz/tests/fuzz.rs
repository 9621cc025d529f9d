//! Keeps the fuzz targets and their corpus working between runs of `make fuzz`.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

use std::fs;

use proptest::collection::vec;
use proptest::prelude::any;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner};
use vp_fuzz::list_targets;

/// Reads the files in `DIRECTORY/TARGET/` in the order of their names.
fn read_inputs(directory: &str, target: &str) -> Vec<Vec<u8>> {
    let path = format!("{}/{directory}/{target}", env!("CARGO_MANIFEST_DIR"));
    let Ok(entries) = fs::read_dir(path) else { return Vec::new() };
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().map(|path| fs::read(path).unwrap()).collect()
}

/// This also shows that the stored files and messages of earlier builds stay readable.
#[test]
fn every_input_of_the_corpus_is_accepted() {
    for (name, parse) in list_targets() {
        let corpus = read_inputs("corpus", name);
        assert!(!corpus.is_empty(), "{name} has no corpus");
        for input in corpus {
            assert!(parse(&input), "{name}: {}", input.escape_ascii());
        }
    }
}

#[test]
fn inputs_that_once_crashed_a_parser_no_longer_do() {
    for (name, parse) in list_targets() {
        for input in read_inputs("crashes", name) {
            parse(&input);
        }
    }
}

#[test]
fn no_parser_panics_on_a_damaged_or_truncated_input() {
    for (name, parse) in list_targets() {
        let config = Config {
            cases: 1000,
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..Config::default()
        };
        let originals = select(read_inputs("corpus", name));
        let overwrites = vec(any::<(Index, u8)>(), 1..5);
        let mutations = (originals, overwrites, any::<Index>());

        let result = TestRunner::new(config).run(&mutations, |(mut input, overwrites, end)| {
            for (position, byte) in overwrites {
                *position.get_mut(&mut input) = byte;
            }
            parse(&input);
            parse(&input[..end.index(input.len())]);
            Ok(())
        });
        result.expect(name);
    }
}
