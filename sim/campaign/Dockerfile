# The image that kubernetes.yaml runs: only `holm-sim`, built with madsim. Build it from the
# workspace root:
#   docker build -f sim/campaign/Dockerfile -t "$HOLM_IMAGE" .
ARG RUST=rust:1.95-bookworm
FROM ${RUST} AS build
WORKDIR /holm
COPY . .
RUN cargo build --locked --release --config "build.rustflags=['--cfg','madsim']" -p holm-sim

FROM debian:bookworm-slim
COPY --from=build /holm/target/release/holm-sim /usr/local/bin/
USER 65534
ENTRYPOINT ["holm-sim"]
