# shellcheck shell=bash
# The steps of .ci/run. Programs are called by path: `cargo run` would resolve other features, and build again.

: "${scratch:?source .ci/runner.sh first}"
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# Copies of the programs, because each build replaces those in target/debug; one with the feature `sim`, with stubs.
programs=$target/programs
optimised=(--config .cargo/optimised.toml)
# Real nodes have to keep up with their timeouts under load. These tests use little of `sim` and `embed`.
real_build=(
    "${optimised[@]}" --config profile.dev.package.sim.opt-level=0 --config profile.dev.package.embed.opt-level=0
    --config profile.dev.package.simulator.opt-level=0
    -p client -p server -p gateway -p embed -p node -p posthaste
)
# The tests that the gate runs with I/O threads, which nodes have by default only from four cores on.
threaded_tests=(acknowledged_messages a_client_ crowds:: damage:: https:: membership:: pipeline:: secured:: topics:: work::)
# The tests that keep a core busy, or that have short timeouts. The others mostly wait, so more of them run at once.
busy_tests=(
    allocator:: backup:: certificates:: compact_calls::concurrent contract:: distance:: fake_cluster:: full:: leaps:: machines::
    overload:: processes:: quorum_recovery_ignores terminal:: the_demo_ time::
)
waiting_tests=("--test-threads=$((2 * $(nproc)))" "${busy_tests[@]/#/--skip=}" "${threaded_tests[@]/#/--skip=}")
PATH=$PATH:/usr/sbin

# ---- Helpers

# install_crate NAME VERSION: takes minutes, so only where that version is missing.
install_crate() {
    if [[ $(cargo "${1#cargo-}" --version 2>/dev/null) != *"$2" ]]; then
        cargo install --locked --quiet --debug --config profile.dev.debug=false --no-default-features \
            --target-dir "$scratch/$1" "$1@$2"
    fi
}

# with_tool NAME PACKAGE COMMAND...: takes the program NAME from that package of conda-forge if it is missing.
with_tool() {
    local PATH=$PATH:$target/$1/bin
    if ! command -v "$1" >/dev/null; then
        command -v micromamba >/dev/null || { not_checked "${*:3}: install $1" && return; }
        micromamba create --quiet --yes --channel conda-forge --prefix "$target/$1" "$2"
    fi
    "${@:3}"
}

# pytest skips the tests of containers for other users.
note_unless_root() { [ "$(id -u)" = 0 ] || not_checked "the tests of containers: they need root"; }

# Unpacks Debian's, as the step `alerts` does, since conda-forge has none.
with_promtool() {
    local PATH=$PATH:$target/promtool/usr/bin package
    for package in prometheus promtool; do
        command -v promtool >/dev/null || (
            mkdir -p "$target/promtool" && cd "$target/promtool" || exit
            apt-get download -qq "$package" || { apt-get update -qq && apt-get download -qq "$package"; }
            dpkg-deb --extract "$package"_*.deb .
        )
    done
    "$@"
}

with_helm() { with_tool helm kubernetes-helm=4.2.0 "$@"; }

cargo_deny() {
    install_crate cargo-deny 0.20.2
    cargo deny "$@"
}

# expect CONDITION COMMAND...: the command succeeds, and CONDITION holds for the JSON object `it` on its last line.
expect() {
    local condition=$1 output
    shift
    echo "+ $*"
    if ! output=$("$@"); then
        grep -v '"verdict":"ok"' <<<"$output" | head -n 20
        return 1
    fi
    tail -n 1 <<<"$output" | python3 -c "import json, sys; it = json.load(sys.stdin); print(it); assert $condition"
}

# demo FOLDER: three processes, of which the leader is killed amid sends; every message is counted.
demo() {
    expect 'it["sent"] == it["acked"] == it["received"] > 0 == it["lost"] == it["duplicated"] == it["out_of_order"]' \
        "$1/posthasted" demo --json
}

# sweep WORLD FIRST COUNT [OPTION...]: each seed that fails is printed with the command that replays it.
sweep() {
    expect "it['seeds'] == $3 and it['failed'] == []" "$programs/sim" run --world "$1" --seeds "$2..$(($2 + $3))" --json "${@:4}"
}

real_tests() {
    must_test cargo test --locked "${real_build[@]}" "$@"
}

simulated_tests() {
    must_test cargo test --locked --features sim "$@"
}

# ---- The gate

# Installs all system packages at once, since steps that run in parallel cannot share apt.
step_tools() {
    cargo fmt --version || rustup component add rustfmt
    cargo clippy --version || rustup component add clippy
    local need missing=()
    for need in g++ chromium tmux npm shellcheck nginx:nginx-light haproxy openssl ip:iproute2 faketime strace; do
        command -v "${need%:*}" >/dev/null || missing+=("${need#*:}")
    done
    python3 -c 'import ensurepip' || missing+=(python3-venv)
    if [ ${#missing[@]} -gt 0 ]; then
        if [ "$(id -u)" != 0 ]; then
            echo "install these packages first: apt-get install ${missing[*]}" >&2
            return 1
        fi
        apt-get update -qq
        apt-get install -y -qq --no-install-recommends "${missing[@]}"
    fi
    rustc --version
    python3 --version
    cargo fetch --locked --quiet
}

step_format() { cargo fmt --all --check; }

step_clippy() {
    cargo clippy --locked --workspace --all-targets -- -D warnings
    # The other runtime, and the other platform layer. The Python client has neither.
    cargo clippy --locked --workspace --exclude python --all-targets --features sim,server/portable -- -D warnings
}

step_scripts() {
    bash .ci/lint-scripts
    .ci/checks/ci-runner
}

step_allocators() { .ci/checks/allocators; }

# Whoever tests a state machine compiles neither a command line nor a model checker.
step_dependencies() {
    cargo tree --locked -p posthaste --no-default-features --features simulator -e normal --prefix none >"$scratch/crates"
    grep -q '^sim ' "$scratch/crates" && ! grep -E '^(clap|indicatif|stateright) ' "$scratch/crates"
}

step_real-build() {
    cargo test --locked "${real_build[@]}" --no-run
    install -D --target-directory "$programs" "$target"/debug/{node,posthaste,posthasted}
}

step_real-tests() {
    POSTHASTE_THREADS=2 real_tests --tests -- "${threaded_tests[@]}"
    real_tests --tests -- "${busy_tests[@]}" "${threaded_tests[@]/#/--skip=}"
    real_tests --tests -- "${waiting_tests[@]}"
    real_tests --doc
}

step_released-programs() { tests/compat/check-api "$programs"; }

step_released-data() { tests/compat/check "$programs"; }

step_demo() { POSTHASTE_THREADS=2 demo "$programs"; }

step_stock-clients() { CI=true POSTHASTE_PROGRAMS=$programs bash tests/clients/run protocols; }

step_sim-build() { cargo test --locked --features sim --no-run; }

# The README's test command.
step_sim-tests() { simulated_tests; }

# Fails if a queued message takes 64 bytes. An allocator counts, so the test build will do.
step_message-size() { MESSAGES=100000 cargo test --locked --features sim --bench memory; }

# The tests that the README's command skips or shortens, on an optimised simulator, which later steps use too.
step_long-tests() {
    simulated_tests "${optimised[@]}" --test suites --test cli
    install -D --target-directory "$programs" "$target/debug/sim"
}

# The world of processes runs among the real tests.
step_sweeps() {
    sweep lockstep 0 200
    sweep lockstep 7000000000 150
    sweep madsim 100 30
    sweep gateway 100 30
    sweep lockstep 100 80 --workload contract
    sweep lockstep 100 30 --workload liveness
    sweep madsim 0 20 --workload map
    sweep madsim 0 20 --workload locks
    sweep madsim 0 20 --workload volumes
    sweep madsim 0 40 --workload disasters
    sweep gateway 0 20 --workload tour
    "$programs/sim" explore --seed 0 --jobs 1 --runs 400 --no-shrink --corpus "$scratch/corpus"
}

# ---- The full tier: slow checks of behaviour, on the gate's builds

step_deployments() {
    note_unless_root
    CI=true POSTHASTE_PROGRAMS=$programs bash tests/clients/run deployments
}

# The package of the API server also has the controllers and the scheduler.
step_kubernetes() {
    note_unless_root
    with_promtool with_helm with_tool kubectl kubernetes-client=1.34.3 with_tool etcd etcd \
        with_tool kube-apiserver kubernetes-server=1.34.3 env CI=true "POSTHASTE_PROGRAMS=$programs" bash tests/clients/run kubernetes
}

step_console() { PROGRAMS=$programs bash tests/console/run; }

step_playground() { SIM=$programs/sim tests/playground/run; }

step_raft-core() { .ci/checks/raft-core; }

step_alerts() { CI=true POSTHASTE_PROGRAMS=$programs bash tests/monitoring/run; }

# Each real test with the setting that the gate did not give it.
step_other-threads() {
    POSTHASTE_THREADS=0 real_tests --test programs -- "${threaded_tests[@]}"
    POSTHASTE_THREADS=2 real_tests --test programs -- "${busy_tests[@]}" "${threaded_tests[@]/#/--skip=}"
    POSTHASTE_THREADS=2 real_tests --test programs -- "${waiting_tests[@]}"
}

step_upgrades() {
    real_tests --test programs -- upgrade:: --ignored --skip=measure --show-output | grep -vE '^[0-9]{4}-|^\{|^posthaste '
    sweep lockstep 3001000000 200
    sweep madsim 3001000000 60
}

step_interrupted-upgrades() { simulated_tests "${optimised[@]}" --test suites -- --ignored crash_points::upgrade::; }

step_corruption() {
    sweep lockstep 7000000150 850
    sweep madsim 7000000000 60
    sweep lockstep 7000000000 40 --workload contract
}

step_schedules() { sweep madsim 20 200 --workload schedules; }

step_volumes() {
    sweep madsim 20 280 --workload volumes
    sweep madsim 40 460 --workload disasters
}

step_embedded() { FAULTS=100 real_tests --test embed -- processes:: --show-output; }

step_typed-machines() {
    simulated_tests "${optimised[@]}" --test embed
    sweep madsim 20 280 --workload map
    sweep madsim 20 280 --workload locks
}

# The simulator's long unit tests. Optimising them would take longer than running them.
step_sim-unit-tests() { simulated_tests --lib -- --ignored; }

step_durability() {
    local tests=(intact_copies:: last_write:: slow_disks::)
    if unshare -rm true; then tests+=(disk_reserve::); else not_checked "a full tmpfs: there are no mount namespaces"; fi
    real_tests --test programs -- --ignored "${tests[@]}"
}

# Each test keeps both cores busy, and asks that its nodes stay ready, so nothing runs beside it.
step_overload() {
    local mib threads skipped=()
    for mib in 256 1024; do
        for threads in 0 4; do
            echo "+ $mib MiB, $threads I/O threads"
            OVERLOAD_MIB=$mib OVERLOAD_THREADS=$threads real_tests --test programs -- overload:: --include-ignored \
                "${skipped[@]}" --test-threads=1 --show-output | grep -vE '^[0-9]{4}-|^\{|^posthaste |^$'
        done
        # Filling a larger state takes minutes.
        skipped=(--skip=leases::)
    done
}

step_mutants() {
    expect 'it["found"] == it["mutants"] >= 5 and it["errors"] == 0 and it["control_failed"] == []' \
        "$programs/sim" mutants --short --json
}

# A few runs are behaviours of the specification, and that of a mutant is not.
step_specification() {
    local tools=sim/spec/node_modules/.bin mutant status=0
    npm ci --prefix sim/spec --ignore-scripts --no-audit --no-fund --loglevel=error
    "$tools/tsc" --project sim/spec
    "$tools/quint" test --backend typescript --max-samples 1 sim/spec/scenarios.qnt | tee "$scratch/scenarios"
    grep -qE '[1-9][0-9]* passing' "$scratch/scenarios"
    "$tools/quint" run --backend typescript --seed 1 --max-samples 3 --max-steps 100 --invariant safety --verbosity 1 sim/spec/environment.qnt
    expect 'it["traces"] == 20 and it["rejected"] == [] and it["actions"]["repairAfter"] > 0' \
        sim/spec/validate.js --sim "$programs/sim" 1..4 5000000000..5000000009 7000000000..7000000008
    mutant=$("$programs/sim" mutants --build commit-counts-the-leaders-undurable-entry | tail -n 1)
    sim/spec/validate.js --sim "$mutant" --until-failure 5000000000..5000000009 >"$scratch/rejected" || status=$?
    [ "$status" -eq 1 ] && grep 'is rejected by' "$scratch/rejected"
}

step_manual() { with_tool mdbook mdbook=0.5.2 docs/build; }

step_workflow() {
    with_tool actionlint actionlint=1.7.12 actionlint -verbose
    .ci/check-release
}

# On the oldest Python, and in part on the newest, which Django needs.
step_python() {
    CARGO_TARGET_DIR=$target PROFILE=dev client/python/tests/run
    CARGO_TARGET_DIR=$target PROFILE=dev PYTHON=python3.15 with_tool python3.15 python=3.15 with_tool pg_ctl postgresql \
        client/python/tests/run "$PWD/client/python" -k 'frameworks or lost_sends or environments or test_task_ or postgresql'
}

# ---- The packaging tier: other builds

step_licences() { cargo_deny --offline check licenses bans sources; }

# The platform layer of macOS, on Linux: the tests of disks, clocks, memory and pipes.
step_portable() {
    real_tests --features server/portable --lib --bins --test programs -- \
        platform:: disk:: directory:: damage:: ownership:: time:: memory:: full:: allocator:: outlet:: shell::receive:: the_demo_
}

step_platforms() { .ci/checks/platforms; }

step_allocator-link() { .ci/checks/allocators link; }

step_your-app() { POSTHASTED=$programs/posthasted bash .ci/checks/your-app; }

step_tutorial() { POSTHASTE_PROGRAMS=$programs node/embed/tutorial packaged; }

step_rustdoc() { node/package/check-crates; }

step_readme() { .ci/checks/readme; }

step_packages() { node/package/check; }

# The programs of the packages. Half a million messages have to survive `kill -9` of their node, with their bodies on
# disk, once, and not in memory.
step_release-build() {
    local release=$target/packaging/release
    [ -x "$release/posthasted" ] || { echo "run the step 'packages' first" >&2 && return 1; }
    demo "$release"
    expect 'it["disk_bytes_per_message"] < 1.25 * it["payload"] and it["restarted_bytes_per_message"] < 96' \
        "$release/posthasted" bench backlog --messages 500000 --json
}

# The comparison program passes its lints and tests, and runs each load against Posthaste.
step_peerbench() {
    local manifest=(--manifest-path tests/peers/Cargo.toml) options=(--locked --target-dir "$target/peers")
    cargo fmt "${manifest[@]}" --check
    with_tool protoc libprotobuf cargo clippy "${manifest[@]}" "${options[@]}" --all-targets --features etcd -- -D warnings
    POSTHASTED=$programs/posthasted must_test cargo test "${manifest[@]}" "${options[@]}"
}

# The comparison of consensus cores passes its lints, and in each of its rows the replicas agree.
step_peer-cores() {
    local manifest=(--manifest-path tests/peers/cores/Cargo.toml) options=(--locked --target-dir "$target/peer-cores")
    cargo fmt "${manifest[@]}" --check
    cargo clippy "${manifest[@]}" "${options[@]}" -- -D warnings
    cargo run "${manifest[@]}" "${options[@]}" -- --quick
}

step_fuzz() { FUZZ_SEED=1 bash fuzz/smoke 10; }

# ---- In no tier

# For a release. The archive has a copy of the alerts, to which the chart's folder only links.
step_chart() { with_helm helm package node/package/chart --destination "$target/packages"; }

# Downloads the RustSec database, so its verdict can change without a commit.
step_advisories() { cargo_deny check advisories; }
