# shellcheck shell=bash
# Runs steps, which are functions named `step_NAME`, and prints their times at the end. Stops at the first failure.

scratch=$(mktemp -d)
lanes=()

finish() {
    local status=$? lane
    for lane in "${lanes[@]}"; do
        kill -- "-$lane" 2>/dev/null || true
    done
    # Lanes that were cut off have not shown their output yet.
    cat "$scratch"/lane-* 2>/dev/null || true
    printf '\n==== steps\n'
    cat "$scratch/summary" 2>/dev/null || true
    if [ "$status" -eq 0 ]; then
        printf '\nCI passed in %d s.\n' "$SECONDS"
    else
        cat "$scratch"/unfinished-* 2>/dev/null || true
        printf '\nCI FAILED (exit code %d) after %d s.\n' "$status" "$SECONDS"
    fi
    rm -rf "$scratch"
    exit "$status"
}
trap finish EXIT
# Cut off, it has not passed.
trap 'exit 130' INT
trap 'exit 143' TERM

# not_checked TEXT: says here and in the summary that a check could not run.
not_checked() {
    echo "NOT CHECKED: $*" | tee -a "$scratch/summary"
}

# in_order STEP...: never call it in a condition, where Bash would ignore failures inside the steps.
in_order() {
    local step began
    for step; do
        if ! declare -F "step_$step" >/dev/null; then
            echo "unknown step '$step'; give 'full', or any of: $(compgen -A function step_ | cut -d_ -f2- | xargs)" >&2
            exit 2
        fi
    done
    for step; do
        began=$SECONDS
        printf '\n==== %s\n' "$step"
        echo " FAILED  $step; repeat it with: .ci/run $step" >"$scratch/unfinished-$step"
        "step_$step" </dev/null
        rm "$scratch/unfinished-$step"
        printf '%5d s  %s (from %d s)\n' $((SECONDS - began)) "$step" "$began" >>"$scratch/summary"
    done
}

# in_parallel LANE... [--low-priority LANE...]: runs all lanes to their ends. A lane is a list of steps.
in_parallel() {
    local lane steps is_low=false status=0
    printf '\n==== in parallel: %s\n' "$*"
    # Job control gives each lane a process group, and keeps it from ignoring SIGINT, which tests send.
    set -m
    for lane; do
        if [ "$lane" = --low-priority ]; then
            is_low=true
            continue
        fi
        read -ra steps <<<"$lane"
        (
            set +m
            exec >"$scratch/lane-$BASHPID" 2>&1
            if $is_low; then renice 19 -p "$BASHPID" >/dev/null; fi
            in_order "${steps[@]}"
        ) &
        lanes+=($!)
    done
    set +m
    for lane in "${lanes[@]}"; do
        if wait "$lane"; then
            cat "$scratch/lane-$lane"
            rm "$scratch/lane-$lane"
        else
            # `finish` prints its output, last of all.
            status=$?
        fi
    done
    lanes=()
    return "$status"
}
