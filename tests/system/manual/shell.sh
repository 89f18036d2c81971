# Runs the script of $PAGE, and gives it the functions that run the page's commands and check their effects.
#
# script.rs starts this file as process 1 of new namespaces. It has put the page's commands in $WORK/commands and
# its code blocks in $WORK/block-*. A script names a command by a part of it, so the page's own text is what runs:
#
#     run 'member list'                  # runs the first command with these words; it must exit with 0
#     printed journal-3                  # its output matches this pattern
#     run '--to-txid' 4710 "$txid"       # replaces an example value first
set -eEuo pipefail
[ $$ = 1 ] || { echo 'this file must run in its own namespaces' >&2; exit 1; }
exec 2>&1 3>&1

# Seconds to wait for an event, and for the whole script.
PATIENCE=120
DEADLINE=540
OUT=$WORK/out
export PATH=$PROGRAMS:$PATH:/usr/sbin HOME=$WORK/home TMPDIR=$WORK/tmp LC_ALL=C.UTF-8
declare -A pids

show_logs() { tail -n 15 "$OUT" "$WORK"/logs/* >&3 || true; }

fail() {
    local frame=0
    echo "FAILED: $*" >&3
    while caller $((frame++)) >&3; do :; done
    exit 1
}

# pick PART [FROM TO]...: sets $picked to the page's command, and records it as run. A whole line wins over a part.
pick() {
    picked=$(grep -Fx -m1 -- "$1" "$WORK/commands" || grep -F -m1 -- "$1" "$WORK/commands") ||
        fail "the page has no command with '$1'"
    echo "$picked" >>"$WORK/ran"
    shift
    while (($#)); do
        [[ $picked == *"$1"* ]] || fail "'$picked' does not contain '$1'"
        picked=${picked//"$1"/"$2"}
        shift 2
    done
    echo "[$SECONDS s] $picked" >&3
}

# run PART [FROM TO]...: runs the page's command in this shell, so that its variables stay set.
run() {
    pick "$@"
    eval "$picked" >"$OUT" || fail "exit code $? from $picked"
}

# start NAME PART [FROM TO]...: runs the page's command in the background.
start() {
    pick "${@:2}"
    spawn "$1" bash -c "$picked"
}

# block PART [LANGUAGE]: prints the path of the page's first block that contains PART. The default is TOML.
block() {
    local found
    found=$(grep -Fl -- "$1" "$WORK"/block-*."${2:-toml}") || fail "the page has no block with '$1'"
    head -n 1 <<<"$found"
}

# spawn NAME COMMAND...: starts a process. Each NAME has its own /var/lib/redoubt, as if it were on its own host.
spawn() {
    mkdir -p "$WORK/disks/$1"
    unshare --mount sh -c 'mount --bind "$0" /var/lib/redoubt && exec "$@"' "$WORK/disks/$1" "${@:2}" \
        >>"$WORK/logs/$1" 2>&1 &
    pids[$1]=$!
}

# use_disk_of NAME: this shell sees that process's /var/lib/redoubt from now on.
use_disk_of() { mount --bind "$WORK/disks/$1" /var/lib/redoubt; }

# stop NAME...: sends SIGTERM, and expects exit code 0.
stop() {
    local name
    for name; do
        kill "${pids[$name]}"
        wait "${pids[$name]}" || fail "$name exited with code $?"
    done
}

# crash NAME...: sends SIGKILL. The process must have been running.
crash() {
    local name
    for name; do
        kill -9 "${pids[$name]}"
        wait "${pids[$name]}" 2>/dev/null || true
    done
}

# eventually COMMAND...: waits until the command succeeds.
eventually() {
    local end=$((SECONDS + PATIENCE))
    until "$@" >"$WORK/attempt" 2>&1; do
        ((SECONDS < end)) || fail "waited in vain for $*: $(cat "$WORK/attempt")"
        sleep 0.2
    done
}

# is EXPECTED COMMAND...: the command prints exactly this.
is() {
    local actual
    actual=$("${@:2}") && [ "$actual" = "$1" ] || { echo "${*:2} printed '$actual', not '$1'"; return 1; }
}

# says PATTERN COMMAND...: the command's output or error matches, whatever its exit code.
says() {
    local actual
    actual=$("${@:2}" 2>&1) || true
    grep -Eq -- "$1" <<<"$actual" || { echo "${*:2} printed '$actual', without '$1'"; return 1; }
}

refused() { ! "$@" >/dev/null; }
printed() { says "$1" cat "$OUT"; }
logged() { eventually grep -Eq -- "$2" "$WORK/logs/$1"; }

# Prints the time. Timestamps count milliseconds, so the pause gives the next write a later one.
now() { date -u +%FT%T.%3NZ && sleep 0.002; }

# Changes to /etc and /var/lib stay in this namespace, and an installed Redoubt is hidden.
mkdir "$WORK"/{home,tmp,logs,layers}
mount -t tmpfs tmpfs "$WORK/layers"
for dir in /etc /var/lib; do
    layer=$WORK/layers$dir
    mkdir -p "$layer"/{upper,work}
    mount -t overlay overlay -o "lowerdir=$dir,upperdir=$layer/upper,workdir=$layer/work" "$dir"
    mkdir -p "$dir/redoubt"
    mount -t tmpfs tmpfs "$dir/redoubt"
done
mount -t tmpfs tmpfs /run

# The manual's hosts are addresses of this namespace's loopback interface.
ip link set lo up
for address in 10.0.0.{1..9} 10.1.0.{3..5}; do ip address add "$address/32" dev lo; done

cd "$HOME"
touch "$OUT" "$WORK/ran"
trap 'fail "$BASH_COMMAND"' ERR
trap '[ $? = 0 ] || show_logs' EXIT
# A subshell does the work, so that this shell can end a script that hangs.
(
    source "${0%/*}/cluster.sh"
    source "${0%/*}/scripts/$(basename "$PAGE" .md).sh"
) &
(sleep "$DEADLINE" && fail "the script still runs after $DEADLINE s") &
wait -n || exit 1
