# shellcheck shell=bash
# The oldest tools that build and run vp. Each function takes the binary that it should try.

# The tests give another directory, with the files of other computers.
ROOT=${VP_SYSTEM_ROOT:-}
# The PATH of an instance in a local region, without the directories of administrators.
export SYSTEM_PATH=$ROOT/usr/local/bin:$ROOT/usr/bin:/bin

MIN_PYTHON=3.11
MIN_JDK=17
# This version added the option -fps_mode.
MIN_FFMPEG=5.1

# is_at_least VERSION COMMAND...: compares the first version number that the command prints.
is_at_least() {
    local output
    output=$("${@:2}" 2>/dev/null) || return
    [[ $output =~ [0-9]+(\.[0-9]+)* ]] || return
    printf '%s\n' "$1" "${BASH_REMATCH[0]}" | sort --check=quiet --version-sort
}

has_rust() { is_at_least 1.95 "$1" --version; }
has_go() { is_at_least 1.26 "$1" version; }
has_jdk() { is_at_least $MIN_JDK "$1" -version; }
has_ffmpeg() { is_at_least $MIN_FFMPEG "$1" -version; }
has_micromamba() { is_at_least 2.0 "$1" --version; }
has_python() { is_at_least $MIN_PYTHON "$1" --version && "$1" -c 'import ensurepip' 2>/dev/null; }
