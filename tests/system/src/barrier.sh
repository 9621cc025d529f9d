#!/bin/bash
# Takes the place of vp-worker in a test's region. barrier.rs fills in the address.

relay_requests() {
    while IFS= read -r request; do
        # The task waits until the test closes the connection. Without a barrier nobody listens, so
        # it begins at once.
        (printf '%s\n' "$request" >&0 && read -r _) 2>/dev/null <>/dev/tcp/HOST/PORT
        printf '%s\n' "$request"
    done
}

exec "$0.real" "$@" < <(relay_requests)
