#!/bin/bash
# Builds what is shipped, into target/packages: coronet and coronetd, the Debian package, and their
# checksums. Needs binutils and cargo-deb (`cargo install cargo-deb`).
#
#   tools/deploy/build.sh [ARGUMENTS OF CARGO DEB]
#   BIN=DIR tools/deploy/build.sh      packages the programs in DIR instead of building them
set -euo pipefail

# That of Debian 12.
readonly MAX_GLIBC=2.36
# [package.metadata.deb] in tools/Cargo.toml names both directories.
readonly OUT=target/packages
readonly GENERATED=target/package-assets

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
    cargo build --locked --profile dist --target-dir target --bin coronet --bin coronetd
    bin=target/dist
fi

rm -rf "$OUT" "$GENERATED"
mkdir -p "$OUT" "$GENERATED"
for program in coronet coronetd; do
    # Symbols stay, for backtraces and profiles.
    strip --strip-debug -o "$OUT/$program" "$bin/$program"
    check_libraries "$OUT/$program"
done
generate_assets
cargo deb --package coronet-tools --quiet --no-build --no-strip --output "$OUT/" "$@"
(cd "$OUT" && sha256sum coronet* >SHA256SUMS)
ls "$OUT"/*
