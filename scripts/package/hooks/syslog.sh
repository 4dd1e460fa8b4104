#!/bin/sh
# Logs each change, for a SIEM. What was in force before it started is left out.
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
