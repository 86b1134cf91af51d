# What .ci/run and .ci/full share.
cd "$(dirname "$0")/.."
export CI=true
exec </dev/null

step() {
    echo "== $1"
    began=$(date +%s)
    shift
    "$@"
    echo "== done in $(($(date +%s) - began)) s"
}

# Run a command without this machine's variables, except those that find programs and reach the package index. CI=true is
# our own: with it, Hypothesis tries the same examples in every run. NAME=VALUE before the command adds others.
bare() {
    for name in $(awk 'BEGIN { for (name in ENVIRON) print name }'); do
        case $name in
        PATH | HOME | GOSSAMER_OUTCOMES | PIP_* | UV_* | *_PROXY | *_proxy | SSL_CERT_FILE | SSL_CERT_DIR | REQUESTS_CA_BUNDLE | CURL_CA_BUNDLE)
            set -- "$name=$(printenv "$name")" "$@"
            ;;
        esac
    done
    env -i CI=true "$@"
}
