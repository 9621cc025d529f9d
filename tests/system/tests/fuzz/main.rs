//! Fuzz tests: no input makes a parser of external input panic.
//!
//! The inputs are mutations of a corpus (`tests/fuzz-corpus/PARSER/`, one valid input in each file)
//! and random bytes. A seed decides each input, and a failure names its seed. `VP_FUZZ_INPUTS` is
//! the number of inputs for each parser, `VP_FUZZ_SEED` the first seed, `VP_FUZZ_ONLY` a part of
//! the names of the parsers.
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod mutate;
mod parsers;

use std::env;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use parsers::PARSERS;

fn corpus(parser: &str) -> Vec<Vec<u8>> {
    let directory = format!("{}/../fuzz-corpus/{parser}", env!("CARGO_MANIFEST_DIR"));
    let mut paths: Vec<_> =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.into_iter().map(|path| fs::read(path).unwrap()).collect()
}

fn number(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap())
}

#[test]
fn no_parser_panics_whatever_it_is_given() {
    let inputs = number("VP_FUZZ_INPUTS", vp_testkit::rounds(2_000, 20_000));
    let first = number("VP_FUZZ_SEED", 1);
    let only = env::var("VP_FUZZ_ONLY").unwrap_or_default();
    let parsers = Mutex::new(PARSERS.iter().filter(|(name, _)| name.contains(&only)));
    let worker = || {
        loop {
            let next = parsers.lock().unwrap().next();
            let Some((name, parse)) = next else { return };
            let corpus = corpus(name);
            for seed in first..first + inputs {
                let input = mutate::input(seed, &corpus);
                let parsed = catch_unwind(AssertUnwindSafe(|| parse(&input)));
                assert!(parsed.is_ok(), "{name}, seed {seed}: {}", input.escape_ascii());
            }
            println!("{name}: {inputs} inputs");
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(worker);
        scope.spawn(worker);
    });
}

/// Also shows that files and messages of earlier versions stay readable.
#[test]
fn every_file_of_the_corpus_is_accepted() {
    for (name, parse) in PARSERS {
        let corpus = corpus(name);
        assert!(!corpus.is_empty(), "{name}");
        for input in corpus {
            assert!(parse(&input), "{name}: {}", input.escape_ascii());
        }
    }
}
