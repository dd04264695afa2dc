# The checks that a change must pass, and the tests on other systems.
name: test
on: [push, pull_request]
permissions:
  contents: read
# A newer clippy has new warnings, which the checks deny.
env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      # The checks compile the previous release's examples.
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      - run: .ci/run

  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04-arm, macos-latest]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      - run: cargo test --locked --no-fail-fast

  # Git's default on Windows is a clone without symbolic links, in which the demo must still build.
  windows:
    runs-on: windows-latest
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      - run: cargo run --locked -- demo
