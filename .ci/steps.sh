# What .ci/run, .ci/full, .ci/stage and .ci/install-3.14 share.
cd "$(dirname "$0")/.."
export CI=true
exec </dev/null

SKIPPED=77 # the exit status of a stage that cannot run on this machine

step() {
    echo "== $1"
    began=$(date +%s)
    shift
    "$@"
    echo "== done in $(($(date +%s) - began)) s"
}

# Run a command without this machine's variables, except those that find programs and reach the package index. CI=true is
# our own: with it, Hypothesis tries the same examples in every run. NAME=VALUE before the command adds others.
bare() (
    for name in $(awk 'BEGIN { for (name in ENVIRON) print name }'); do
        case $name in
        PATH | HOME | PIP_* | UV_* | *_PROXY | *_proxy | SSL_CERT_FILE | SSL_CERT_DIR | REQUESTS_CA_BUNDLE | CURL_CA_BUNDLE)
            set -- "$name=$(printenv "$name")" "$@"
            ;;
        esac
    done
    exec env -i CI=true "$@"
)

make_work_folder() {
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    trap 'exit 143' INT TERM
    chmod o+x "$work" # servers run as other users
}

# The Makefile prefers uv, which installs in seconds.
use_uv() {
    if ! .venv-uv/bin/uv --version >/dev/null 2>&1; then
        python3.15 -m venv --clear .venv-uv
        .venv-uv/bin/pip install --quiet --disable-pip-version-check uv
    fi
    PATH="$PATH:$PWD/.venv-uv/bin"
}

use_simulated_servers() { # FOLDER [NAME…]; the programs behind Postgres() and Redis(), and those others
    servers=$1/servers
    shift
    .ci/install-services "$servers" redis postgres "$@"
    PATH="$servers/bin:$PATH"
}
