# Checks the tools, disk space and memory that ami/setup needs, and installs missing Debian
# packages.
# Sourced; uses the variable cache.

# packages_of PURPOSE: the Debian packages, each with a program or file that exists if it is
# installed.
packages_of() {
    echo "gcc gcc" "g++ g++" "make make" "pkg-config pkg-config" "curl curl" "protobuf-compiler protoc" "zlib1g-dev /usr/include/zlib.h" |
        xargs -n 2
    [[ $1 = lint || $1 = chaos ]] || echo "ffmpeg ffmpeg" "maven mvn" | xargs -n 2
    [[ $1 = chaos || $1 = image ]] || echo "npm npm"
    [ "$1" != test ] || echo "chromium chromium"
    [ "$1" != image ] || echo "mmdebstrap mmdebstrap" "systemd-container systemd-nspawn" "iproute2 ip" | xargs -n 2
}

# at_least FOUND WANTED: succeeds if version FOUND is WANTED or newer.
at_least() { [ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1)" = "$2" ]; }

# tool NAME WANTED FOUND HOW: adds a message to `missing` if the tool is missing (FOUND is empty) or
# too old.
tool() {
    if [ -z "$3" ]; then
        missing+=("$1 $2 or newer is not installed. $4")
    elif ! at_least "$3" "$2"; then
        missing+=("$1 is $3; $2 or newer is needed. $4")
    fi
}

# version PATTERN COMMAND...: the version in the first match of PATTERN in the command's output, or
# nothing.
version() {
    local pattern=$1
    shift
    command -v "$1" >/dev/null || return 0
    "$@" 2>&1 | grep -oE "$pattern" | head -n 1 | grep -oE '[0-9]+(\.[0-9]+)*' || true
}

# check_tools PURPOSE: if tools are missing or too old, lists all of them with how to install them,
# and exits.
check_tools() {
    missing=()
    local rust="Get it with rustup (https://rustup.rs), then 'rustup update stable'."
    tool rustc 1.95 "$(version 'rustc [0-9.]+' rustc --version)" "$rust"
    tool cargo 1.95 "$(version 'cargo [0-9.]+' cargo --version)" "$rust"
    tool python3 3.11 "$(version 'Python [0-9.]+' python3 --version)" "Debian 12: apt-get install python3 python3-venv."
    if command -v python3 >/dev/null && ! python3 -c 'import ensurepip, venv' 2>/dev/null; then
        missing+=("python3 cannot create virtual environments. Debian 12: apt-get install python3-venv.")
    fi
    if [ "$1" = lint ]; then
        tool rustfmt 1.0 "$(version 'rustfmt [0-9.]+' rustfmt --version)" "rustup component add rustfmt."
        tool clippy 0.1 "$(version 'clippy [0-9.]+' cargo clippy --version)" "rustup component add clippy."
    elif [ "$1" != chaos ]; then
        # Only root builds Kubernetes, whose go.mod needs the newer one.
        local go=1.25
        [ "$(id -u)" != 0 ] || go=1.26.8
        tool go $go "$(version 'go[0-9.]+' go version)" "Get it from https://go.dev/dl and put its bin folder on the PATH."
        local jdk="Debian 12: apt-get install openjdk-17-jdk-headless."
        tool java 17 "$(version 'version "[0-9.]+' java -version)" "$jdk"
        tool javac 17 "$(version 'javac [0-9.]+' javac -version)" "$jdk"
        # install_packages installs it if it is missing.
        ! command -v mvn >/dev/null || tool mvn 3.8 "$(version 'Apache Maven [0-9.]+' mvn --version)" "Debian 12: apt-get install maven."
    fi
    [ ${#missing[@]} = 0 ] && return
    echo "setup: these tools are missing or too old; install them and run the same command again:" >&2
    printf '  - %s\n' "${missing[@]}" >&2
    exit 1
}

# check_room PURPOSE: exits if there is not enough disk space, or not enough memory for the largest
# crate.
check_room() {
    local free_mib memory_mib wanted_mib=3000
    [ "$1" = lint ] || { [ -e "$CARGO_TARGET_DIR/debug" ] || wanted_mib=16000; }
    free_mib=$(df --output=avail --block-size=1M "$cache" | tail -n 1)
    if [ "$free_mib" -lt "$wanted_mib" ]; then
        echo "setup: $cache has $free_mib MiB free; $wanted_mib MiB are needed. Free some space, or set another folder: VP_CACHE=DIR." >&2
        exit 1
    fi
    memory_mib=$(awk '/^(MemTotal|SwapTotal):/ { sum += $2 } END { print int(sum / 1024) }' /proc/meminfo)
    if [ "$memory_mib" -lt 4000 ]; then
        echo "setup: this machine has $memory_mib MiB of memory and swap; the compiler needs 4000 MiB. Add swap." >&2
        exit 1
    fi
}

# install_packages PURPOSE: installs the missing packages with apt-get.
install_packages() {
    local package proof absent=() as=()
    while read -r package proof; do
        case $proof in
            /*) [ -e "$proof" ] || absent+=("$package") ;;
            *) command -v "$proof" >/dev/null || absent+=("$package") ;;
        esac
    done < <(packages_of "$1")
    [ ${#absent[@]} = 0 ] && return
    if [ "$(id -u)" != 0 ]; then
        command -v sudo >/dev/null || { echo "setup: missing packages: ${absent[*]}. Install them as root, then run this again." >&2; exit 1; }
        as=(sudo)
    fi
    command -v apt-get >/dev/null || { echo "setup: missing packages: ${absent[*]}. There is no apt-get: install them yourself, then run this again." >&2; exit 1; }
    echo "setup: installing packages: ${absent[*]}"
    # On a new machine, unattended upgrades may hold the lock for minutes.
    "${as[@]}" apt-get -o DPkg::Lock::Timeout=600 update -qq
    "${as[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get -o DPkg::Lock::Timeout=600 install -y -qq --no-install-recommends "${absent[@]}" >/dev/null
}
