//! Mutates valid inputs. The same seed gives the same input.

use vp_testkit::random::Random;

/// Longest input, bytes.
const LONGEST: usize = 8192;
/// Bytes at which lengths and signs go wrong.
const EDGES: &[u8] = b"\x00\x01\x7F\x80\x81\xFE\xFF\n";
/// Text that has a meaning for parsers, separated by `|`.
const TEXTS: &str = r#"{|}|[|]|"|'|: |- |null|-1|18446744073709551616|1e999|%|&a *a|{{|💣"#;

/// Random bytes one time in sixteen, otherwise an input of the corpus after a few changes.
pub fn input(seed: u64, corpus: &[Vec<u8>]) -> Vec<u8> {
    let random = &mut Random::new(seed);
    if random.below(16) == 0 {
        return (0..random.below(300)).map(|_| random.draw() as u8).collect();
    }
    let mut input = random.pick(corpus).clone();
    for _ in 0..1 + random.below(6) {
        change(random, &mut input, corpus);
        input.truncate(LONGEST);
    }
    input
}

fn change(random: &mut Random, input: &mut Vec<u8>, corpus: &[Vec<u8>]) {
    let at = random.index(input.len());
    let end = (at + random.index(32)).min(input.len());
    let new: Vec<u8> = match random.index(8) {
        0 => return input.truncate(at),
        1 => vec![random.draw() as u8],
        2 => vec![*random.pick(EDGES)],
        3 => input.get(at).map(|byte| byte ^ (1 << random.index(8))).into_iter().collect(),
        4 => TEXTS.split('|').nth(random.index(16)).unwrap().into(),
        5 => input[at..end].repeat(random.index(40)),
        6 => {
            let other = random.pick(corpus);
            other[random.index(other.len())..].iter().copied().take(random.index(64)).collect()
        }
        _ => (random.draw() as u32 >> random.index(32)).to_be_bytes().into(), // a length
    };
    // Inserted, instead of as many bytes, or instead of a random number of bytes.
    let replaced = [at, at + new.len(), end][random.index(3)].min(input.len());
    input.splice(at..replaced, new);
}
