# shellcheck shell=bash
# What `run` and `full` share. Each lists its steps in `steps`, and has a function `step-NAME` for each.

set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TERM_COLOR=never
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
PATH=$PATH:/usr/sbin:$PWD/target/tools/bin

# Incremental builds and small codegen units make an edit cheap and the first build costly. CI builds
# only once.
simulator=(--locked)
if [ -n "${CI:-}" ]; then
    export CARGO_INCREMENTAL=0
    simulator+=(--config profile.sim.codegen-units=1)
    simulator+=(--config profile.sim.package.holm-sim.codegen-units=1)
fi

# The examples depend on `holm` as a user's program does, so they are a separate workspace.
# Optimizing them would take longer than it saves.
examples=(--locked --manifest-path examples/Cargo.toml --config 'profile.dev.package."*".opt-level=0')

as_root=()
[ "$(id -u)" = 0 ] || as_root=(sudo)

# Installs the Debian packages that are missing, unless their programs come from elsewhere.
install-packages() {
    local package missing=()
    for package; do
        command -v "${package%-bin}" >/dev/null ||
            [ "$(dpkg-query -Wf '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] ||
            missing+=("$package")
    done
    [ ${#missing[@]} != 0 ] || return 0

    "${as_root[@]}" apt-get update -q >/dev/null
    "${as_root[@]}" apt-get install -yq --no-install-recommends "${missing[@]}" >/dev/null
}

# Installs programs from crates.io, or their builds from conda-forge, which save minutes.
install-tools() {
    ! type "$@" &>/dev/null || return 0

    local tools=$PWD/target/tools action=create
    [ ! -d "$tools/conda-meta" ] || action=install
    micromamba "$action" -yq -p "$tools" -c conda-forge "$@" >/dev/null ||
        cargo install --locked --root "$tools" "$@"
}

# Runs the named steps, or else all of them. A failed step does not prevent the later ones.
run-steps() {
    local name failed=()
    for name; do
        if ! declare -F "step-$name" >/dev/null; then
            echo "usage: $0 [STEP...], where the steps are: ${steps[*]}" >&2
            return 2
        fi
    done
    [ $# != 0 ] || set -- "${steps[@]}"

    # Bash ignores `set -e` in a command whose result is tested, so the test comes afterwards.
    set +e
    for name; do
        echo "== $name"
        TIMEFORMAT="== $name took %0R s, at %P %% of a core"
        time (
            set -e
            "step-$name"
        )
        [ $? = 0 ] || failed+=("$name")
    done

    echo "== all steps took $SECONDS s"
    if [ ${#failed[@]} != 0 ]; then
        echo "== FAILED; to repeat: $0 ${failed[*]}"
        return 1
    fi
}
