# shellcheck shell=sh disable=SC2154 # build.sh puts common.sh in front
# dpkg calls it with `remove`, `purge` or `upgrade`, rpm with the number of versions that stay.

case $1 in
remove | 0)
	remove_action ''
	[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
	;;
purge)
	deb-systemd-helper purge "$unit" "$web" "$sender" >/dev/null || true
	# Somebody has gone from the package to `make install`: then all this is still in use.
	[ ! -e /usr/local/sbin/mxshield-agent ] || exit 0
	remove_action '' purge
	disable_watchers
	rm -rf /etc/mxshield /var/lib/mxshield /var/lib/mxshield-hook /var/lib/mxshield-watch
	remove_people
	;;
esac
exit 0
