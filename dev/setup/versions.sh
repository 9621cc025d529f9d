# shellcheck shell=bash
# The oldest tools that build and run vp, and the checks for them.

# The tests give another directory, with the files of other computers.
ROOT=${VP_SYSTEM_ROOT:-}
# Where an instance of a local region finds what is no component.
export SYSTEM_PATH=$ROOT/usr/local/bin:$ROOT/usr/bin:/bin

# This version added the option -fps_mode.
MIN_FFMPEG=5.1

# is_at_least VERSION COMMAND...: compares the first version number that the command prints.
is_at_least() {
    local output
    output=$("${@:2}" 2>/dev/null) || return
    [[ $output =~ [0-9]+(\.[0-9]+)* ]] || return
    printf '%s\n' "$1" "${BASH_REMATCH[0]}" | sort --check=quiet --version-sort
}

has_ffmpeg() { is_at_least $MIN_FFMPEG "$1" -version; }
has_micromamba() { is_at_least 2.0 micromamba --version; }

# list_missing_toolchains PURPOSE...: prints a line for each that is missing or too old.
list_missing_toolchains() {
    is_at_least 1.100 cargo --version || echo "Rust 1.100 (rustup toolchain install)"
    is_at_least 3.14 python3 --version || echo "Python 3.14 (pyenv needs exactly this)"
    [[ " $* " = *" region "* ]] || return 0

    is_at_least 1.27 go version || echo "Go 1.27"
    is_at_least 25 javac -version || echo "JDK 25"
    is_at_least 3.10 mvn --batch-mode --version || echo "Maven 3.10"
}
