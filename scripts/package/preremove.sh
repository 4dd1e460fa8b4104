# shellcheck shell=sh disable=SC2154 # build.sh puts common.sh in front
# dpkg calls it with `remove` or `upgrade`, rpm with the number of versions that stay.

case $1 in
remove) stop_shielding ;;
0)
	stop_shielding
	systemctl --no-reload disable "$unit" "$web" "$sender" || true
	disable_watchers
	;;
esac
exit 0
