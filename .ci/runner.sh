# shellcheck shell=bash
# Runs steps, which are functions named `step_NAME`, and prints their wall-clock and CPU times at the end.

scratch=$(mktemp -d)
lanes=()
# Whether later steps still run after a failure.
keeps_going=false

# cpu_seconds: sets `cpu` to the CPU time of this shell's finished descendants. In a subshell it would count from zero.
cpu_seconds() {
    local file=$scratch/times-$BASHPID
    LC_ALL=C times >"$file"
    cpu=$(LC_ALL=C awk -F '[ms ]+' 'END { printf "%.0f", 60 * ($1 + $3) + $2 + $4 }' "$file")
}

finish() {
    local status=$? lane cpu
    for lane in "${lanes[@]}"; do
        kill -- "-$lane" 2>/dev/null || true
    done
    # Lanes that were cut off have not shown their output yet.
    cat "$scratch"/lane-* 2>/dev/null || true
    printf '\n==== steps\n'
    cat "$scratch/summary" 2>/dev/null || true
    if cat "$scratch"/unfinished-* 2>/dev/null && [ "$status" -eq 0 ]; then
        status=1
    fi
    cpu_seconds
    if [ "$status" -eq 0 ]; then
        printf '\nCI passed in %d s, with %d CPU seconds.\n' "$SECONDS" "$cpu"
    else
        printf '\nCI FAILED (exit code %d) after %d s, with %d CPU seconds.\n' "$status" "$SECONDS" "$cpu"
    fi
    rm -rf "$scratch"
    exit "$status"
}
trap finish EXIT
# Cut off, it has not passed.
trap 'exit 130' INT
trap 'exit 143' TERM

# not_checked TEXT: says here and in the summary that a check could not run. In a workflow, that is a failure.
not_checked() {
    echo "NOT CHECKED: $*" | tee -a "$scratch/summary"
    [ "${GITHUB_ACTIONS:-}" != true ] || exit 1
}

# must_test COMMAND... [-- FILTER...]: runs a `cargo test`, and fails if it runs no test, or none that matches one of the filters.
must_test() {
    local log=$scratch/tests-$BASHPID word is_filter=false
    "$@" | tee "$log"
    grep -qE '^test result: ok\. [1-9]' "$log" || { echo "no test ran in: $*" >&2 && return 1; }
    for word; do
        if $is_filter && [[ $word != -* ]] && ! grep -qP "test (?=\S*\Q$word\E)\S+( - should panic)? \.\.\. (?!ignored)" "$log"; then
            echo "no test that ran matches the filter '$word'" >&2
            return 1
        fi
        [ "$word" != -- ] || is_filter=true
    done
}

# in_order STEP...: never call it in a condition, where Bash would ignore failures inside the steps.
in_order() {
    local step began status cpu cpu_before
    for step; do
        if ! declare -F "step_$step" >/dev/null; then
            echo "unknown step '$step'; give 'full', 'packaging', 'all', or any of: $(compgen -A function step_ | cut -d_ -f2- | xargs)" >&2
            exit 2
        fi
    done
    for step; do
        began=$SECONDS
        printf '\n==== %s\n' "$step"
        echo " FAILED  $step; repeat it with: .ci/run $step" >"$scratch/unfinished-$step"
        cpu_seconds
        cpu_before=$cpu
        set +e
        (
            set -e
            "step_$step"
        ) </dev/null
        status=$?
        set -e
        cpu_seconds
        printf '%5d s %5d CPU s  %s (from %d s)\n' $((SECONDS - began)) $((cpu - cpu_before)) "$step" "$began" >>"$scratch/summary"
        if [ "$status" -eq 0 ]; then
            rm "$scratch/unfinished-$step"
        elif ! $keeps_going; then
            exit "$status"
        fi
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
