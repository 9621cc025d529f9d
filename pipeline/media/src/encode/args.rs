//! Builds command lines as lists, so that no argument is ever split or quoted.

/// The arguments of a command, without the name of the binary.
pub(crate) type Args = Vec<String>;

/// Builds [`Args`] from values of any types that implement `Display`: `args!["-crf", 23]`.
macro_rules! args {
    ($($argument:expr),* $(,)?) => {
        vec![$($argument.to_string()),*]
    };
}

pub(crate) use args;
