#!/bin/sh
# Mirrors the blocklist to the SQL table `blocked`, for a control panel or reports:
#
#     mxshieldctl watch -- ./database.sh mysql mail
#     mxshieldctl watch -- ./database.sh sqlite3 -bail -cmd '.timeout 10000' /var/lib/panel/mail.db
#
# The arguments are the command that reads the SQL. The service passes none, so change the default here:
[ $# -gt 0 ] || set -- psql -q -v ON_ERROR_STOP=1 mail

# The column `ends` is the expiry in Unix time, or 0 for a permanent block.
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
	# Prevent SQL injection: operators and peers control these values.
	case $host in *[!A-Za-z0-9.-]*) host= ;; esac
	case $reason in *[!A-Za-z0-9.,\ -]*) reason= ;; esac
	case $what in
	all) echo 'delete from blocked;' ;;
	now)
		echo 'commit;'
		"$@" <"$batch" >&3 || exit # the service restarts the hook
		exec >"$batch"
		;;
	*) echo "delete from blocked where prefix = '$prefix';" ;;
	esac
	if [ "$what" = block ]; then
		[ "$seconds" = 0 ] || seconds=$((time + seconds))
		echo "insert into blocked values ('$prefix', $seconds, '$scope', '$cause', '$host', '$reason');"
	fi
done
