# shellcheck shell=sh disable=SC2154 # build.sh prepends common.sh
# dpkg passes `remove` or `upgrade`. rpm passes the number of versions that remain installed.

case $1 in
remove)
	stop_and_detach
	warn_about_jails ''
	;;
0)
	stop_and_detach
	warn_about_jails ''
	systemctl --no-reload disable "$unit" "$web" "$sender" "$timer" || true
	disable_watchers
	;;
esac
exit 0
