# shellcheck shell=sh disable=SC2154 # build.sh prepends common.sh
# dpkg passes `remove`, `purge` or `upgrade`. rpm passes the number of versions that remain installed.

case $1 in
remove | 0)
	if [ ! -e /usr/local/sbin/mxshield-agent ]; then # otherwise `make install` has replaced the package
		remove_action ''
		remove_selinux_module
	fi
	[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
	;;
purge)
	deb-systemd-helper purge "$unit" "$web" "$sender" "$timer" >/dev/null || true
	# If the package was replaced by `make install`, the config, state and users are still in use.
	[ ! -e /usr/local/sbin/mxshield-agent ] || exit 0
	remove_action '' purge
	disable_watchers
	rm -rf /etc/mxshield /etc/mxshield-web /var/lib/mxshield /var/lib/mxshield-hook /var/lib/mxshield-watch
	remove_users
	;;
esac
exit 0
