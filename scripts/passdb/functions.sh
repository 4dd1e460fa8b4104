# shellcheck shell=sh
# These functions are available to the scripts in databases/, which run in the private root of a mail server.

# await COMMAND... repeats a command until it succeeds, for at most two minutes.
await() {
	for _ in $(seq 600); do
		"$@" && return
		sleep 0.2
	done
	echo "gave up waiting for: $*" >&2
	return 1
}

# has_exited PID reports whether a process is gone, or only waits to be reaped.
has_exited() {
	! grep -qs '^State:[[:space:]]*[^Z[:space:]]' "/proc/$1/status"
}

# terminate PIDFILE [SIGNAL] stops a server, and waits for its end.
terminate() {
	read -r pid <"$1"
	kill -s "${2:-TERM}" "$pid"
	await has_exited "$pid"
}

# reload makes Dovecot read its configuration again, and start a new auth process.
reload() {
	doveadm reload
	postfix reload
	sleep 3
}
