# The checks that are too slow for every change.
name: weekly
on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:
permissions:
  contents: read
# A newer clippy has new warnings, which the checks deny.
env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  full:
    runs-on: ubuntu-24.04
    steps:
      # The upgrade needs the previous release's source.
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      # Ubuntu denies user namespaces by default, and some tests need them.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The builds need more disk space than a runner promises.
      - run: sudo rm -rf "$ANDROID_HOME"
      - run: .ci/full
      # A seed does not reproduce a failure of the load test, so its history is the only evidence.
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: failures
          path: failures
          if-no-files-found: ignore

  long-tests:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04-arm, macos-latest]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      # Exit code 3 means that the machine lacks what some tests need.
      - run: cargo xtask ignored || [ $? = 3 ]

  simulated-upgrades:
    runs-on: ubuntu-24.04
    steps:
      # The simulation of upgrades needs the first release's source.
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      - run: cargo xtask upgrades --seeds 0..20

  platforms:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile default
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends qemu-user wine wine64
      - run: cargo xtask platforms
