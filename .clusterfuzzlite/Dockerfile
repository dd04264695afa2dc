# A local tag for OSS-Fuzz's Rust builder image: see "ClusterFuzzLite" in fuzz/README.md.
FROM base-builder-rust
COPY . $SRC/holm
COPY .clusterfuzzlite/build.sh $SRC/
WORKDIR $SRC/holm
