#!/bin/sh
# Logs each blocklist change to syslog, for a SIEM. The initial list of entries is not logged.
#
#     mxshieldctl watch -- ./syslog.sh
#     mxshieldctl watch -- ./syslog.sh --server siem.example.org --tcp
while read -r what about; do
	case $what in
	all) old=1 ;;
	now) old= ;;
	*) [ -n "$old" ] || printf '%s %s\n' "$what" "$about" ;;
	esac
done | logger --tag mxshield --priority mail.info "$@"
