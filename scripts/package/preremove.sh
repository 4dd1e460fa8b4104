# shellcheck shell=sh disable=SC2154 # build.sh prepends common.sh
# dpkg passes `remove` or `upgrade`. rpm passes the number of versions that remain installed.

case $1 in
remove) stop_and_detach ;;
0)
	stop_and_detach
	systemctl --no-reload disable "$unit" "$web" "$sender" "$timer" || true
	disable_watchers
	;;
esac
exit 0
