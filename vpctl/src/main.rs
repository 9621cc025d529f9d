//! The `vpctl` binary. Its code is in the library, which the documentation's generator also uses.

fn main() -> std::process::ExitCode {
    vpctl::run()
}
