# Checks a tag such as v0.2.0, builds its binaries, and attaches them to a draft release.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
# A newer clippy has new warnings, which the checks deny.
env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  checks:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The builds need more disk space than a runner promises.
      - run: sudo rm -rf "$ANDROID_HOME"
      - run: .ci/run
      - run: .ci/full

  build:
    strategy:
      matrix:
        include:
          - os: ubuntu-24.04
            binaries: linux-amd64 linux-arm64 linux-arm
            native: linux-amd64
          - os: macos-latest
            binaries: macos-arm64 macos-amd64
            native: macos-arm64
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      - run: cargo xtask dist ${{ matrix.binaries }}
      - name: The tag names the version
        run: test "v$(target/dist/holm-${{ matrix.native }} --version | cut -d ' ' -f 2)" = "$GITHUB_REF_NAME"
      - run: target/dist/holm-${{ matrix.native }} demo
      - run: target/dist/holm-sim-${{ matrix.native }} check --seeds 0..20 -- python3 sim/examples/raft.py
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.os }}
          path: target/dist

  publish:
    needs: [checks, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true
      - run: sha256sum --check holm-*.sha256
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --repo "$GITHUB_REPOSITORY" holm-*
        env:
          GH_TOKEN: ${{ github.token }}
