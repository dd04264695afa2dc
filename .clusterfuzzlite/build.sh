#!/usr/bin/env bash
# Builds all fuzz targets for ClusterFuzzLite, and puts them into $OUT with their seeds.
set -euo pipefail

# The targets rely on debug assertions and overflow checks.
cargo fuzz build --release --debug-assertions

for source in fuzz/*/src/bin/*.rs; do
    target=$(basename "$source" .rs)
    cp "fuzz/target/x86_64-unknown-linux-gnu/release/$target" "$OUT/"

    seeds=fuzz/corpus/$target/seeds
    if [ -d "$seeds" ]; then
        zip -qjr "$OUT/${target}_seed_corpus.zip" "$seeds"
    fi
done
