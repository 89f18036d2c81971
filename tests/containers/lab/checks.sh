# Defines the functions that all scenarios use. A failed `check` lets the scenario go on, and a failed `need` ends it.
. "$HERE/lab/docker.sh"
. "$HERE/lab/cluster.sh"
. "$HERE/lab/chart.sh"
faults=0

# wait_for SECONDS COMMAND...
wait_for() {
	local end=$((SECONDS + $1))
	until "${@:2}" >"$W/waited.$BASHPID" 2>&1; do
		[ $SECONDS -lt $end ] || { echo "after $1 s: ${*:2}" && cat "$W/waited.$BASHPID" && return 1; }
		sleep 0.5
	done
}

# check CLAIM COMMAND...
check() {
	if "${@:2}" >"$W/checked" 2>&1; then
		echo "ok     ${SECONDS}s $1"
	else
		echo "FAULT  ${SECONDS}s $1"
		tail -n 40 "$W/checked"
		faults=$((faults + 1))
		return 1
	fi
}

need() { check "$@" || finish; }

# With PAUSE=SECONDS, a failed scenario waits before its end, so that you can look around with nsenter.
finish() {
	[ $faults != 0 ] || exit 0
	[ ! -e "$KUBECONFIG" ] || { kubectl get pods -o wide; admin status; }
	sleep "${PAUSE:-0}"
	exit 1
}

# prints PATTERN COMMAND...: whether the command's output matches, whatever its exit code is.
prints() { "${@:2}" 2>&1 | tee /dev/fd/3 | grep -E -- "$1" >/dev/null; } 3>&2
not() { ! "$@"; }

# block PAGE HEADING N: prints the Nth block of code under that heading of the manual.
block() {
	awk -v heading="$2" -v wanted="$3" '
		/^```/ { is_open = !is_open; count += is_open && is_under; next }
		/^#/ && !is_open { sub(/^#+ /, ""); is_under = $0 == heading }
		is_open && is_under && count == wanted { print; found = 1 }
		END { exit !found }' "$MANUAL/$1"
}

# follow PAGE HEADING N [ARGUMENT...]: runs that block. Its last command gets the arguments too.
follow() {
	local commands
	commands=$(block "$1" "$2" "$3") && bash -ec "$commands"' "$@"' follow "${@:4}"
}

# The ledger's clients read the password from $W/password whenever they connect.
ledger() { python3 -B "$HERE/lab/ledger.py" "$@"; }

# The manual's commands run in a folder like the repository.
[ -e "$W/packaging" ] || ln -s "$PACKAGING" "$W/packaging"
