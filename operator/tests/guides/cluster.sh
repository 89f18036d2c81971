# Adapts tests/system/manual/shell.sh to guides that run in the lab, where all hosts share one file system.
#
#     run 'lab up'
#     block '[instances.orders]' >declaration.toml   # the page's fenced block with this text
#     start agents 'for host in'                     # a command that keeps running, or leaves processes behind
#     run_until 'set greeting' OK                    # repeats a command until its output matches
#     eventually holds a1 10.77.0.100

# Small files make a node cheap to start.
export REDOUBT_NODE_EDITLOG_BYTES=4MiB REDOUBT_NODE_RESERVE_BYTES=4MiB

# Changes to /tmp stay in this namespace.
mkdir -p "$WORK"/layers/tmp/{upper,work}
mount -t overlay overlay -o "lowerdir=/tmp,upperdir=$WORK/layers/tmp/upper,workdir=$WORK/layers/tmp/work" /tmp
# The guides begin in the root of the repository.
ln -s "$REPOSITORY"/{operator,deploy} .

# spawn NAME COMMAND...: starts a process.
spawn() {
    "${@:2}" >>"$WORK/logs/$1" 2>&1 &
    pids[$1]=$!
}

# start NAME PART [FROM TO]...: runs the page's command with its output in the log NAME. One with an `&` runs in this
# shell, so that the page can use `$!`. Any other is put in the background.
start() {
    pick "${@:2}"
    [[ "$picked " == *' & '* ]] || picked+=' &'
    eval "$picked" >>"$WORK/logs/$1" 2>&1
    pids[$1]=$!
}

# run_until PART PATTERN: repeats the page's command until its output matches.
run_until() {
    pick "$1"
    eventually prints_now "$2"
}

prints_now() {
    (eval "$picked") >"$OUT" 2>&1 || true
    printed "$1"
}

# block PART: prints the page's first fenced block that contains PART.
block() {
    PART=$1 awk '
        /^ *```/ { if (inside && index(text, ENVIRON["PART"])) { found = 1; exit } inside = !inside; text = ""; next }
        { text = text $0 "\n" }
        END { if (!found) exit 1; printf "%s", text }
    ' "$PAGE" || fail "the page has no block with '$1'"
}

# on HOST COMMAND...
on() { ip netns exec "$@"; }

# holds HOST IP
holds() { [ -n "$(ip -netns "$1" address show dev eth0 to "$2")" ]; }

# listens IP PORT
listens() { (: <>"/dev/tcp/$1/$2"); }
