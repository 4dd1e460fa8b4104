#!/bin/sh
# Keeps the table `blocked` of a database up to date, for a panel or a report:
#
#     mxshieldctl watch -- ./database.sh mysql mail
#     mxshieldctl watch -- ./database.sh sqlite3 -bail /var/lib/panel/mail.db
#
# The service calls it without a command, and then this one reads the SQL:
[ $# -gt 0 ] || set -- psql -q -v ON_ERROR_STOP=1 mail

# ends is in seconds since 1970, and 0 is no end.
batch=$(mktemp) || exit
trap 'rm -f "$batch"' EXIT
trap 'exit 1' HUP INT TERM
exec 3>&1 >"$batch"

while read -r what prefix seconds scope cause host reason; do
	if [ "$what" = all ]; then
		exec >"$batch"
		# This precedes the transaction, because in MySQL it commits implicitly.
		echo 'create table if not exists blocked (prefix varchar(50) primary key, ends bigint, scope varchar(10), cause varchar(20), host varchar(255), reason varchar(500));'
	fi
	if [ "$what" = all ] || [ ! -s "$batch" ]; then
		time=$(date +%s)
		echo 'begin;'
	fi
	# What a person wrote, or another host, could be SQL.
	case $host in *[!A-Za-z0-9.-]*) host= ;; esac
	case $reason in *[!A-Za-z0-9.,\ -]*) reason= ;; esac
	case $what in
	all) echo 'delete from blocked;' ;;
	now)
		echo 'commit;'
		"$@" <"$batch" >&3 || exit # then everything begins anew
		exec >"$batch"
		;;
	*) echo "delete from blocked where prefix = '$prefix';" ;;
	esac
	if [ "$what" = block ]; then
		[ "$seconds" = 0 ] || seconds=$((time + seconds))
		echo "insert into blocked values ('$prefix', $seconds, '$scope', '$cause', '$host', '$reason');"
	fi
done
