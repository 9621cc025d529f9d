# Runs the steps of ami/setup and ami/image: skips a step whose inputs have not changed, prints the
# progress, and writes the output of each step to a log. Sourced; uses the variables clone, cache,
# components, pins, started.

# fresh TARGET: makes an empty folder next to TARGET. `swap` later moves it to TARGET.
fresh() {
    local new
    new=$(dirname "$1")/.new-$(basename "$1")
    rm -rf "$new"
    mkdir -p "$new"
    printf '%s' "$new"
}

# swap NEW TARGET: replaces TARGET by NEW with two renames. Programs that run from the old folder
# keep their open files.
swap() {
    local old
    old=$(dirname "$2")/.old-$(basename "$2")
    rm -rf "$old"
    mkdir -p "$(dirname "$2")"
    if [ -e "$2" ]; then mv "$2" "$old"; fi
    mv "$1" "$2"
    rm -rf "$old"
}

# fingerprint COMMAND INPUT...: a hash of the input files, the command, and the function that it
# calls.
fingerprint() {
    local command=$1
    shift
    {
        echo "$command"
        declare -f "${command%% *}" environment jars || true
        (cd "$clone" && find "$@" -type f -print0 | LC_ALL=C sort --zero-terminated | xargs -0 sha256sum)
    } | sha256sum | cut -d' ' -f1
}

# say NAME TEXT: one line, with the time since the start.
say() { printf 'setup: %4d s  %-10s %s\n' $((SECONDS - started)) "$1" "$2"; }

# beat NAME LOG: prints the last line of the log every 30 s, to show that the step still runs.
beat() {
    while sleep 30; do say "$1" "... $(tail -n 1 "$2" | sed 's/^ *//' | cut -c 1-80)"; done
}

# always NAME COMMAND: runs the command and prints its result.
always() {
    local name=$1 command=$2 began=$SECONDS log=$cache/logs/setup-$1.log beating
    say "$name" "..."
    : >"$log"
    beat "$name" "$log" &
    beating=$!
    # A new shell, because callers use `||`: then bash ignores errexit in this function and in its
    # subshells.
    set +e
    bash -euo pipefail -O inherit_errexit \
        -c "$(declare -p clone cache components pins; declare -f)"$'\n'"$command" \
        >"$log" 2>&1 </dev/null
    local status=$?
    kill $(descendants $beating) $beating 2>/dev/null || true
    wait $beating 2>/dev/null || true
    set -e
    if [ $status -ne 0 ]; then
        say "$name" "FAILED after $((SECONDS - began)) s; the end of $log:"
        tail -n 30 "$log" | sed 's/^/    /'
        return 1
    fi
    say "$name" "done in $((SECONDS - began)) s"
}

# step NAME TARGET COMMAND INPUT...: runs the command unless TARGET exists and was made from the
# same inputs.
step() {
    local name=$1 target=$2 command=$3 stamp=$cache/stamps/$1 wanted
    shift 3
    wanted=$(fingerprint "$command" "$@")
    if [ -e "$target" ] && [ "$(cat "$stamp" 2>/dev/null)" = "$wanted" ]; then
        return
    fi
    always "$name" "$command" || exit 1
    echo "$wanted" >"$stamp"
}

# end_children: ends all processes that this script started.
end_children() {
    trap - INT TERM
    echo "setup: interrupted; the next run continues from here" >&2
    local pid
    for pid in $(descendants $$); do kill -TERM "$pid" 2>/dev/null || true; done
    wait || true
}

# descendants PID: all processes below PID, parents first.
descendants() {
    local child
    for child in $(ps -o pid= --ppid "$1"); do
        echo "$child"
        descendants "$child"
    done
}
