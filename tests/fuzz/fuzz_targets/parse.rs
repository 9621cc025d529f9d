//! Runs the target that `VP_FUZZ_TARGET` names under libFuzzer. All targets share one binary,
//! because linking the daemons once for each of them would take longer than fuzzing them.
#![no_main]

use std::sync::LazyLock;

use vp_fuzz::{Parser, list_targets};

static PARSER: LazyLock<Parser> = LazyLock::new(|| {
    let chosen = std::env::var("VP_FUZZ_TARGET").expect("VP_FUZZ_TARGET is not set");
    let target = list_targets().into_iter().find(|(name, _)| *name == chosen);
    let (_, parser) = target.expect("VP_FUZZ_TARGET names no target");
    parser
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    PARSER(input);
});
