# The base is a local tag, so that you choose the registry. Set IMAGE to the builder image from
# ClusterFuzzLite's page "Integrating a Rust project", and run this before the build step:
#
#     docker pull "$IMAGE" && docker tag "$IMAGE" base-builder-rust
#
# ClusterFuzzLite supports only the sanitizer `address` for Rust.
FROM base-builder-rust
COPY . $SRC/holm
COPY .clusterfuzzlite/build.sh $SRC/
WORKDIR $SRC/holm
