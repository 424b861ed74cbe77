#!/bin/bash
# Builds what is shipped, into target/packages: coronet, coronet-sim and coronetd, the Debian package,
# and their checksums. All get link-time optimization. coronetd is built twice: with counters, which
# train.sh fills, and then for the profile that they give.
#
# Needs binutils, curl, cargo-deb (`cargo install cargo-deb`) and the llvm-profdata of rustc's LLVM
# (`rustup component add llvm-tools`, or any such program on PATH or in LLVM_PROFDATA).
#
#   tools/deploy/build.sh [ARGUMENTS OF CARGO DEB]
#   BIN=DIR tools/deploy/build.sh      packages the programs in DIR instead of building them
set -euo pipefail

# That of Debian 12.
readonly MAX_GLIBC=2.36
# [package.metadata.deb] in tools/Cargo.toml names both directories.
readonly OUT=target/packages
readonly GENERATED=target/package-assets
readonly PROFILES=target/pgo

fail() {
    echo "build.sh: $*" >&2
    exit 1
}

# libgcc_s is a dependency of Debian's glibc.
check_libraries() {
    local program=$1 headers others newest
    headers=$(objdump --private-headers "$program")
    others=$(awk '$1 == "NEEDED" && $2 !~ /^(lib(c|m|dl|rt|pthread|gcc_s)\.|ld-linux)/ { print $2 }' \
        <<<"$headers")
    [[ -z $others ]] || fail "$program needs $others: link it statically"
    newest=$(grep -o 'GLIBC_[0-9][0-9.]*' <<<"$headers GLIBC_$MAX_GLIBC" | sort -V | tail -n 1)
    [[ $newest == "GLIBC_$MAX_GLIBC" ]] ||
        fail "$program needs $newest, the limit is $MAX_GLIBC: build it on Debian 12"
}

# The format of raw profiles changes between major versions of LLVM.
find_profdata() {
    local major candidate
    major=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    for candidate in "${LLVM_PROFDATA:-}" "$(rustc --print target-libdir)/../bin/llvm-profdata" \
        "llvm-profdata-$major" llvm-profdata; do
        if [[ $("$candidate" --version 2>/dev/null) == *"version $major."* ]]; then
            echo "$candidate"
            return
        fi
    done
    fail "llvm-profdata $major is missing: run rustup component add llvm-tools, or install" \
        "llvm-$major (Debian) or llvm-tools=$major (conda-forge)"
}

# Builds the program $1 with the further flags $2 of rustc, and copies it to target/dist.
# With --target the flags do not reach build scripts and macros.
build_program() {
    local host
    host=$(rustc --print host-tuple)
    RUSTFLAGS="${RUSTFLAGS:-} ${2:-}" cargo build --locked --profile dist --target-dir target \
        --target "$host" --bin "$1"
    install -D "target/$host/dist/$1" "target/dist/$1"
}

build_programs() {
    local profdata profile
    profdata=$(find_profdata)
    command -v curl >/dev/null || fail "curl is missing: install it"
    build_program coronet
    build_program coronet-sim
    build_program coronetd -Cprofile-generate
    rm -rf "$PROFILES"
    mkdir -p "$PROFILES/data"
    # /tmp may lack direct I/O.
    LLVM_PROFILE_FILE=$PWD/$PROFILES/%p.profraw TMPDIR=$PWD/$PROFILES/data \
        tools/deploy/train.sh target/dist/coronetd target/dist/coronet
    rm target/dist/coronetd
    "$profdata" merge --output "$PROFILES/coronetd.profdata" "$PROFILES"/*.profraw
    # Cargo rebuilds a dependency when its flags change, not when a file that they name does.
    profile=$PWD/$PROFILES/$(sha256sum <"$PROFILES/coronetd.profdata" | cut -c 1-16).profdata
    mv "$PROFILES/coronetd.profdata" "$profile"
    build_program coronetd "-Cprofile-use=$profile"
}

generate_assets() {
    "$OUT/coronetd" example-config | sed 's/^#data_dir =/data_dir =/' >"$GENERATED/coronet.toml"
    "$OUT/coronetd" check-config "$GENERATED/coronet.toml" >/dev/null
    for shell in bash zsh fish; do
        "$OUT/coronet" completions "$shell" >"$GENERATED/completions.$shell"
    done
    "$OUT/coronet" man "$GENERATED/man" 2>/dev/null
    gzip --best --no-name "$GENERATED"/man/*.1
}

bin=${BIN:+$(realpath "$BIN")}
cd "$(dirname "$0")/../.."
cargo deb --version >/dev/null 2>&1 || fail "cargo-deb is missing: run cargo install cargo-deb"
[[ $bin != "$(realpath -m "$OUT")" ]] || fail "BIN is $OUT, which is emptied: copy it elsewhere"
if [[ -z $bin ]]; then
    build_programs
    bin=target/dist
fi

rm -rf "$OUT" "$GENERATED"
mkdir -p "$OUT" "$GENERATED"
for program in coronet coronet-sim coronetd; do
    # Symbols stay, for backtraces and profiles.
    strip --strip-debug -o "$OUT/$program" "$bin/$program"
    check_libraries "$OUT/$program"
done
generate_assets
cargo deb --package coronet-tools --quiet --no-build --no-strip --output "$OUT/" "$@"
(cd "$OUT" && sha256sum coronet* >SHA256SUMS)
ls "$OUT"/*
