#!/bin/sh
# Fuzzes with coverage guidance on the stable toolchain.
#   fuzz/run.sh TARGET [SECONDS]    one target
#   fuzz/run.sh all [SECONDS]       every target, SECONDS each (default 60)
#   fuzz/run.sh login [SECONDS]     side by side, the parsers that run before a login; prints a table
# Inputs that reach new code are added to fuzz/corpus/TARGET, crashes to fuzz/artifacts.
# Before a commit, shrink the corpus: fuzz/run.sh TARGET minimize
set -eu
cd "$(dirname "$0")"
target=${1:?target, all or login}
seconds=${2:-60}

export RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing -Ccodegen-units=1"
triple=$(rustc -vV | sed -n 's/^host: //p')
# --target keeps these flags from build scripts.
cargo build --release --target "$triple"
fuzzer=${CARGO_TARGET_DIR:-target}/$triple/release/coronet-fuzz

one() {
    mkdir -p "corpus/$1" artifacts
    if [ "$seconds" = minimize ]; then
        mkdir -p "target/min/$1"
        CORONET_FUZZ_TARGET=$1 "$fuzzer" -merge=1 "target/min/$1" "corpus/$1"
        rm -r "corpus/$1" && mv "target/min/$1" "corpus/$1"
    else
        CORONET_FUZZ_TARGET=$1 "$fuzzer" -max_total_time="$seconds" -max_len=32768 \
            -rss_limit_mb=1024 -artifact_prefix="artifacts/$1-" -print_final_stats=1 "corpus/$1"
    fi
}

# Prints a row of the table. The output of libFuzzer goes to artifacts/TARGET.log.
summarize_run() {
    result=passed
    one "$1" 2>"artifacts/$1.log" || result=FAILED
    times >>"artifacts/$1.log"
    awk -v name="$1" -v result=$result '
        $3 == "cov:" { edges = $4 }
        /number_of_executed_units/ { runs = $2 }
        { split($0, time, /[ms] ?/) }
        END { printf "| %s | %s | %.0f | %s | %s |\n", name, runs,
            60 * (time[1] + time[3]) + time[2] + time[4], edges, result }' "artifacts/$1.log"
    [ $result = passed ]
}

if [ "$target" = login ]; then
    mkdir -p artifacts
    printf '| target | executions | CPU seconds | edges | result |\n|---|---|---|---|---|\n'
    pids=
    for name in tls_handshake certificate request_stream request_frame http_login resp_login \
        peer_stream peer_handshake; do
        summarize_run $name &
        pids="$pids $!"
    done
    status=0
    for pid in $pids; do wait "$pid" || status=1; done
    exit $status
elif [ "$target" = all ]; then
    for dir in corpus/*/; do one "$(basename "$dir")"; done
else
    one "$target"
fi
